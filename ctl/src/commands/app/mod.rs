//! `relupctl app`.

mod adopt;
mod certificate;
mod console;
mod dumps;
mod errors;
mod freeze;
mod logs;
mod maintenance;
mod make_public;
mod one_off;
mod peers;
mod raw_run;
mod rpc;
pub(crate) mod secret;
pub(crate) mod setup;

use crate::connection::{Session, answer, present, stored_spec};
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::files;
use crate::hosts::site_access;
use crate::output::human;
use crate::prompt::confirm::confirmed;
use crate::prompt::risk::{Consent, Risks, UNCHANGED};
use crate::rollout::start::{Override, apply_spec};
use crate::rollout::unreviewed::{UnreviewedArgs, start_with_consent};
use crate::scope::{Scope, time_limit};
use crate::view::app::{app_text, apps_table};
use crate::view::risks;
use crate::view::settings::{change_text, diff_hints, diff_text, history_text};
use clap::Subcommand;
use relupd_core::risk::{ALLOW_DOWNTIME, ALLOW_PUBLIC, FORCE, Risk};
use relupd_core::spec::ServiceKind;
use relupd_core::{Message, bail};
use relupd_proto::api::v1;
use serde::Serialize;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Daemon(DaemonCommand),
    /// Prepare this host to run an app (requires root)
    ///
    /// `relupctl setup` runs this on each host for you. It creates the app's user, release root and systemd unit, and
    /// does not need a running daemon. It is safe to run again: only what differs is changed.
    #[command(after_long_help = "Example:\n  relupctl app setup shop")]
    Setup(setup::SetupArgs),
}

