//! The command line as a whole: its global options, the top-level commands, the layout of the help, and which function
//! each command runs. The arguments of one command are in `commands`.

mod completion;
pub(crate) mod dispatch;
mod help;
#[cfg(test)]
mod reference;
mod secret_arguments;
mod unknown_command;

use crate::commands::{
    app, cluster, deploy, domains, events, init, local, node, notify, operator, plan, release, rollback,
    rollout, schedule, setup, upgrade, web,
};
use crate::error;
use crate::output::printable;
use crate::scope::Global;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use std::path::PathBuf;
use std::time::Duration;

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  error, or the rollout was refused before any node changed
  2  invalid usage
  3  the rollout or relupd upgrade was held or rolled back, or an audit has open findings
  4  the rollout or a host needs an operator
  5  relupctl stopped waiting while the rollout continues, or some hosts are not upgraded yet
`relupctl run COMMAND` exits with the code of its command";

/// clap's default template, with one line in place of the global options.
const SUBCOMMAND_HELP: &str = "\
{before-help}{about-with-newline}
{usage-heading} {usage}

{all-args}

See `relupctl --help` for global options, such as --output{after-help}";

/// Deploy and hot-upgrade Erlang and Elixir releases on your servers
///
/// Run relupctl in your project: commands default to the app in its relupd.app.toml, and to the cluster that `relupctl
/// setup` saved as your default context. Choose another cluster with --env, --context or --local. Without a context,
/// relupctl connects to the daemon on this host.
#[derive(Debug, Parser)]
#[command(
    name = "relupctl",
    version,
    after_help = "See `relupctl COMMAND --help` for details and an example",
    after_long_help = format!("{}\n\n{EXIT_CODES}", help::EXAMPLE)
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// The command's `APP` or `--app`.
    #[arg(skip)]
    pub(crate) named_app: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write a spec for the project in this directory
    ///
    /// Inspects a mix, rebar3, erlang.mk or Gleam project, writes relupd.app.toml with each guess marked, and lists what
    /// the project lacks. It changes no other file, and needs no cluster.
    #[command(after_long_help = "Example:\n  relupctl init\n  relupctl init --tool rebar3")]
    Init(init::InitArgs),
    /// Install relupd on hosts over ssh, and form a cluster
    ///
    /// Inspects the hosts, shows the plan and asks. It then installs the package, forms the cluster on their private
    /// network, prepares this project's app, and saves an identity and a context for you. Run it again to add a host or
    /// an app, or after an interruption. For a second cluster, name a new context with --context.
    #[command(
        after_long_help = "Example:\n  relupctl setup root@203.0.113.7 root@203.0.113.8 root@203.0.113.9\n  relupctl setup --ci-key ci.pub"
    )]
    Setup(setup::SetupArgs),
    /// Build this project and roll it out
    ///
    /// Builds the release, uploads the files that changed, shows the plan and asks. The upgrade is hot if that is safe,
    /// and otherwise a restart. The spec is applied only when the rollout starts.
    #[command(
        after_long_help = "Example:\n  relupctl deploy\n  relupctl deploy --local\n  relupctl deploy --env production --from staging"
    )]
    Deploy(deploy::DeployArgs),
    /// Manage the project's private cluster on this machine
    ///
    /// `relupctl deploy --local` starts it. With --local, every other command works on it too.
    #[command(subcommand, after_long_help = "Example:\n  relupctl local stop")]
    Local(local::Command),
    /// Show the status of the cluster, its apps and their rollouts
    ///
    /// Start here when troubleshooting: the notes list current problems, how many nodes the cluster can lose, and what
    /// to do. Works on any node, even without a quorum.
    #[command(after_long_help = "Example:\n  relupctl status")]
    Status {
        /// Name of the app [default: all]
        app: Option<String>,
    },
    /// Show your clusters, or select the default one
    ///
    /// A context names a cluster. --env, --context and a `context` at the top of the spec take precedence over the
    /// default.
    #[command(after_long_help = "Example:\n  relupctl context\n  relupctl context production")]
    Context {
        /// Context to make the default
        #[arg(value_name = "NAME")]
        default_context: Option<String>,
    },
    #[command(flatten)]
    Shortcut(app::Shortcut),
    /// Serve a live dashboard on this machine
    ///
    /// Prints a single-use link to a page on your own loopback address, and runs until you press Ctrl-C. The page acts
    /// with your identity and role. Press Enter for another link.
    #[command(after_long_help = "Example:\n  relupctl web")]
    Web(web::WebArgs),
    /// Manage webhooks that report rollouts and problems
    ///
    /// The cluster sends each event at least once, as signed JSON or as text for a chat. Only admins can change
    /// webhooks.
    #[command(subcommand, after_long_help = "Example:\n  relupctl notify list")]
    Notify(notify::Command),
    /// Create and maintain a cluster
    ///
    /// `relupctl setup` creates the cluster and adds hosts for you. These commands upgrade relupd, make backups
    /// and recover from a loss of quorum. They can also form a cluster by hand.
    #[command(subcommand, after_long_help = "Example:\n  relupctl cluster status")]
    Cluster(cluster::Command),
    /// Manage operators and their remote access
    ///
    /// On a host, root has full access. Everyone else needs an identity, which has one of three roles and is valid for
    /// a year.
    #[command(subcommand, after_long_help = "Example:\n  relupctl operator list")]
    Operator(operator::Command),
    /// Inspect, drain, rename and repair nodes
    ///
    /// Use these commands for maintenance, or when an app has a problem on a single node.
    #[command(subcommand, after_long_help = "Example:\n  relupctl node show web-1")]
    Node(node::Command),
    /// Push, inspect and remove releases
    ///
    /// `relupctl deploy` builds and pushes a release for you. Pushing does not affect running apps.
    #[command(subcommand, after_long_help = "Example:\n  relupctl release push shop-0.2.0.tar.gz")]
    Release(release::Command),
    /// Configure, inspect, start and stop apps
    ///
    /// An app is a service that relupd deploys. Its spec defines which nodes run it, its health checks and how it is
    /// upgraded.
    #[command(subcommand, after_long_help = "Example:\n  relupctl app show shop")]
    App(app::Command),
    /// Plan a rollout without changing the running app
    ///
    /// `relupctl deploy` does this for you. The plan shows which nodes will be upgraded, whether hot or by restart, and how each would roll back. Every node
    /// runs its preflight checks, and failed checks are listed with a suggested fix. Without a version, the plan
    /// deploys the pending changes to the app's spec.
    #[command(after_long_help = "Example:\n  relupctl plan shop 0.2.0")]
    Plan(plan::PlanArgs),
    /// Start, watch and control rollouts
    ///
    /// A rollout carries out a plan node by node. If a node fails, it halts and rolls back automatically. Select a
    /// rollout by its ID or by app name; the default is the rollout in progress.
    #[command(subcommand, after_long_help = "Example:\n  relupctl rollout start p2 --watch")]
    Rollout(rollout::Command),
    /// Roll an app back to its previous version and settings
    ///
    /// Use this to undo a completed rollout. Each run goes back one more revision, skipping quarantined releases.
    /// Secrets keep their values, and a rollback that takes the site down returns to the newer release.
    /// A deploy that fails rolls back automatically. To stop one that is still in progress, use `relupctl rollout abort`.
    #[command(
        after_long_help = "Example:\n  relupctl rollback shop\n  relupctl rollback shop --to 1.4.0+g9f2c1ab --keep-settings"
    )]
    Rollback(rollback::RollbackArgs),
    /// Manage quarantined releases
    ///
    /// A release is quarantined if it was the cause of a node's failure. Plans and rollouts for it are refused until you
    /// lift the quarantine.
    #[command(subcommand, after_long_help = "Example:\n  relupctl quarantine list")]
    Quarantine(release::QuarantineCommand),
    /// List, inspect and start scheduled commands
    ///
    /// Each [[schedule]] in an app's spec runs a command on one host, at the times of a cron expression. Without a
    /// subcommand, this lists the last and next run of each.
    #[command(after_long_help = "Example:\n  relupctl schedule\n  relupctl schedule run shop nightly-report")]
    Schedule(schedule::ScheduleArgs),
    /// Show each domain's DNS and certificate state
    ///
    /// Lists the names in the specs, and those that apps list at `proxy.domains_from`, with the reason for each that is
    /// refused or has no certificate.
    #[command(
        after_long_help = "Example:\n  relupctl domains shop --refresh\n  relupctl domains --drop old.example.org"
    )]
    Domains(domains::DomainsArgs),
    /// Manage the keys that sign relupd packages
    ///
    /// `relupctl cluster upgrade` installs a package only on hosts that trust its signing key. Set up the keys once,
    /// before you first upgrade relupd.
    #[command(subcommand, after_long_help = "Example:\n  relupctl upgrade key > oncall.pem")]
    Upgrade(upgrade::Command),
    /// Show cluster events, oldest first
    ///
    /// Events record who did what, and when. Each node keeps about 10,000 rollout events and 10,000 other events.
    #[command(after_long_help = "Example:\n  relupctl events --follow")]
    Events(events::EventsArgs),
    /// List listening sockets and check the hosts for security risks
    ///
    /// Run this before an app goes live, and regularly afterwards. It queries each host's kernel and VMs and changes
    /// nothing. Exits with 3 if there are open findings.
    #[command(after_long_help = "Example:\n  relupctl audit shop")]
    Audit {
        /// Name of the app [default: all]
        app: Option<String>,
    },
    /// Generate shell completions
    ///
    /// The Debian package installs these for you. In bash, zsh and fish, they also complete the names of apps, nodes,
    /// environments and contexts.
    #[command(after_long_help = "Example:\n  relupctl completion bash > /etc/bash_completion.d/relupctl")]
    Completion {
        /// Shell to generate completions for
        shell: Shell,
    },
    /// List the names that can follow these words, for the shell completions
    #[command(hide = true)]
    Complete {
        #[arg(last = true)]
        words: Vec<String>,
    },
    /// Print the version
    #[command(hide = true)]
    Version,
    /// Generate man pages for packaging
    #[command(hide = true)]
    Manual {
        /// Output directory
        directory: PathBuf,
    },
}

