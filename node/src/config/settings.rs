//! The daemon's settings, as read from relupd.toml.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing_subscriber::filter::LevelFilter;

/// The daemon's validated settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The node's human-readable name.
    pub node_name: String,
    /// Labels that determine which apps are placed on the node.
    pub labels: BTreeMap<String, String>,
    /// One address and port: QUIC between daemons over UDP, the API over TCP.
    pub listen: SocketAddr,
    /// The network interface that both sockets are bound to, in addition to the address.
    pub interface: Option<String>,
    /// Whether to listen on the interface's current address.
    pub follows_interface: bool,
    /// Holds data that must survive a reboot. Absolute.
    pub state_dir: PathBuf,
    /// Holds sockets and trial files, which must not survive a reboot. Absolute.
    pub run_dir: PathBuf,
    /// The directory next to the config that holds `APP.env`: the variables set for an app on this host.
    pub app_variables: PathBuf,
    /// The socket of the local API.
    pub api_socket: PathBuf,
    /// The address for Prometheus; `None` turns metrics off.
    pub metrics: Option<SocketAddr>,
    /// The proxy's only address; `None` means ports 80 and 443.
    pub proxy_listen: Option<SocketAddr>,
    pub log: LogSettings,
    pub raft: RaftSettings,
    /// The directories below which a spec may put a release root.
    pub release_roots: Vec<PathBuf>,
    pub upgrade: UpgradeSettings,
}

/// How packages are installed on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Installer {
    /// The systemd unit that ships with the package.
    Unit,
    /// A program, for hosts without systemd. It receives the directory that holds the order, and must outlive the
    /// daemon.
    Program(PathBuf),
}

/// How relupd itself is upgraded on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpgradeSettings {
    pub installer: Installer,
    /// The directory of package signing keys. Owned by root.
    pub keys: PathBuf,
    /// The installer's directory. Owned by root.
    pub directory: PathBuf,
}

impl Settings {
    /// Whether `root` may be a release root. Specs come from the cluster, but each host limits where its daemon may
    /// write.
    #[must_use]
    pub fn allows_root(&self, root: &Path) -> bool {
        self.release_roots.iter().any(|allowed| root.starts_with(allowed) && root != allowed)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    pub format: LogFormat,
    /// A level, or `tracing` directives such as `info,relupd::agent=debug`.
    pub level: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines on stderr.
    Human,
    /// JSON lines on stderr.
    Json,
    /// The journal, with fields.
    Journald,
}

/// Raft's timing and number of voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftSettings {
    /// Raft's unit of time.
    pub tick: Duration,
    /// The interval between the leader's heartbeats.
    pub heartbeat_ticks: u32,
    /// A follower starts an election after this long without a message from the leader.
    pub election_ticks: u32,
    /// The maximum number of voters: 1, 3, 5 or 7.
    pub max_voters: u32,
    /// A voter is replaced after the leader has been unable to reach it for this long.
    pub voter_replace_after: Duration,
}

/// Command-line values that override the config.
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
    /// The first word that is not a level. It is replaced with "info".
    pub unknown: Option<String>,
}

/// Parses `warning` or `info, relupd::agent=debug`, accepting the level names of other programs. `tracing` would treat
/// an unknown word as a module name, and log nothing from any other module.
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
        // Pass through module names, and directives that only `EnvFilter` can validate.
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