// The commands that need a daemon.
#[derive(Debug, Subcommand)]
pub(crate) enum DaemonCommand {
    /// Create or update an app from a spec file
    ///
    /// `relupctl deploy` applies the project's spec for you. Use this to deploy step by step. It restarts nothing, and
    /// reports when each change will take effect.
    #[command(after_long_help = "Example:\n  relupctl app apply app.toml")]
    Apply {
        /// Spec file, in TOML
        file: PathBuf,
        /// Apply it even if it drops a domain or a key that somebody else added
        #[arg(long)]
        force: bool,
        /// Apply it even if a private site becomes public
        #[arg(long)]
        allow_public: bool,
    },
    /// List apps and their running versions
    ///
    /// Shows how many instances of each app are healthy, and any rollout in progress.
    #[command(after_long_help = "Example:\n  relupctl app list")]
    List,
    /// Show an app's instances and its spec
    ///
    /// Shows the version and health of the app on each node, and its spec with the defaults filled in.
    #[command(after_long_help = "Example:\n  relupctl app show shop")]
    Show {
        /// Name of the app
        app: String,
        /// Show the revision history (the rollback targets) instead, newest first
        #[arg(long)]
        history: bool,
    },
    /// Show spec changes that are not deployed yet
    ///
    /// Use this to see what the next deploy will apply, such as a new secret. For variables that are set on a
    /// host, only the names are shown.
    #[command(after_long_help = "Example:\n  relupctl app diff shop")]
    Diff {
        /// Name of the app
        app: String,
    },
    /// Show an app's logs
    ///
    /// Use this to find out why an app is unhealthy. Under systemd, the logs come from each host's journal.
    #[command(
        after_long_help = "Example:\n  relupctl app logs shop --follow\n  relupctl app logs shop --since 2h --grep timeout"
    )]
    Logs(logs::Arguments),
    /// List the crashes of an app's processes
    ///
    /// Groups crashes by exception type and top frames, with the release in which each first appeared. Lists those of
    /// the running release, and those of others for a day. With --verbose, also shows the callers.
    #[command(after_long_help = "Example:\n  relupctl app errors shop")]
    Errors(errors::Arguments),
    /// List or download an app's crash dumps
    ///
    /// Use this when `relupctl events` reports a crash dump. Each host keeps the last few.
    #[command(after_long_help = "Example:\n  relupctl app dumps shop")]
    Dumps(dumps::Arguments),
    /// Show the connections between an app's VMs
    ///
    /// Queries each VM for its peers in the app's Erlang cluster, and shows when its certificate expires.
    #[command(after_long_help = "Example:\n  relupctl app peers shop")]
    Peers {
        /// Name of the app
        app: String,
    },
    /// Open a shell in an app's running VM
    ///
    /// Starts IEx if the VM runs Elixir, and the Erlang shell otherwise. Requires the console right, but not Erlang
    /// distribution or SSH. Ctrl-C interrupts an evaluation; Ctrl-D exits.
    #[command(after_long_help = "Example:\n  relupctl app console shop --node web-2")]
    Console(console::Arguments),
    /// Evaluate an expression in an app's running VM
    ///
    /// Use this in scripts, or to run the same expression on all nodes. Requires the console right. The evaluation is
    /// stopped after --timeout.
    #[command(after_long_help = "Example:\n  relupctl app rpc shop 'erlang:memory(total)' --all")]
    Rpc(rpc::Arguments),
    /// Run a one-off command in a new process of an app
    ///
    /// Use this for seeds and other scripts. The command runs on one node with the app's release, user, variables and
    /// secrets, even while the app is down. Requires the console right. relupctl prints the command's output and exits
    /// with its code. Ctrl-C, --timeout or a lost connection stops it.
    #[command(
        after_long_help = "Example:\n  relupctl app run shop eval 'Shop.Release.seed()'\n  relupctl app run shop --node web-2 -- bin/migrate --all"
    )]
    Run(one_off::Arguments),
    /// Manage an app's secrets, such as passwords
    ///
    /// Refer to a secret as {{secret.NAME}} in the spec's environment. The cluster stores secrets encrypted and never
    /// displays their values.
    #[command(subcommand, after_long_help = "Example:\n  relupctl app secret set shop DB_PASSWORD")]
    Secret(secret::Command),
    /// Manage the HTTPS certificates of an app's domains
    ///
    /// With `https` in the spec's [proxy], the cluster gets and renews certificates automatically. Use these commands to
    /// check on them, or to serve your own.
    #[command(subcommand, after_long_help = "Example:\n  relupctl app certificate list shop")]
    Certificate(certificate::Command),
    /// Start an app on all of its nodes
    ///
    /// Use this after `relupctl app stop`. An app that exits restarts automatically.
    #[command(after_long_help = "Example:\n  relupctl app start shop")]
    Start {
        /// Name of the app
        app: String,
        /// Start an app with `instances = 1` although the quorum is lost; it must not be running anywhere else
        #[arg(long)]
        without_lease: bool,
    },
    /// Perform a rolling restart of an app
    ///
    /// Use this when the app needs a fresh start, for example after a change on the host. It applies new values of
    /// secrets, keeps the other settings, and rolls back if a node does not become healthy.
    #[command(after_long_help = "Example:\n  relupctl app restart shop --node web-2")]
    Restart(RestartArgs),
    /// Take over an app that was started outside relupd
    ///
    /// Use this when `relupctl status` reports such an app. It starts a rollout that restarts the same version node by
    /// node. If that fails, the rollback restores the environment the app was running with. If the process belongs to
    /// another user, the rollout waits on each node for you to stop it, and a rollback uses the spec's environment.
    #[command(after_long_help = "Example:\n  relupctl app adopt shop --watch")]
    Adopt(adopt::AdoptArgs),
    /// Keep rollouts of an app from starting
    ///
    /// Rollbacks, repairs and nodes that catch up are not affected, and a running rollout finishes. Deploys and restarts
    /// need --override, which is recorded.
    #[command(after_long_help = "Example:\n  relupctl app freeze shop --reason sale")]
    Freeze {
        /// Name of the app
        app: String,
        /// Shown to whoever tries to deploy
        #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        reason: String,
    },
    /// Allow rollouts of a frozen app again
    ///
    /// The app's deploy windows still apply.
    #[command(after_long_help = "Example:\n  relupctl app unfreeze shop")]
    Unfreeze {
        /// Name of the app
        app: String,
    },
    /// Serve a 503 page instead of an app
    ///
    /// Use this during work that clients must not interfere with. The app must be behind the proxy. It keeps running,
    /// and deploys work as usual. The page is the release's priv/static/503.html, if it has one.
    #[command(after_long_help = "Example:\n  relupctl app maintenance on shop")]
    Maintenance {
        /// Whether to serve the page
        #[arg(value_enum)]
        state: maintenance::Switch,
        /// Name of the app
        app: String,
    },
    /// Open a private site to every visitor
    ///
    /// Use this after a failed deploy that added `proxy.allow` or `proxy.password`, because that protection stays. It
    /// removes both keys from the cluster's spec, and does not ask. A deploy of a spec that has them adds them again.
    #[command(after_long_help = "Example:\n  relupctl app make-public shop")]
    MakePublic {
        /// Name of the app
        app: String,
    },
    /// Stop an app on all of its nodes
    ///
    /// The app stays stopped, even across reboots, until you run `relupctl app start`.
    #[command(after_long_help = "Example:\n  relupctl app stop shop")]
    Stop {
        /// Name of the app
        app: String,
        /// Stop it even if it is serving
        #[arg(long)]
        allow_downtime: bool,
        /// Never ask; fail instead if another flag is needed to continue
        #[arg(long, short)]
        yes: bool,
    },
    /// Permanently remove an app from the cluster
    ///
    /// Use this for an app that is no longer needed or has been renamed. The app stops on every node; unreachable nodes
    /// stop it when they return. Its files stay on the hosts, and `relupctl setup --remove-app APP` removes its units.
    #[command(after_long_help = "Example:\n  relupctl app remove shop")]
    Remove {
        /// Name of the app
        app: String,
        /// Also delete everything in its release roots; requires the admin role
        #[arg(long)]
        purge: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestartArgs {
    /// Name of the app
    app: String,
    /// Run the spec's tasks first, such as the migrations that a restored database lacks
    #[arg(long)]
    run_tasks: bool,
    /// Restart only on this node (name or ID)
    #[arg(long)]
    node: Option<String>,
    /// Keep the running values of secrets, instead of applying those that were set since; --node always keeps them
    #[arg(long)]
    keep_settings: bool,
    #[command(flatten)]
    exception: Override,
    #[command(flatten)]
    unreviewed: UnreviewedArgs,
}

// The commands that also work without `app`.
#[derive(Debug, Subcommand)]
pub(crate) enum Shortcut {
    /// Show an app's logs
    ///
    /// Use this to find out why an app is unhealthy. It is short for `relupctl app logs APP`.
    #[command(
        after_long_help = "Example:\n  relupctl logs shop --follow\n  relupctl logs shop --since 2h --grep timeout"
    )]
    Logs(logs::Arguments),
    /// Open a shell in an app's running VM
    ///
    /// Requires the console right. Ctrl-C interrupts an evaluation; Ctrl-D exits. It is short for
    /// `relupctl app console APP`.
    #[command(after_long_help = "Example:\n  relupctl console shop")]
    Console(console::Arguments),
    /// Run a one-off command in a new process of an app
    ///
    /// Use this for seeds and other scripts, even while the app is down. Requires the console right. It is short for
    /// `relupctl app run COMMAND`.
    #[command(
        after_long_help = "Example:\n  relupctl run eval 'Shop.Release.seed()'\n  relupctl run shop -- bin/migrate --all"
    )]
    Run(one_off::Arguments),
    /// Manage an app's secrets, such as passwords
    ///
    /// Refer to a secret as {{secret.NAME}} in the spec's environment. These commands are also available under
    /// `relupctl app`, as `secret`.
    #[command(subcommand, after_long_help = "Example:\n  relupctl secrets set shop DB_PASSWORD")]
    Secrets(secret::Command),
    /// Perform a rolling restart of an app
    ///
    /// It applies new values of secrets, and rolls back if a node does not become healthy. To apply other settings, run
    /// `relupctl deploy`. It is short for `relupctl app restart APP`.
    #[command(after_long_help = "Example:\n  relupctl restart shop")]
    Restart(RestartArgs),
}