impl Command {
    /// The default for `--timeout`. `None` if the command handles the timeout itself, e.g. because it is not an error.
    pub(crate) const fn time_limit(&self) -> Option<Duration> {
        match self {
            Self::Rollout(command) if command.may_wait() => None,
            Self::App(app::Command::Daemon(command)) if command.is_watching() => None,
            // Like the commands that they stand for.
            Self::Shortcut(_) => None,
            // Apps can take arbitrarily long to stop and to start.
            Self::Node(
                node::Command::Drain(_)
                | node::Command::Undrain { .. }
                | node::Command::Reboot(_)
                | node::Command::Remove(_),
            ) => None,
            // The user may take any time to confirm.
            Self::App(app::Command::Daemon(
                app::DaemonCommand::Stop { .. } | app::DaemonCommand::Apply { .. },
            )) => None,
            // Sending a large release over a slow link takes a long time.
            Self::Events(_)
            | Self::Init(_)
            | Self::Web(_)
            | Self::Notify(notify::Command::Set { .. })
            | Self::Setup(_)
            | Self::Deploy(_)
            | Self::Rollback(_)
            | Self::Release(release::Command::Push(_))
            | Self::Plan(_)
            | Self::Cluster(cluster::Command::Upgrade(_) | cluster::Command::RotateCa(_)) => None,
            // ssh and sudo may ask the user, and a backup can be large.
            Self::Operator(operator::Command::Invite(_) | operator::Command::Accept { .. })
            | Self::Cluster(cluster::Command::Backup { .. }) => None,
            // The private key may have a passphrase, and the user chooses the operators.
            Self::Cluster(cluster::Command::Restore { .. }) => None,
            // The user may have to look up the password first.
            Self::App(app::Command::Daemon(app::DaemonCommand::Secret(_))) => None,
            Self::Schedule(args) if args.starts_run() => None,
            // Joining includes the transfer of the cluster state.
            Self::Cluster(cluster::Command::Join { .. } | cluster::Command::Rejoin { .. })
            | Self::Local(_) => Some(Duration::from_secs(120)),
            // The apps may be slow to reply, and the names of their specs slow to resolve.
            Self::Domains(_) => Some(Duration::from_secs(120)),
            // The daemon analyzes two whole releases, and allows each run of systools five minutes.
            Self::Release(release::Command::Relup(_) | release::Command::Diff { .. }) => {
                Some(Duration::from_secs(360))
            }
            Self::Status { .. }
            | Self::Context { .. }
            | Self::Complete { .. }
            | Self::Version
            | Self::Audit { .. }
            | Self::Cluster(_)
            | Self::Notify(_)
            | Self::Operator(_)
            | Self::Node(_)
            | Self::Release(_)
            | Self::App(_)
            | Self::Rollout(_)
            | Self::Quarantine(_)
            | Self::Schedule(_)
            | Self::Upgrade(_)
            | Self::Completion { .. }
            | Self::Manual { .. } => Some(crate::scope::time_limit::DEFAULT),
        }
    }
}

