//! Reads relupd.toml into [`Settings`]: strictly, with overrides from the command line, and fully checked.

mod parse;

pub use parse::{NODE_NAMES, is_node_name, parse};

use relupd_core::toml_reader::Problem;
use relupd_release::saved::{self, NotUtf8};
use std::collections::BTreeMap;
use std::fmt;
use std::io::Read as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing_subscriber::filter::LevelFilter;

/// The config's path, unless the command line names another.
pub const DEFAULT_PATH: &str = "/etc/relupd/relupd.toml";

/// Why the daemon cannot start with this config.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read the config {path}; name another one with --config")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("the config {path} cannot be used")]
    NoText {
        path: PathBuf,
        #[source]
        source: NotUtf8,
    },
    #[error("the config {path} cannot be used:{}", lines(.problems))]
    Invalid { path: PathBuf, problems: Vec<Problem> },
    #[error(
        "the config {path} names {interface:?}, which is neither an address nor a network interface of this host (`ip address` lists both); correct `listen` or `interface`"
    )]
    NoSuchInterface { path: PathBuf, interface: String },
}

fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    const LIMIT: u64 = 1 << 20;
    let mut bytes = Vec::new();
    if std::fs::File::open(path)?.take(LIMIT + 1).read_to_end(&mut bytes)? as u64 > LIMIT {
        return Err(std::io::Error::other("it is larger than the limit of 1 MiB"));
    }
    Ok(bytes)
}

/// Reads and checks the config at `path`.
pub fn load(path: &Path, overrides: &Overrides) -> Result<Settings, ConfigError> {
    let bytes = read(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    let text = saved::text(&bytes).map_err(|source| ConfigError::NoText { path: path.to_owned(), source })?;
    let system = rustix::system::uname();
    let hostname = system.nodename().to_string_lossy();
    let settings = parse(&text, &hostname, &overrides.absolute())
        .map_err(|problems| ConfigError::Invalid { path: path.to_owned(), problems })?;
    // If the daemon follows an interface, it waits for both the interface and its address.
    if let Some(interface) = settings.interface.as_ref().filter(|_| !settings.follows_interface)
        && !Path::new("/sys/class/net").join(interface).exists()
    {
        return Err(ConfigError::NoSuchInterface { path: path.to_owned(), interface: interface.clone() });
    }
    let app_variables = std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).with_file_name("apps");
    Ok(Settings { app_variables, ..settings })
}

fn lines(problems: &[Problem]) -> String {
    use fmt::Write;
    problems.iter().fold(String::new(), |mut text, problem| {
        write!(text, "\n  {problem}").expect("a String takes everything");
        text
    })
}

/// The daemon's settings, checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The node's name, for people.
    pub node_name: String,
    /// Labels that decide which apps the node gets.
    pub labels: BTreeMap<String, String>,
    /// One address and port: QUIC between daemons over UDP, the API over TCP.
    pub listen: SocketAddr,
    /// The network interface that both sockets are bound to, in addition to the address.
    pub interface: Option<String>,
    /// Whether to use the address that this interface has.
    pub follows_interface: bool,
    /// Holds what must survive a reboot. Absolute.
    pub state_dir: PathBuf,
    /// Holds sockets and trial files, which must not survive a reboot. Absolute.
    pub run_dir: PathBuf,
    /// Holds `APP.env`: the variables that an operator has set for an app on this host. Beside the configuration.
    pub app_variables: PathBuf,
    /// The socket of the local API.
    pub api_socket: PathBuf,
    /// The address for Prometheus; `None` turns metrics off.
    pub metrics: Option<SocketAddr>,
    pub log: LogSettings,
    pub raft: RaftSettings,
    /// The directories below which a spec may put a release root.
    pub release_roots: Vec<PathBuf>,
    pub upgrade: UpgradeSettings,
}

/// What installs packages on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Installer {
    /// The package's own unit.
    Unit,
    /// A program, for hosts without systemd. Its argument is the directory with the order, and it must
    /// outlive the daemon.
    Program(PathBuf),
}

/// How relupd itself is upgraded on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpgradeSettings {
    /// How packages are installed.
    pub installer: Installer,
    /// The directory of the keys that sign packages. root owns it.
    pub keys: PathBuf,
    /// The installer's own directory. root owns it.
    pub directory: PathBuf,
}

impl Settings {
    /// Whether a release root may lie there. Specs come from the cluster, but each host decides where the daemon may
    /// write.
    #[must_use]
    pub fn allows_root(&self, root: &Path) -> bool {
        self.release_roots.iter().any(|allowed| root.starts_with(allowed) && root != allowed)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    pub format: LogFormat,
    /// A level, or directives of `tracing` such as `info,relupd::agent=debug`.
    pub level: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Lines for people, on stderr.
    Human,
    /// Lines of JSON, on stderr.
    Json,
    /// The journal, with fields.
    Journald,
}

/// The timing and size of consensus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftSettings {
    /// The unit of raft's time.
    pub tick: Duration,
    /// The time between two heartbeats of the leader.
    pub heartbeat_ticks: u32,
    /// A follower that hears nothing for this long starts an election.
    pub election_ticks: u32,
    /// The largest number of voters: 1, 3, 5 or 7.
    pub max_voters: u32,
    /// A voter that the leader has missed for this long is replaced.
    pub voter_replace_after: Duration,
}