impl From<Shortcut> for DaemonCommand {
    fn from(shortcut: Shortcut) -> Self {
        match shortcut {
            Shortcut::Logs(arguments) => Self::Logs(arguments),
            Shortcut::Console(arguments) => Self::Console(arguments),
            Shortcut::Run(arguments) => Self::Run(arguments),
            Shortcut::Secrets(command) => Self::Secret(command),
            Shortcut::Restart(arguments) => Self::Restart(arguments),
        }
    }
}

impl DaemonCommand {
    pub(crate) const fn is_watching(&self) -> bool {
        matches!(
            self,
            Self::Restart(_)
                | Self::Adopt(_)
                | Self::Logs(_)
                | Self::Console(_)
                | Self::Rpc(_)
                | Self::Run(_)
                | Self::Dumps(dumps::Arguments { fetch: Some(_), .. })
        )
    }
}

pub(crate) async fn run(command: DaemonCommand, scope: &Scope) -> anyhow::Result<Exit> {
    let session = scope.connect().await?;
    let (format, mut apps) = (session.format, session.apps());
    match command {
        DaemonCommand::Apply { file, force, allow_public } => {
            let consent =
                Consent::new(format, false).with_flag(FORCE, force).with_flag(ALLOW_PUBLIC, allow_public);
            apply(&session, scope, &file, consent).await?;
        }
        DaemonCommand::List => {
            let list = answer(apps.list_apps(v1::ListAppsRequest {}).await)?;
            format.print(&list.apps, |apps| apps_table(apps))?;
        }
        DaemonCommand::Show { app, history } => {
            let found = answer(apps.get_app(v1::GetAppRequest { name: app }).await)?;
            let app = present(found.app)?;
            if history {
                format.print(&found.history, |revisions| history_text(&app, revisions, human::now()))?;
            } else {
                format.print(&app, |app| app_text(app, session.verbose))?;
            }
        }
        DaemonCommand::Diff { app } => {
            let diff = answer(apps.diff_app(v1::DiffAppRequest { name: app }).await)?;
            format.print(&diff, diff_text)?;
            diff_hints(&diff).into_iter().for_each(|hint| format.note(hint));
        }
        DaemonCommand::Logs(arguments) => logs::run(arguments, &session).await?,
        DaemonCommand::Errors(arguments) => errors::run(arguments, &session).await?,
        DaemonCommand::Dumps(arguments) => dumps::run(arguments, &session).await?,
        DaemonCommand::Peers { app } => peers::run(app, &session).await?,
        DaemonCommand::Console(arguments) => console::run(arguments, &session).await?,
        DaemonCommand::Rpc(arguments) => return rpc::run(arguments, &session).await,
        DaemonCommand::Run(arguments) => return one_off::run(arguments, &session, scope).await,
        DaemonCommand::Secret(command) => secret::run(command, &session, scope).await?,
        DaemonCommand::Certificate(command) => certificate::run(command, &session).await?,
        DaemonCommand::Start { app, without_lease } => start(&session, app, without_lease).await?,
        DaemonCommand::Restart(RestartArgs {
            app,
            run_tasks,
            node,
            keep_settings,
            exception,
            unreviewed,
        }) => {
            let (goal, node) = (v1::PlanGoal::Restart.into(), node.unwrap_or_default());
            let request =
                v1::CreatePlanRequest { app, goal, node, run_tasks, keep_settings, ..Default::default() };
            let consent = Consent::new(format, unreviewed.yes);
            return start_with_consent(request, session, exception, unreviewed, consent).await;
        }
        DaemonCommand::Adopt(args) => return adopt::run(session, args).await,
        DaemonCommand::Freeze { app, reason } => freeze::set(&session, app, reason).await?,
        DaemonCommand::Unfreeze { app } => freeze::set(&session, app, String::new()).await?,
        DaemonCommand::Maintenance { state, app } => maintenance::set(&session, app, state).await?,
        DaemonCommand::MakePublic { app } => make_public::run(&session, app).await?,
        DaemonCommand::Stop { app, allow_downtime, yes } => {
            stop(&session, app, Consent::new(format, yes).with_flag(ALLOW_DOWNTIME, allow_downtime)).await?;
        }
        DaemonCommand::Remove { app, purge, yes } => remove(&session, app, purge, yes).await?,
    }
    Ok(Exit::Done)
}

