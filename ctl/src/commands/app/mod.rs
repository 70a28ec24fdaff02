//! `relupctl app`.

mod console;
mod dumps;
mod logs;
mod peers;
mod rpc;
mod secret;
mod settings;
pub(crate) mod setup;

use super::cluster::confirmed;
use super::node::{instances_text, running};
use super::rollback::plan_and_start;
use crate::connection::{Session, answer, present};
use crate::exit::Exit;
use crate::files;
use crate::human;
use crate::output::{fields, table};
use anyhow::{Context as _, bail};
use clap::Subcommand;
use relupd_proto::api::v1;
use serde::Serialize;
use settings::{change_text, diff_hints, diff_text, history_text};
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Daemon(DaemonCommand),
    /// Prepare this host for an app, as root
    ///
    /// Run it on each host of the app, before the first rollout there. It makes the app's user, its release root and its
    /// systemd unit, and asks no daemon. Run again, it changes only what is not as it should be.
    #[command(after_long_help = "Example:\n  relupctl app setup shop")]
    Setup(setup::SetupArgs),
}

// The commands that ask a daemon.
#[derive(Debug, Subcommand)]
pub(crate) enum DaemonCommand {
    /// Create an app from its spec, or change its spec
    ///
    /// Use it before the first rollout of an app, and after each change of the file. It restarts nothing, and says from when
    /// on each change counts.
    #[command(after_long_help = "Example:\n  relupctl app apply app.toml")]
    Apply {
        /// The spec, a TOML file
        file: PathBuf,
    },
    /// List the apps, with the versions that run
    ///
    /// Use it to see whether every app is healthy, and which one has a rollout under way.
    #[command(after_long_help = "Example:\n  relupctl app list")]
    List,
    /// Show an app: what runs on each node, and its spec
    ///
    /// Use it when an app is not as it should be on every node, or to see the defaults of its spec.
    #[command(after_long_help = "Example:\n  relupctl app show shop")]
    Show {
        /// Name of the app
        app: String,
        /// Show the versions and settings that a rollback can lead to instead, newest first
        #[arg(long)]
        history: bool,
    },
    /// Compare what an app runs with to its spec
    ///
    /// Use it after `relupctl app apply`, to see what the next rollout brings. Of variables that are set on a host itself it
    /// shows the names only.
    #[command(after_long_help = "Example:\n  relupctl app diff shop")]
    Diff {
        /// Name of the app
        app: String,
    },
    /// Show what an app prints
    ///
    /// Use it to find out why an app is ill. With systemd the lines come from the journals of its hosts.
    #[command(after_long_help = "Example:\n  relupctl app logs shop --follow")]
    Logs(logs::Arguments),
    /// List the crash dumps of an app, or fetch one
    ///
    /// Use it when `relupctl events` names a dump. Each host keeps the last few.
    #[command(after_long_help = "Example:\n  relupctl app dumps shop")]
    Dumps(dumps::Arguments),
    /// Show which VMs of an app see each other, and how
    ///
    /// Use it to check the app's own Erlang cluster, and until when its certificates are valid. Each VM is asked.
    #[command(after_long_help = "Example:\n  relupctl app peers shop")]
    Peers {
        /// Name of the app
        app: String,
    },
    /// Open a shell in the running VM of an app
    ///
    /// Use it to look into a node: IEx if Elixir runs there, else Erlang's shell. It needs neither distribution nor ssh, but
    /// the console right. Ctrl-C ends an evaluation, and Ctrl-D leaves.
    #[command(after_long_help = "Example:\n  relupctl app console shop --node web-2")]
    Console(console::Arguments),
    /// Evaluate an expression in the running VM of an app
    ///
    /// Use it in scripts, or to ask all nodes the same. It needs the console right, and is ended after --timeout.
    #[command(after_long_help = "Example:\n  relupctl app rpc shop 'erlang:memory(total)' --all")]
    Rpc(rpc::Arguments),
    /// Manage the secrets of an app, such as passwords
    ///
    /// The environment of the app's spec names them as {{secret.NAME}}. The cluster keeps them sealed, and shows their values
    /// to nobody.
    #[command(subcommand, after_long_help = "Example:\n  relupctl app secret set shop DB_PASSWORD -")]
    Secret(secret::Command),
    /// Start an app on all of its nodes
    ///
    /// Use it after `relupctl app stop`. An app that has fallen is started again without it.
    #[command(after_long_help = "Example:\n  relupctl app start shop")]
    Start {
        /// Name of the app
        app: String,
    },
    /// Restart an app, one node after the other
    ///
    /// Use it when the app needs a fresh start, such as after a change of the host. It is a rollout like any other: a node
    /// that does not get healthy halts it.
    #[command(after_long_help = "Example:\n  relupctl app restart shop --node web-2")]
    Restart {
        /// Name of the app
        app: String,
        /// Restart it on this node only, given by name or id
        #[arg(long)]
        node: Option<String>,
        /// Watch the rollout until it ends
        #[arg(long, short)]
        watch: bool,
    },
    /// Take over an app that runs without relupd
    ///
    /// Use it where `relupctl status` names such an app. It is a rollout that restarts the same version, one node after the
    /// other; its way back has the environment that the app ran with.
    #[command(after_long_help = "Example:\n  relupctl app adopt shop --watch")]
    Adopt {
        /// Name of the app
        app: String,
        /// Watch the rollout until it ends
        #[arg(long, short)]
        watch: bool,
        /// Show the node names and variables that would change, and start nothing
        #[arg(long, conflicts_with = "watch")]
        dry_run: bool,
    },
    /// Stop an app on all of its nodes
    ///
    /// It stays stopped, also when its hosts boot, until `relupctl app start`.
    #[command(after_long_help = "Example:\n  relupctl app stop shop")]
    Stop {
        /// Name of the app
        app: String,
    },
    /// Remove an app from the cluster for good
    ///
    /// Use it for an app that is no longer needed, or that has a new name. It stops on every node; a node that is away
    /// follows when it returns. Its files stay on the hosts.
    #[command(after_long_help = "Example:\n  relupctl app remove shop")]
    Remove {
        /// Name of the app
        app: String,
        /// Also delete everything in its release roots; needs the role admin
        #[arg(long)]
        purge: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

impl DaemonCommand {
    pub(crate) const fn is_watching(&self) -> bool {
        matches!(
            self,
            Self::Restart { watch: true, .. }
                | Self::Adopt { watch: true, .. }
                | Self::Adopt { dry_run: true, .. }
                | Self::Logs(_)
                | Self::Console(_)
                | Self::Rpc(_)
                | Self::Dumps(dumps::Arguments { fetch: Some(_), .. })
        )
    }
}

pub(crate) async fn run(command: DaemonCommand, session: Session) -> anyhow::Result<Exit> {
    let mut apps = session.apps();
    match command {
        DaemonCommand::Apply { file } => apply(&session, &file).await?,
        DaemonCommand::List => {
            let list = answer(apps.list_apps(v1::ListAppsRequest {}).await)?;
            session.format.print(&list.apps, |apps| apps_table(apps))?;
        }
        DaemonCommand::Show { app, history } => {
            let found = answer(apps.get_app(v1::GetAppRequest { name: app }).await)?;
            let app = present(found.app)?;
            if history {
                session
                    .format
                    .print(&found.history, |revisions| history_text(&app, revisions, human::now()))?;
            } else {
                session.format.print(&app, |app| app_text(app, session.verbose))?;
            }
        }
        DaemonCommand::Diff { app } => {
            let diff = answer(apps.diff_app(v1::DiffAppRequest { name: app }).await)?;
            session.format.print(&diff, diff_text)?;
            diff_hints(&diff).iter().for_each(|hint| session.format.hint(hint));
        }
        DaemonCommand::Logs(arguments) => logs::run(arguments, &session).await?,
        DaemonCommand::Dumps(arguments) => dumps::run(arguments, &session).await?,
        DaemonCommand::Peers { app } => peers::run(app, &session).await?,
        DaemonCommand::Console(arguments) => console::run(arguments, &session).await?,
        DaemonCommand::Rpc(arguments) => return rpc::run(arguments, &session).await,
        DaemonCommand::Secret(command) => secret::run(command, &session).await?,
        DaemonCommand::Start { app } => {
            let started = answer(apps.start_app(v1::StartAppRequest { name: app }).await)?;
            print_order(&session, &present(started.app)?, "start")?;
        }
        DaemonCommand::Restart { app, node, watch } => {
            let (goal, node) = (v1::PlanGoal::Restart.into(), node.unwrap_or_default());
            let request = v1::CreatePlanRequest { app, goal, node, ..Default::default() };
            return plan_and_start(request, session, watch).await;
        }
        DaemonCommand::Adopt { app, watch, dry_run } => {
            let again = format!("relupctl app adopt {app} --dry-run");
            let request =
                v1::CreatePlanRequest { app, goal: v1::PlanGoal::Adopt.into(), ..Default::default() };
            return match dry_run {
                true => super::plan::show(request, &again, &session).await,
                false => plan_and_start(request, session, watch).await,
            };
        }
        DaemonCommand::Stop { app } => {
            let stopped = answer(apps.stop_app(v1::StopAppRequest { name: app }).await)?;
            print_order(&session, &present(stopped.app)?, "stop")?;
        }
        DaemonCommand::Remove { app, purge, yes } => remove(&session, app, purge, yes).await?,
    }
    Ok(Exit::Done)
}

/// The app as it is now, and what its new spec changes.
#[derive(Serialize)]
struct AppliedSpec {
    #[serde(flatten)]
    app: v1::App,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changes: Vec<v1::SpecChange>,
}

async fn apply(session: &Session, file: &Path) -> anyhow::Result<()> {
    let spec = files::read_text(file)?;
    let applied = session.apps().apply_app(v1::ApplyAppRequest { spec }).await;
    let v1::ApplyAppResponse { app, unheeded, changes } =
        answer(applied).with_context(|| file.display().to_string())?;
    let applied = AppliedSpec { app: present(app)?, changes };
    session.format.print(&applied, |AppliedSpec { app, changes }| {
        let nodes = human::count(app.instances.len(), "node");
        let changes: String =
            changes.iter().map(|change| format!("\n{}", change_text(change, &app.name))).collect();
        format!("the spec of app {} is applied, for {nodes}{changes}", app.name)
    })?;
    unheeded.iter().for_each(|note| session.format.hint(&format!("note: {note}")));
    let AppliedSpec { app, .. } = applied;
    if app.current.is_empty() {
        session
            .format
            .hint(&format!("once its release is pushed, install it: `relupctl plan {} VERSION`", app.name));
    }
    Ok(())
}

async fn remove(session: &Session, app: String, purge: bool, yes: bool) -> anyhow::Result<()> {
    let files = if purge { "everything in its release roots is deleted" } else { "its files stay" };
    if !yes && !confirmed(&format!("Remove app {app} for good? It stops on every node, and {files}. [y/N] "))?
    {
        bail!("nothing was removed");
    }
    let request = v1::RemoveAppRequest { name: app.clone(), purge };
    let removed = answer(session.apps().remove_app(request).await)?;
    session.format.print(&removed, |removed| match removed.remaining.as_slice() {
        [] => format!("app {app} is removed"),
        nodes => format!("app {app} is being removed, and has not ended yet on {}", nodes.join(", ")),
    })?;
    if !removed.remaining.is_empty() {
        session.format.hint(&format!("see where it is left with `relupctl app show {app}`"));
    }
    Ok(())
}

fn print_order(session: &Session, app: &v1::App, order: &str) -> anyhow::Result<()> {
    session.format.print(app, |app| {
        format!("told {} to {order} app {}", human::count(app.instances.len(), "node"), app.name)
    })?;
    session.format.hint(&format!("see what has come of it with `relupctl app show {}`", app.name));
    Ok(())
}

pub(super) fn apps_table(apps: &[v1::App]) -> String {
    if apps.is_empty() {
        return "no app yet: create one with `relupctl app apply FILE`".to_owned();
    }
    let mut table = table(&["app", "version", "wanted", "runs", "healthy", "rollout"]);
    for app in apps {
        // Those of drained nodes are stopped on purpose.
        let due: Vec<_> = app.instances.iter().filter(|instance| !instance.drained).collect();
        let healthy = due.iter().filter(|instance| instance.health() == v1::Health::Healthy).count();
        table.add_row([
            app.name.clone(),
            human::or_dash(&app.current),
            wanted(app).to_owned(),
            versions(&app.instances),
            format!("{healthy} of {}", due.len()),
            human::or_dash(&app.rollout),
        ]);
    }
    table.text()
}

const fn wanted(app: &v1::App) -> &'static str {
    match app {
        v1::App { being_removed: true, .. } => "removed",
        v1::App { running: true, .. } => "running",
        v1::App { .. } => "stopped",
    }
}

/// On how many nodes each version runs, e.g. `0.1.0 on 2, unknown on 1`.
fn versions(instances: &[v1::Instance]) -> String {
    let mut counts: Vec<(String, usize)> = Vec::new();
    for instance in instances {
        let runs = running(instance);
        match counts.iter_mut().find(|(known, _)| *known == runs) {
            Some((_, count)) => *count += 1,
            None => counts.push((runs, 1)),
        }
    }
    let texts: Vec<String> = counts.iter().map(|(runs, count)| format!("{runs} on {count}")).collect();
    human::or_dash(&texts.join(", "))
}

fn app_text(app: &v1::App, verbose: bool) -> String {
    let head = fields(&[
        ("app", app.name.clone()),
        ("release", app.release.clone()),
        ("version", human::or_dash(&app.current)),
        ("wanted", wanted(app).to_owned()),
        ("rollout", human::or_dash(&app.rollout)),
    ]);
    let nodes = if app.instances.is_empty() {
        "no node carries the labels of this app".to_owned()
    } else {
        instances_text("node", |instance| instance.node_name.as_str(), &app.instances, verbose)
    };
    format!("{head}\n\n{nodes}\n\nspec:\n{}", app.spec.trim())
}