/// Values from the command line, which replace those of the config.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    pub state_dir: Option<PathBuf>,
    pub run_dir: Option<PathBuf>,
}

impl Overrides {
    /// Resolves relative paths against the current directory.
    pub(super) fn absolute(&self) -> Self {
        let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
        Self {
            state_dir: self.state_dir.as_ref().map(absolute),
            run_dir: self.run_dir.as_ref().map(absolute),
        }
    }
}

/// A log level for `EnvFilter`.
#[derive(Debug, PartialEq, Eq)]
pub struct Directives {
    pub text: String,
    /// The first word that is no level. "info" takes its place.
    pub unknown: Option<String>,
}

/// Reads `warning`, or `info, relupd::agent=debug`, and accepts the level names of other programs. `tracing` takes an
/// unknown word for the name of a module, and then logs nothing from all others.
#[must_use]
pub fn directives(text: &str) -> Directives {
    let mut unknown = None;
    let has_level = text.split(',').any(|word| known(word).is_some());
    let mut level = |word: &str| {
        known(word).unwrap_or_else(|| {
            unknown.get_or_insert_with(|| word.to_owned());
            "info".to_owned()
        })
    };
    let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    let directives = words.map(|word| match word.rsplit_once('=') {
        Some((target, word)) if known(word).is_some() => format!("{}={}", target.trim(), level(word)),
        // Whole modules, and what only `EnvFilter` itself can judge.
        Some(_) => word.to_owned(),
        None if word.contains([':', '[']) || word.starts_with("relupd") => word.to_owned(),
        None if has_level && known(word).is_none() => word.to_owned(),
        None => level(word),
    });
    let text = directives.collect::<Vec<_>>().join(",");
    Directives { text: if text.is_empty() { "info".to_owned() } else { text }, unknown }
}