/// The updated app, and the changes in its new spec.
#[derive(Serialize)]
struct AppliedSpec {
    #[serde(flatten)]
    app: v1::App,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changes: Vec<v1::SpecChange>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dropped_domains: Vec<String>,
}

async fn apply(session: &Session, scope: &Scope, file: &Path, mut consent: Consent) -> anyhow::Result<()> {
    let is_project = scope.project.as_ref().is_some_and(|project| {
        std::path::absolute(file).is_ok_and(|file| file == project.path)
            && (!project.is_plain() || scope.global.target.local)
    });
    let spec = if is_project { scope.select()?.text } else { files::read_text(file)? };
    if let Ok(table) = spec.parse::<toml::Table>()
        && let Some(name) = table.get("name").and_then(toml::Value::as_str)
    {
        scope.expect_app(name).with_context(|| format!("cannot apply {}", file.display()))?;
    }
    // The daemon reports the errors of a spec that cannot be parsed.
    let parsed = relupd_core::spec::parse(&spec).ok();
    let mut rules_before = None;
    if let Some(parsed) = &parsed {
        site_access::refuse_open_ports(session, parsed).await?;
        rules_before = site_access::stored_rules(session, parsed).await;
    }
    let applied = apply_spec(session, &spec, &mut consent).await;
    let v1::ApplyAppResponse { app, unheeded, changes, dropped_domains } =
        applied.with_context(|| file.display().to_string())?;
    if let Some(parsed) = &parsed {
        site_access::confirm_spec(session, parsed, rules_before.as_ref(), changes.is_empty()).await?;
    }
    let applied = AppliedSpec { app: present(app)?, changes, dropped_domains };
    session.format.print(&applied, |AppliedSpec { app, changes, dropped_domains }| {
        let nodes = human::count(app.instances.len(), "node");
        let changes = changes.iter().map(|change| change_text(change, &app.name));
        let changes: String =
            changes.chain(risks::dropped_domains(dropped_domains)).map(|line| format!("\n{line}")).collect();
        format!("spec applied to app {} ({nodes}){changes}", app.name)
    })?;
    unheeded.iter().for_each(|note| session.format.note(Message::from_line(note).context("note")));
    let v1::App { name, current, .. } = applied.app;
    if current.is_empty() {
        session.format.note(format!(
            "run `relupctl deploy` in its project, or push a release and run `relupctl plan {name} VERSION`"
        ));
    }
    Ok(())
}

