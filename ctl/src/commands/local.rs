//! `relupctl local`.

use crate::connection::{Session, Target, answer};
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::local::{Local, POLL, terminate};
use crate::output::OutputFormat;
use crate::project::Project;
use clap::Subcommand;
use relupd_core::risk::RiskKind;
use relupd_proto::api::v1;
use rustix::process::Pid;
use std::fs;
use tokio::time::sleep;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Stop the app and the local cluster
    ///
    /// Its releases, secrets and the app's files are kept, and the next `relupctl deploy --local` starts it again.
    #[command(after_long_help = "Example:\n  relupctl local stop")]
    Stop {
        /// Also delete its releases, its secrets and the app's files
        #[arg(long)]
        purge: bool,
        /// Stop the local clusters of all your projects, including moved and deleted ones
        #[arg(long)]
        all: bool,
    },
}

pub(crate) async fn run(
    Command::Stop { purge, all }: Command,
    project: Option<&Project>,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    let mut chosen = if all { Local::all()? } else { vec![Local::of(project)?] };
    chosen.retain(|local| local.directory.exists());
    for local in &chosen {
        stop(local, purge, format).await?;
    }
    let deleted = if purge { " and deleted" } else { "" };
    format.print(&serde_json::json!({ "clusters": chosen.len(), "deleted": purge }), |_| {
        match chosen.len() {
            0 if all => "there is no local cluster".to_owned(),
            0 => "this project has no local cluster; --all stops those of other projects".to_owned(),
            1 => format!("the local cluster is stopped{deleted}"),
            count => format!("{count} local clusters are stopped{deleted}"),
        }
    })?;
    Ok(Exit::Done)
}

async fn stop(local: &Local, purge: bool, format: OutputFormat) -> anyhow::Result<()> {
    // An app outlives a daemon that was killed, and only a daemon can stop it.
    if local.run.exists() {
        local.start(OutputFormat::Json).await?;
        stop_apps(&Session::open(Target::Socket(local.socket()), format, false, None).await?).await?;
        let daemon = local.daemon().await.and_then(Pid::from_raw).context("the local relupd has exited")?;
        terminate(daemon).await?;
        // The proxy outlives the daemon, which would have started it again.
        if let Some(proxy) = local.proxy() {
            terminate(proxy).await?;
        }
        fs::remove_dir_all(&local.run)?;
    }
    if purge {
        fs::remove_dir_all(&local.directory)
            .with_context(|| format!("cannot delete {}", local.directory.display()))?;
    }
    Ok(())
}

async fn stop_apps(session: &Session) -> anyhow::Result<()> {
    loop {
        let apps = answer(session.apps().list_apps(v1::ListAppsRequest {}).await)?.apps;
        let is_down = |app: &v1::App| {
            !app.running && app.instances.iter().all(|one| one.run_state() == v1::RunState::Down)
        };
        let Some(v1::App { name, rollout, running, .. }) = apps.into_iter().find(|app| !is_down(app)) else {
            return Ok(());
        };
        if !rollout.is_empty() {
            let request = v1::AbortRolloutRequest { rollout, mode: v1::AbortMode::Revert.into() };
            let _or_ended = session.rollouts().abort_rollout(request).await;
        } else if running {
            let consent = Some(v1::Consent { accepted: vec![RiskKind::Downtime.name().to_owned()] });
            answer(session.apps().stop_app(v1::StopAppRequest { name, consent }).await)?;
        }
        sleep(POLL).await;
    }
}