fn known(word: &str) -> Option<String> {
    let word = word.trim().to_ascii_lowercase();
    let level = match word.as_str() {
        "err" | "fatal" | "crit" | "critical" | "alert" | "emerg" | "panic" => LevelFilter::ERROR,
        "warning" => LevelFilter::WARN,
        "notice" => LevelFilter::INFO,
        "verbose" => LevelFilter::DEBUG,
        other => other.parse().ok()?,
    };
    Some(level.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = include_str!("../../../docs/examples/relupd.toml");
    const SMALLEST: &str = "listen = \"10.0.0.7:7400\"\n";

    fn settings(text: &str) -> Settings {
        parse(text, "web-1", &Overrides::default()).expect("a good config")
    }

    /// Asserts that there is exactly one problem, with this key, that mentions the word.
    fn one_problem(text: &str, key: &str, word: &str) {
        let problems = parse(text, "web-1", &Overrides::default()).expect_err("the config has a mistake");
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert_eq!(problems[0].key, key);
        assert!(problems[0].message.contains(word), "{word:?} not in {problems:?}");
    }

    #[test]
    fn the_example_shows_the_defaults() {
        let mut example = settings(EXAMPLE);
        assert_eq!(example.labels["role"], "web");
        example.labels.clear();
        assert_eq!(example, settings(SMALLEST));
        assert_eq!(example.raft.tick, Duration::from_millis(100));
    }

    #[test]
    fn refuses_to_listen_on_every_network() {
        one_problem("listen = \"0.0.0.0:7400\"", "listen", "every network");
        one_problem("listen = \"[::]:7400\"", "listen", "every network");
        one_problem("listen = \"10.0.0.7:0\"", "listen", "port");
        one_problem("listen = \"web-1\"", "listen", "IP address");
        one_problem("", "listen", "missing");
    }

    #[test]
    fn an_interface_may_stand_for_its_address() {
        let followed = settings("listen = \"eth1:7400\"");
        assert!(followed.follows_interface && followed.listen.port() == 7400);
        assert_eq!(followed.interface.as_deref(), Some("eth1"));
        assert!(!settings("listen = \"10.0.0.7:7400\"\ninterface = \"eth1\"").follows_interface);
        one_problem("listen = \"eth1:7400\"\ninterface = \"eth2\"", "interface", "another one");
        one_problem("listen = \"eth1:0\"", "listen", "IP address");
    }

    #[test]
    fn what_nobody_sees_changes_nothing_or_is_refused() {
        let labels = settings(&format!("{SMALLEST}[node]\nlabels = {{ role = \"web \" }}")).labels;
        assert_eq!(labels["role"], "web");
        for path in ["/no/state ", "/no/\u{200b}state"] {
            one_problem(&format!("{SMALLEST}state_dir = \"{path}\""), "state_dir", "without spaces");
        }
    }

    #[test]
    fn one_missing_key_accuses_no_other() {
        one_problem(
            "[node]\nname = \"a\"\n[metrics]\nlisten = \"off\"\n[log]\nlevel = \"info\"",
            "listen",
            "missing",
        );
    }

    #[test]
    fn suggests_the_key_that_was_meant() {
        one_problem(&format!("{SMALLEST}stat_dir = \"/x\""), "stat_dir", "did you mean `state_dir`?");
        one_problem(
            &format!("{SMALLEST}[raft]\nmax_voter = 3"),
            "raft.max_voter",
            "did you mean `max_voters`?",
        );
    }

    #[test]
    fn refuses_values_that_cannot_work() {
        one_problem(&format!("{SMALLEST}[raft]\nmax_voters = 4"), "raft.max_voters", "1, 3, 5 or 7");
        one_problem(
            &format!("{SMALLEST}[raft]\nelection_ticks = 3\nheartbeat_ticks = 3"),
            "raft.election_ticks",
            "greater",
        );
        one_problem(&format!("{SMALLEST}[raft]\ntick = \"0s\""), "raft.tick", "out of range");
        one_problem(&format!("{SMALLEST}[log]\nlevel = \"relupd=loud\""), "log.level", "not a level");
        one_problem(&format!("{SMALLEST}[metrics]\nlisten = \"9464\""), "metrics.listen", "off");
        one_problem(&format!("{SMALLEST}[releases]\nroots = [\"/\"]"), "releases.roots", "below `/`");
        one_problem(&format!("{SMALLEST}[node]\nname = \"web 1\""), "node.name", "node's name");
        one_problem(&format!("{SMALLEST}state_dir = \"var\""), "state_dir", "absolute");
        one_problem(&format!("{SMALLEST}run_dir = \"/{}\"", "x".repeat(60)), "run_dir", "too long");
    }

    #[test]
    fn metrics_can_be_off() {
        assert_eq!(settings(&format!("{SMALLEST}[metrics]\nlisten = \"off\"")).metrics, None);
    }

    #[test]
    fn the_command_line_beats_the_file() {
        let overrides = Overrides { state_dir: Some("/tmp/state".into()), run_dir: Some("/tmp/run".into()) };
        let settings =
            parse(&format!("{SMALLEST}state_dir = \"/elsewhere\""), "web-1", &overrides).expect("good");
        assert_eq!(settings.state_dir, Path::new("/tmp/state"));
        assert_eq!(settings.api_socket, Path::new("/tmp/run/relupd.sock"));
    }

    #[test]
    fn a_release_root_must_lie_below_an_allowed_directory() {
        let settings = settings(SMALLEST);
        assert!(settings.allows_root(Path::new("/opt/shop")));
        for elsewhere in ["/opt", "/optional/shop", "/etc/relupd", "/"] {
            assert!(!settings.allows_root(Path::new(elsewhere)), "{elsewhere}");
        }
    }

    #[test]
    fn names_the_file_the_key_and_the_line() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("relupd.toml");
        std::fs::write(&path, "listen = \"127.0.0.1:7400\"\nintervace = \"eth0\"\n").expect("written");
        let error = load(&path, &Overrides::default()).expect_err("an unknown key").to_string();
        assert!(
            error.contains(
                "relupd.toml cannot be used:\n  line 2: intervace: unknown key; did you mean `interface`?"
            ),
            "{error}"
        );
    }

    #[test]
    fn refuses_an_interface_that_the_host_lacks() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("relupd.toml");
        std::fs::write(&path, "listen = \"127.0.0.1:7400\"\ninterface = \"no-such-if0\"\n").expect("written");
        let error = load(&path, &Overrides::default()).expect_err("a missing interface");
        assert!(matches!(error, ConfigError::NoSuchInterface { .. }), "{error}");
        let missing = load(&directory.path().join("none"), &Overrides::default()).expect_err("no file");
        assert!(matches!(missing, ConfigError::Read { .. }), "{missing}");
    }

    #[test]
    fn words_of_other_programs_are_levels() {
        for (text, filter) in [
            ("warning", "warn"),
            (" INFO ", "info"),
            ("", "info"),
            ("err", "error"),
            ("debug,", "debug"),
            ("info, relupd::agent=warning", "info,relupd::agent=warn"),
            ("info, relupd::agent = debug", "info,relupd::agent=debug"),
            ("info,quinn", "info,quinn"),
            ("relupd::agent", "relupd::agent"),
            ("off", "off"),
        ] {
            assert_eq!(directives(text), Directives { text: filter.to_owned(), unknown: None }, "{text:?}");
        }
    }

    #[test]
    fn a_slip_logs_as_usual_and_is_named() {
        let read = directives("wran,slog=debug");
        assert_eq!(read, Directives { text: "info,slog=debug".to_owned(), unknown: Some("wran".to_owned()) });
    }
}