impl Cli {
    /// Parses the command line. Exits on `--help` or a usage error.
    pub(crate) fn from_command_line() -> Self {
        match Vec::from_iter(std::env::args_os().skip(1)).as_slice() {
            [] => crate::error::exit::with_usage(&help::overview(&Cli::command())),
            [only] if only == "-h" => {
                // Like clap, this ignores a closed pipe.
                let _or_closed = crate::output::line(&help::overview(&Cli::command()));
                std::process::exit(0)
            }
            _ => {}
        }
        let parsed = Self::parse_with(definition()).or_else(|error| match error.kind() {
            ErrorKind::MissingRequiredArgument => Self::with_app_of_project()?.ok_or(error),
            _ => Err(unknown_command::with_suggestion(error, &Cli::command())),
        });
        parsed.unwrap_or_else(|error| {
            let words = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
            crate::error::exit::with_usage_error(&secret_arguments::hidden_in(error, &words))
        })
    }

    fn parse_with(mut definition: clap::Command) -> Result<Self, clap::Error> {
        let matches = definition.try_get_matches_from_mut(std::env::args_os())?;
        let parsed = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut definition))?;
        Ok(Self { named_app: named_app(&matches), ..parsed })
    }

    /// Parses the command line with the project's app filled in. Its name depends on the environment, so options come first.
    fn with_app_of_project() -> Result<Option<Self>, clap::Error> {
        let global = match Self::parse_with(with_app(definition(), "")) {
            Ok(parsed) => parsed.global,
            // This error lists the missing arguments without the app, which a project supplies.
            Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => return Err(error),
            Err(_) => return Ok(None),
        };
        let project = global.project().map_err(|error| {
            let problem = error::describe(&error).context("cannot take <APP> from the spec");
            clap::Error::raw(ErrorKind::MissingRequiredArgument, printable(&problem.lines("")) + "\n")
        })?;
        let app = project.and_then(|project| project.app(global.environment()));
        Ok(app.and_then(|app| Self::parse_with(with_app(definition(), &app)).ok()))
    }
}

