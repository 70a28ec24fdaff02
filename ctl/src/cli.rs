//! The command line as a whole: global options, the commands, and how their help looks.

use crate::commands::{app, cluster, node, operator, plan, release, rollback, rollout, status, upgrade};
use crate::connection::{Session, TargetArgs};
use crate::output::OutputFormat;
use clap::{Arg, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use std::path::PathBuf;
use std::time::Duration;

const EXAMPLE_AND_EXIT_CODES: &str = "\
Example: upgrade an app
  relupctl release push shop-0.2.0.tar.gz
  relupctl plan shop 0.2.0
  relupctl rollout start p2 --watch

Exit codes:
  0  done
  1  an error, or the rollout was refused: no node has changed
  2  wrong usage
  3  the rollout, or the upgrade of relupd, was held or reverted; or an audit found something open
  4  the rollout, or a host, needs an operator
  5  relupctl stopped waiting and the rollout goes on, or not every host is upgraded yet";

/// As clap's own, with one line in place of the global options.
const SUBCOMMAND_HELP: &str = "\
{before-help}{about-with-newline}
{usage-heading} {usage}

{all-args}

`relupctl --help` has the options that every command takes, such as --output{after-help}";

/// Roll out Erlang and Elixir releases on your own hosts, hot
///
/// relupctl talks to the relupd daemon of this host. On any other computer, say who you are with --identity, or name a
/// cluster with --context.
#[derive(Debug, Parser)]
#[command(
    name = "relupctl",
    version,
    after_help = "`relupctl COMMAND --help` says when to use a command, and shows an example",
    after_long_help = EXAMPLE_AND_EXIT_CODES
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Args)]
pub(crate) struct Global {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Print text for people, or JSON for programs
    #[arg(long, short, global = true, value_enum, default_value_t = OutputFormat::Table)]
    pub(crate) output: OutputFormat,
    /// Print more: every check, ids, and whole digests
    #[arg(long, short, global = true)]
    pub(crate) verbose: bool,
    /// Stop waiting after this time, e.g. 30s or 10m [default: 30s; no limit while watching]
    #[arg(long, global = true, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

impl Global {
    pub(crate) async fn connect(self) -> anyhow::Result<Session> {
        Session::open(self.target.resolve()?, self.output, self.verbose, self.timeout).await
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the cluster, its apps and their rollouts
    ///
    /// Start here when something seems wrong: the notes name what is wrong, what may be lost, and what to do. Every node
    /// answers, also without a quorum.
    #[command(after_long_help = "Example:\n  relupctl status")]
    Status,
    /// Make a cluster of hosts, and maintain it
    ///
    /// One host begins the cluster, and every further host joins it with a token. Later you remove lost hosts here, upgrade
    /// relupd, and recover from a lost quorum.
    #[command(subcommand, after_long_help = "Example:\n  relupctl cluster status")]
    Cluster(cluster::Command),
    /// Manage who may use relupctl from other computers
    ///
    /// root on a host may do everything there. Anybody else needs an identity, which has one of three roles and is valid
    /// for a year.
    #[command(subcommand, after_long_help = "Example:\n  relupctl operator list")]
    Operator(operator::Command),
    /// Show, rename and repair the hosts of the cluster
    ///
    /// Use it when an app is not as it should be on a single host.
    #[command(subcommand, after_long_help = "Example:\n  relupctl node show web-1")]
    Node(node::Command),
    /// Push releases to the cluster, and look into them
    ///
    /// A release has to be in the cluster before an app can be upgraded to it. Pushing changes nothing that runs.
    #[command(subcommand, after_long_help = "Example:\n  relupctl release push shop-0.2.0.tar.gz")]
    Release(release::Command),
    /// Describe apps to the cluster, start, stop and remove them
    ///
    /// An app is what the nodes run; its spec says on which nodes, what counts as healthy, and how it is upgraded.
    #[command(subcommand, after_long_help = "Example:\n  relupctl app apply app.toml")]
    App(app::Command),
    /// Plan an upgrade of an app, without changing anything that runs
    ///
    /// Use it before each rollout. It shows which nodes are upgraded, hot or by restart, and how they would revert. Every
    /// node checks itself for that, and what speaks against the upgrade is named with its remedy. Without a version, it
    /// plans what has changed in the app's spec.
    #[command(after_long_help = "Example:\n  relupctl plan shop 0.2.0")]
    Plan(plan::PlanArgs),
    /// Start rollouts, watch and control them
    ///
    /// A rollout carries out a plan, node by node. It halts and reverts by itself when a node fails. Name it by its id or by
    /// its app; without a name, the rollout that is under way is meant.
    #[command(subcommand, after_long_help = "Example:\n  relupctl rollout start p2 --watch")]
    Rollout(rollout::Command),
    /// Return an app to the version and settings that it had before
    ///
    /// Use it when a rollout has completed, and its version or settings turn out to be bad. Run again, it goes one further
    /// back. It passes over releases that are quarantined. A rollout that is under way ends with `relupctl rollout abort`.
    #[command(after_long_help = "Example:\n  relupctl rollback shop --watch")]
    Rollback(rollback::RollbackArgs),
    /// Show releases that have failed, and allow them again
    ///
    /// A release that fails on a node is quarantined: every further plan and rollout with it is refused.
    #[command(subcommand, after_long_help = "Example:\n  relupctl quarantine list")]
    Quarantine(release::QuarantineCommand),
    /// Manage the keys that sign packages of relupd
    ///
    /// `relupctl cluster upgrade` installs a package only on hosts that trust the key that has signed it. Set that up once,
    /// before the first upgrade of relupd.
    #[command(subcommand, after_long_help = "Example:\n  relupctl upgrade key > ada.pem")]
    Upgrade(upgrade::Command),
    /// Show what has happened, oldest first
    ///
    /// Use it to find out who did what, and when. Each node keeps some 10,000 steps of rollouts, and as many other events.
    #[command(after_long_help = "Example:\n  relupctl events --follow")]
    Events(status::EventsArgs),
    /// Show what listens on the hosts, and what is open to strangers
    ///
    /// Use it before an app goes live, and regularly afterwards. It asks the kernels and the VMs, changes nothing, and exits
    /// with 3 if something is open.
    #[command(after_long_help = "Example:\n  relupctl audit shop")]
    Audit {
        /// Name of the app [default: all]
        app: Option<String>,
    },
    /// Print completions for a shell
    ///
    /// The Debian package has installed them already.
    #[command(after_long_help = "Example:\n  relupctl completion bash > /etc/bash_completion.d/relupctl")]
    Completion {
        /// The shell to complete for
        shell: Shell,
    },
    /// Write manual pages, for packages
    #[command(hide = true)]
    Manual {
        /// Directory to write them to
        directory: PathBuf,
    },
}

impl Command {
    /// How long the command may take unless `--timeout` says otherwise. `None`: it keeps the time itself, because to stop
    /// waiting is no error there.
    pub(crate) const fn time_limit(&self) -> Option<Duration> {
        match self {
            Self::Rollout(command) if command.is_watching() => None,
            Self::App(app::Command::Daemon(command)) if command.is_watching() => None,
            Self::Rollback(args) if args.keeps_time() => None,
            // The apps take the time that they need to stop.
            Self::Node(node::Command::Drain(_)) => None,
            // A large release over a slow line takes its time.
            Self::Events(_)
            | Self::Release(release::Command::Push(_))
            | Self::Plan(_)
            | Self::Cluster(cluster::Command::Upgrade(_)) => None,
            // Somebody may have to look for the password first.
            Self::App(app::Command::Daemon(app::DaemonCommand::Secret(_))) => None,
            // The cluster's state has to arrive, too.
            Self::Cluster(cluster::Command::Join { .. }) => Some(Duration::from_secs(120)),
            Self::Status
            | Self::Audit { .. }
            | Self::Cluster(_)
            | Self::Operator(_)
            | Self::Node(_)
            | Self::Release(_)
            | Self::App(_)
            | Self::Rollout(_)
            | Self::Rollback(_)
            | Self::Quarantine(_)
            | Self::Upgrade(_)
            | Self::Completion { .. }
            | Self::Manual { .. } => Some(Duration::from_secs(30)),
        }
    }
}

impl Cli {
    /// Reads the command line. Ends the program if it asks for help, or is wrong.
    pub(crate) fn from_command_line() -> Self {
        let mut definition = definition();
        let matches = definition.get_matches_mut();
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut definition).exit())
    }
}

