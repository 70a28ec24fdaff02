//! Runs the command that the command line names.

use super::{Cli, Command, completion};
use crate::commands::{
    app, audit, cluster, context, deploy, domains, events, init, local, node, notify, operator, plan,
    release, rollback, rollout, schedule, setup, status, upgrade, web,
};
use crate::connection::Target;
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::output;
use crate::project::{Project, SPEC_FILE};
use crate::scope::{Global, Scope, time_limit};
use clap::CommandFactory as _;
use relupd_core::{bail, ensure};
use std::path::{Path, PathBuf};

pub(crate) async fn run(cli: Cli) -> anyhow::Result<Exit> {
    let Cli { global, command, named_app } = cli;
    let limit = command.time_limit().map(|usual| global.timeout.unwrap_or(usual));
    let work = Box::pin(dispatch(command, global, named_app));
    let Some(limit) = limit else { return work.await };
    time_limit::within(limit, work).await
}

/// Runs a command, connecting to a daemon only if the command needs one.
async fn dispatch(command: Command, global: Global, named_app: Option<String>) -> anyhow::Result<Exit> {
    if let Command::Shortcut(app::Shortcut::Secrets(command))
    | Command::App(app::Command::Daemon(app::DaemonCommand::Secret(command))) = &command
    {
        command.refuse_typed_value()?;
    }
    // Only these take the name of a context that does not exist yet.
    if !matches!(command, Command::Setup(_) | Command::Operator(operator::Command::Accept { .. })) {
        global.target.require_known_context()?;
    }
    let project = named_project(&command, &global)?;
    let scope = Scope::new(global, changes_the_cluster(&command), project)?;
    if let Some(app) = named_app {
        scope.expect_app(&app)?;
    }
    match command {
        Command::Init(args) => init::run(&args, scope.global.output),
        Command::Setup(args) => Box::pin(setup::run(args, &scope)).await,
        Command::Deploy(args) => Box::pin(deploy::run(args, &scope)).await,
        Command::Local(command) => local::run(command, scope.project.as_ref(), scope.global.output).await,
        Command::Status { app } => status::run(app, &scope.connect().await?).await,
        Command::Context { default_context } => context::run(default_context.as_deref(), &scope),
        Command::Cluster(command) => Box::pin(cluster::run(command, &scope)).await,
        Command::Web(args) => Box::pin(web::run(args, scope.connect().await?)).await,
        Command::Notify(command) => notify::run(command, &scope.connect().await?).await,
        Command::Operator(command) => Box::pin(operator::run(command, &scope)).await,
        Command::Node(command @ node::Command::Remove(_)) => {
            node::run(command, &scope.connect_to_any_version().await?).await
        }
        Command::Node(command) => node::run(command, &scope.connect().await?).await,
        Command::Release(command) => release::run(command, &scope.connect().await?).await,
        Command::App(app::Command::Setup(args)) => app::setup::run(args, scope.global.output),
        Command::App(app::Command::Daemon(command)) => app::run(command, &scope).await,
        Command::Shortcut(command) => app::run(command.into(), &scope).await,
        Command::Plan(args) => plan::run(args, &scope.connect().await?).await,
        Command::Rollout(command) => Box::pin(rollout::run(command, &scope)).await,
        Command::Rollback(args) => Box::pin(rollback::run(args, &scope)).await,
        Command::Quarantine(command) => release::run_quarantine(command, &scope.connect().await?).await,
        Command::Schedule(args) => schedule::run(args, &scope.connect().await?).await,
        Command::Domains(args) => domains::run(args, &scope.connect().await?).await.map(|()| Exit::Done),
        Command::Events(args) => events::run(args, &scope.connect().await?).await,
        Command::Audit { app } => audit::run(app.unwrap_or_default(), &scope.connect().await?).await,
        Command::Upgrade(command) => {
            // With --local there is no identity, and the cluster need not run.
            let target = match scope.global.target.local {
                true => Ok(Target::Socket(PathBuf::new())),
                false => scope.target().await,
            };
            upgrade::run(command, target, scope.global.output)
        }
        Command::Completion { shell } => completion::script(shell),
        Command::Complete { words } => completion::names(&words).await,
        Command::Version => output::line(Cli::command().render_version().trim_end()).map(|()| Exit::Done),
        Command::Manual { directory } => manual(&directory),
    }
}

fn named_project(command: &Command, global: &Global) -> anyhow::Result<Option<Project>> {
    match command {
        Command::Init(_) if global.spec.is_some() => {
            bail!("init always writes {SPEC_FILE}"; hint: "drop --spec, and copy or rename the file afterwards")
        }
        Command::Local(_) => global.project(),
        Command::App(app::Command::Daemon(app::DaemonCommand::Apply { file, .. })) if file.is_file() => {
            // `file` exists, so a spec that cannot be resolved differs from it.
            if let Some(spec) = &global.spec {
                ensure!(
                    spec.canonicalize().ok() == file.canonicalize().ok(),
                    "--spec selects {}, not {}", spec.display(), file.display();
                    hint: "drop --spec, and name the file to apply"
                );
            }
            // The daemon reports the errors of an ordinary spec.
            Ok(Project::read(file).ok().filter(|project| !project.is_plain()))
        }
        _ => Ok(None),
    }
}

/// Whether the command may change the cluster. One that is not listed counts, as does a console, which can do anything.
const fn changes_the_cluster(command: &Command) -> bool {
    use crate::commands::app::DaemonCommand as App;
    if let Command::Domains(args) = command {
        return !args.only_reads();
    }
    if let Command::Schedule(args) = command {
        return args.starts_run();
    }
    !matches!(
        command,
        Command::Init(_)
            | Command::Local(_)
            | Command::Status { .. }
            | Command::Context { .. }
            | Command::Complete { .. }
            | Command::Version
            | Command::Events(_)
            | Command::Audit { .. }
            | Command::Upgrade(_)
            | Command::Completion { .. }
            | Command::Manual { .. }
            | Command::Cluster(
                cluster::Command::Status { .. } | cluster::Command::Ca | cluster::Command::Backup { .. }
            )
            | Command::Shortcut(
                app::Shortcut::Logs(_) | app::Shortcut::Secrets(app::secret::Command::List { .. })
            )
            | Command::Notify(notify::Command::List)
            | Command::Operator(
                operator::Command::Accept { .. } | operator::Command::Daemon(operator::DaemonCommand::List)
            )
            | Command::Node(node::Command::List | node::Command::Show { .. })
            | Command::Release(
                release::Command::List { .. } | release::Command::Show { .. } | release::Command::Diff { .. }
            )
            | Command::Quarantine(release::QuarantineCommand::List)
            | Command::Rollout(
                rollout::Command::Watch(_)
                    | rollout::Command::Why(_)
                    | rollout::Command::List { .. }
                    | rollout::Command::Show(_)
            )
            | Command::App(
                app::Command::Setup(_)
                    | app::Command::Daemon(
                        App::List
                            | App::Show { .. }
                            | App::Diff { .. }
                            | App::Logs(_)
                            | App::Errors(_)
                            | App::Dumps(_)
                            | App::Peers { .. }
                            | App::Secret(app::secret::Command::List { .. })
                    )
            )
    )
}

fn manual(directory: &Path) -> anyhow::Result<Exit> {
    clap_mangen::generate_to(Cli::command().disable_help_subcommand(true), directory)
        .with_context(|| format!("cannot write man pages to {}", directory.display()))?;
    Ok(Exit::Done)
}