async fn start(session: &Session, name: String, without_lease: bool) -> anyhow::Result<()> {
    let started = answer(session.apps().start_app(v1::StartAppRequest { name, without_lease }).await)?;
    let app = present(started.app)?;
    if !without_lease || app.wanted_instances != 1 {
        return print_request(session, &app, "start");
    }
    session.format.print(&app, |app| format!("app {} started without a lease", app.name))?;
    session.format.note("it gets its lease back with the quorum, and does not start again after a reboot");
    Ok(())
}

async fn stop(session: &Session, name: String, mut consent: Consent) -> anyhow::Result<()> {
    if !session.reports_risks() {
        let request = v1::GetAppRequest { name: name.clone() };
        let app = present(time_limit::call(session, session.apps().get_app(request)).await?.app)?;
        let risk = (app.may_be_serving() && app.rollout.is_empty()).then(|| Risk::stops_app(&name));
        consent.obtain(session.format, &Risks::of(risk), UNCHANGED).await?;
    }
    let stop = |consent| {
        let request = v1::StopAppRequest { name: name.clone(), consent: Some(consent) };
        time_limit::call(session, async move { session.apps().stop_app(request).await })
    };
    let stopped = consent.send(session.format, UNCHANGED, stop).await?;
    print_request(session, &present(stopped.app)?, "stop")
}

async fn remove(session: &Session, app: String, purge: bool, yes: bool) -> anyhow::Result<()> {
    let files = if purge { "Its release roots will be emptied" } else { "Its files will be kept" };
    if !yes && !confirmed(&format!("Permanently stop and remove app {app}? {files}. [y/N] "))? {
        bail!("cancelled; nothing was removed");
    }
    let found = answer(session.apps().get_app(v1::GetAppRequest { name: app.clone() }).await)?;
    let spec = stored_spec::parse(&app, &present(found.app)?.spec);
    let has_units = !spec.is_ok_and(|spec| spec.service == ServiceKind::Child);
    let request = v1::RemoveAppRequest { name: app.clone(), purge };
    let removed = answer(session.apps().remove_app(request).await)?;
    session.format.print(&removed, |removed| match removed.remaining.as_slice() {
        [] => format!("app {app} removed"),
        nodes => format!("app {app} is being removed; still waiting for {}", nodes.join(", ")),
    })?;
    if !removed.remaining.is_empty() {
        session.format.note(format!("check the progress with `relupctl app show {app}`"));
    }
    // The daemon is not root, so it cannot do this itself.
    if has_units {
        session.format.note(format!(
            "to remove its units and firewall rules from the hosts, run `relupctl setup --remove-app {app}`"
        ));
    }
    Ok(())
}

fn print_request(session: &Session, app: &v1::App, action: &str) -> anyhow::Result<()> {
    session.format.print(app, |app| {
        format!("{action} of app {} requested on {}", app.name, human::count(app.instances.len(), "node"))
    })?;
    session.format.note(format!("check the result with `relupctl app show {}`", app.name));
    Ok(())
}