/// The command line, with the global options explained by `relupctl --help` alone: subcommands take them, and hide them in
/// their own help. (Completions and manual pages are made from `Cli::command()`, which hides nothing.)
fn definition() -> clap::Command {
    let command = Cli::command();
    let global = command.get_arguments().filter(|argument| argument.is_global_set());
    let hidden: Vec<Arg> = global.map(|argument| argument.clone().hide(true)).collect();
    command.mut_subcommands(|subcommand| with_subcommand_help(subcommand.args(&hidden)))
}

fn with_subcommand_help(command: clap::Command) -> clap::Command {
    command.help_template(SUBCOMMAND_HELP).mut_subcommands(with_subcommand_help)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::from_arg_matches(&definition().try_get_matches_from(line.split_whitespace())?)
    }

    /// The words that call each command that people see, with its definition.
    fn commands(words: &str, command: &clap::Command) -> Vec<(String, clap::Command)> {
        // clap adds the command `help` itself.
        let seen = command
            .get_subcommands()
            .filter(|subcommand| !subcommand.is_hide_set() && subcommand.get_name() != "help");
        let below =
            seen.flat_map(|subcommand| commands(&format!("{words} {}", subcommand.get_name()), subcommand));
        std::iter::once((words.to_owned(), command.clone())).chain(below).collect()
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
        definition().debug_assert();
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
            assert!(command.get_long_about().is_some(), "{words} does not say when to use it");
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
    fn help_is_as_recorded() {
        let mut definition = definition().term_width(80);
        definition.build();
        insta::assert_snapshot!("short_help", definition.render_help());
        let pages = commands("relupctl", &definition).into_iter();
        let pages: Vec<String> = pages
            .map(|(words, mut command)| format!("$ {words} --help\n{}", command.render_long_help()))
            .collect();
        insta::assert_snapshot!("help", pages.join("\n"));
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
    fn every_command_of_0_1_0_parses() {
        for line in [
            "relupctl cluster init",
            "relupctl cluster token --ttl 10m",
            "relupctl cluster join TOKEN",
            "relupctl cluster status",
            "relupctl cluster remove beam2 --yes",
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
    fn a_watch_keeps_its_own_time() {
        let limit = |line| parse(line).unwrap().command.time_limit();
        assert_eq!(limit("relupctl rollout watch"), None);
        assert_eq!(limit("relupctl rollout start p1 --watch"), None);
        assert_eq!(limit("relupctl rollback shop --watch"), None);
        assert_eq!(limit("relupctl app restart shop --watch"), None);
        assert!(limit("relupctl rollout start p1").is_some());
        assert!(limit("relupctl rollback shop").is_some());
        assert!(limit("relupctl app restart shop").is_some());
    }
}
