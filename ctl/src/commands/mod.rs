//! The commands, one module per noun.

pub(crate) mod app;
mod audit;
pub(crate) mod cluster;
mod confirm;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod plan;
pub(crate) mod release;
pub(crate) mod rollback;
pub(crate) mod rollout;
mod rollout_text;
pub(crate) mod status;
pub(crate) mod upgrade;
mod watch;

use crate::cli::{Cli, Command, Global};
use crate::exit::Exit;
use crate::{human, output};
use anyhow::{Context as _, bail};
use clap::CommandFactory as _;
use std::path::Path;

pub(crate) async fn run(cli: Cli) -> anyhow::Result<Exit> {
    let Cli { global, command } = cli;
    let limit = command.time_limit().map(|usual| global.timeout.unwrap_or(usual));
    let work = dispatch(command, global);
    let Some(limit) = limit else { return work.await };
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result,
        Err(_) => bail!(
            "timed out after {}, but the request may still succeed; hint: check `relupctl status`, or raise --timeout",
            human::span(limit)
        ),
    }
}

/// Runs a command, connecting to a daemon only if the command needs one.
async fn dispatch(command: Command, global: Global) -> anyhow::Result<Exit> {
    match command {
        Command::Status => status::run(&global.connect().await?).await,
        Command::Cluster(command) => cluster::run(command, global.connect().await?).await,
        Command::Operator(command) => operator::run(command, &global.connect().await?).await,
        Command::Node(command) => node::run(command, &global.connect().await?).await,
        Command::Release(command) => release::run(command, &global.connect().await?).await,
        Command::App(app::Command::Setup(args)) => app::setup::run(args, global.output),
        Command::App(app::Command::Daemon(command)) => app::run(command, global.connect().await?).await,
        Command::Plan(args) => plan::run(args, &global.connect().await?).await,
        Command::Rollout(command) => rollout::run(command, global.connect().await?).await,
        Command::Rollback(args) => rollback::run(args, global.connect().await?).await,
        Command::Quarantine(command) => release::run_quarantine(command, &global.connect().await?).await,
        Command::Events(args) => status::run_events(args, &global.connect().await?).await,
        Command::Audit { app } => audit::run(app.unwrap_or_default(), &global.connect().await?).await,
        Command::Upgrade(command) => upgrade::run(command, global.target.resolve(), global.output),
        Command::Completion { shell } => completion(shell),
        Command::Manual { directory } => manual(&directory),
    }
}

fn completion(shell: clap_complete::Shell) -> anyhow::Result<Exit> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "relupctl", &mut script);
    output::line(String::from_utf8(script)?.trim_end())?;
    Ok(Exit::Done)
}

fn manual(directory: &Path) -> anyhow::Result<Exit> {
    clap_mangen::generate_to(Cli::command().disable_help_subcommand(true), directory)
        .with_context(|| format!("cannot write man pages to {}", directory.display()))?;
    Ok(Exit::Done)
}