/// Returns the app that the command names. It goes by the argument's ID, to cover every command with one called `app`.
fn named_app(matches: &ArgMatches) -> Option<String> {
    match matches.subcommand() {
        Some((_, inner)) => named_app(inner),
        None => Some(matches.try_get_raw("app").ok()??.next()?.to_string_lossy().into_owned()),
    }
}

/// Fills in the app wherever a command requires one.
fn with_app(command: clap::Command, app: &str) -> clap::Command {
    let command = command.mut_subcommands(|subcommand| with_app(subcommand, app));
    if !defaults_to_own_app(&command) {
        return command;
    }
    command.mut_args(|argument| {
        if argument.get_id() == "app" {
            argument.long("app").required(false).default_value(app.to_owned())
        } else {
            argument
        }
    })
}

/// Whether the command's app defaults to the project's. Removing an app takes its name.
fn defaults_to_own_app(command: &clap::Command) -> bool {
    let is_removal = command.get_name() == "remove" && command.get_positionals().count() == 1;
    !is_removal
        && command.get_arguments().any(|argument| argument.get_id() == "app" && argument.is_required_set())
}

/// Shows the app as optional, in the help only: clap cannot parse an optional argument before a required one.
fn with_optional_app(command: clap::Command, parent: &str) -> clap::Command {
    let name = format!("{parent} {}", command.get_name());
    let command = command.mut_subcommands(|subcommand| with_optional_app(subcommand, &name));
    if !defaults_to_own_app(&command) {
        return command;
    }
    let usage = command.clone().bin_name(name).render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ").replace("<APP>", "[APP]");
    command.override_usage(usage).mut_args(|argument| {
        if argument.get_id() == "app" {
            argument.help("Name of the app [default: this project's]")
        } else {
            argument
        }
    })
}

/// The command definition. Subcommands accept the global options, but only `relupctl --help` lists them. Completions
/// and man pages use `Cli::command()`, which hides nothing.
fn definition() -> clap::Command {
    let command = Cli::command();
    let global = command.get_arguments().filter(|argument| argument.is_global_set());
    let hidden: Vec<Arg> = global.map(|argument| argument.clone().hide(true)).collect();
    let command = command.mut_subcommands(|subcommand| with_optional_app(subcommand, "relupctl"));
    help::with_groups(command.mut_subcommands(|subcommand| with_subcommand_help(subcommand.args(&hidden))))
}

fn with_subcommand_help(command: clap::Command) -> clap::Command {
    command.help_template(SUBCOMMAND_HELP).mut_subcommands(with_subcommand_help)
}

#[cfg(test)]
mod tests {
    use super::reference::commands;
    use super::*;
    use crate::output::OutputFormat;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::from_arg_matches(&definition().try_get_matches_from(line.split_whitespace())?)
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
        definition().debug_assert();
    }

    #[test]
    fn every_visible_command_is_in_one_group_of_the_help() {
        let root = Cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let (mut visible, mut listed) =
            (Vec::from_iter(visible.map(clap::Command::get_name)), help::listed());
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(visible, listed);
    }

    #[test]
    fn a_shortcut_has_the_arguments_of_its_app_command() {
        for (short, long, arguments) in [
            ("logs", "logs", "shop -f --grep x"),
            ("console", "console", "shop --node web-1"),
            ("restart", "restart", "shop --watch --yes"),
            ("secrets", "secret", "set shop DB"),
            ("run", "run", "--node web-1 shop -- bin/migrate --all"),
        ] {
            let short = parse(&format!("relupctl {short} {arguments}")).unwrap().command;
            let long = parse(&format!("relupctl app {long} {arguments}")).unwrap().command;
            assert_eq!(short.time_limit(), long.time_limit(), "{arguments}");
            let (Command::Shortcut(short), Command::App(app::Command::Daemon(long))) = (short, long) else {
                panic!("{arguments}");
            };
            assert_eq!(format!("{:?}", app::DaemonCommand::from(short)), format!("{long:?}"));
        }
    }

    #[test]
    fn an_unknown_command_gets_a_suggestion() {
        let error = |words: &str| {
            let error = parse(&format!("relupctl {words}")).unwrap_err();
            unknown_command::with_suggestion(error, &Cli::command()).to_string()
        };
        for (words, suggested) in [
            ("exec ls", "'run'"),
            ("--local ssh", "'console'"),
            ("shell", "'console'"),
            ("ps", "'status'"),
            ("env", "'secrets'"),
            ("log", "'logs'"),
            ("secret set", "'secrets'"),
            ("drain web-1", "'node drain'"),
            ("stop", "'app stop'"),
            ("cluster remove web-1 --yes", "`relupctl node remove NODE`"),
            ("deplyo", "'deploy'"),
        ] {
            assert!(error(words).contains(suggested), "{}", error(words));
        }
        assert!(!error("rollout stop").contains("app stop"));
    }

    /// clap gives a global option the value of any argument that has the same id.
    #[test]
    fn no_argument_has_the_id_of_a_global_option() {
        let root = Cli::command();
        let global: Vec<&clap::Id> =
            root.get_arguments().filter(|argument| argument.is_global_set()).map(Arg::get_id).collect();
        for (words, command) in commands("relupctl", &root).into_iter().skip(1) {
            let taken = command.get_arguments().find(|argument| global.contains(&argument.get_id()));
            assert!(taken.is_none(), "{words}: {taken:?}");
        }
    }

    #[test]
    fn help_says_when_to_use_a_command_and_shows_an_example_that_works() {
        for (words, command) in commands("relupctl", &definition()) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            assert!((1..=66).contains(&about.len()), "{words}: {about:?}");
            assert!(command.get_long_about().is_some(), "{words} has no long help");
            let help = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
            let examples: Vec<&str> =
                help.lines().map(str::trim).filter(|line| line.starts_with("relupctl ")).collect();
            assert!(examples.iter().any(|example| example.starts_with(&words)), "{words} has no example");
            for example in examples {
                let typed = example.split(['>', '|']).next().unwrap_or_default();
                if let Err(error) = parse(typed) {
                    panic!("{example}: {error}");
                }
            }
        }
    }

    #[test]
    fn the_short_help_is_as_recorded() {
        let mut definition = definition().term_width(80);
        definition.build();
        insta::assert_snapshot!("short_help", definition.render_help());
    }

    #[test]
    fn global_options_work_before_and_after_a_command() {
        for line in ["relupctl -o json -v status", "relupctl status --verbose --output json"] {
            let global = parse(line).unwrap().global;
            assert_eq!((global.output, global.verbose), (OutputFormat::Json, true), "{line}");
        }
    }

    #[test]
    fn a_rollback_is_started_or_shown() {
        assert!(parse("relupctl rollback shop --dry-run").is_ok());
        assert!(parse("relupctl rollback shop --dry-run --watch").is_err());
    }

    #[test]
    fn the_common_commands_parse() {
        for line in [
            "relupctl cluster init",
            "relupctl cluster token --ttl 10m",
            "relupctl cluster join TOKEN",
            "relupctl cluster status",
            "relupctl node remove beam2 --yes",
            "relupctl cluster raise-format --yes",
            "relupctl cluster upgrade relupd_0.2.0-1_amd64.deb --dry-run",
            "relupctl upgrade key --key upgrade.pem",
            "relupctl upgrade new-key upgrade.pem",
            "relupctl upgrade trust ada.pem --name ada",
            "relupctl operator add ada --role operator --out /tmp/ada",
            "relupctl operator list",
            "relupctl operator revoke ada",
            "relupctl node list",
            "relupctl node show beam1",
            "relupctl node repair beam1 --app shop",
            "relupctl release push shop-0.1.0.tar.gz",
            "relupctl release list",
            "relupctl release show 0.1.0 --name shop",
            "relupctl app apply app.toml",
            "relupctl app list",
            "relupctl app show shop",
            "relupctl app setup shop",
            "relupctl app setup shop --unit web.service --root /srv/web",
            "relupctl app setup shop --program bin/server -- --port 80",
            "relupctl app start shop",
            "relupctl app stop shop",
            "relupctl plan shop 0.2.0",
            "relupctl rollout start p1 --watch",
            "relupctl rollout watch",
            "relupctl rollout why r1",
            "relupctl rollout pause shop",
            "relupctl rollout resume",
            "relupctl rollout promote",
            "relupctl rollout abort r1 --hold",
            "relupctl rollout list",
            "relupctl rollout show r1 --output json",
            "relupctl quarantine list",
            "relupctl quarantine lift 0a1b2c",
            "relupctl --timeout 5s status",
            "relupctl events --follow",
            "relupctl completion zsh",
        ] {
            if let Err(error) = parse(line) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn hold_and_revert_exclude_each_other() {
        assert!(parse("relupctl rollout abort --hold --revert").is_err());
    }

    #[test]
    fn a_watch_has_no_default_timeout() {
        let limit = |line| parse(line).unwrap().command.time_limit();
        assert_eq!(limit("relupctl rollout watch"), None);
        assert_eq!(limit("relupctl rollout start p1 --watch"), None);
        assert_eq!(limit("relupctl rollback shop --watch"), None);
        assert_eq!(limit("relupctl app restart shop --watch"), None);
        assert!(limit("relupctl rollout pause").is_some());
        assert!(limit("relupctl app start shop").is_some());
    }

    #[test]
    fn an_analysis_of_releases_may_take_minutes() {
        for line in ["relupctl release relup --from 1 --to 2", "relupctl release diff 1 2"] {
            assert!(parse(line).unwrap().command.time_limit() > Some(Duration::from_secs(300)), "{line}");
        }
    }
}
