//! Parses relupd.toml. `docs/examples/relupd.toml` shows the layout.

use super::settings::{
    Installer, LogFormat, LogSettings, Overrides, RaftSettings, Settings, UpgradeSettings, directives,
};
use relupd_core::spec::trimmed;
use relupd_core::toml_reader::{self, POSITIVE, Problem, Section};
use relupd_release::saved;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// Linux allows 108 bytes for the path of a Unix socket, including the terminating zero.
const MAX_SOCKET_PATH: usize = 107;

/// Leaves room for app sockets, `APP/link.sock`. An app name has up to 40 characters.
const MAX_RUN_DIR: usize = MAX_SOCKET_PATH - 56;

/// Parses and validates the config. `hostname` is the default node name.
pub fn parse(text: &str, hostname: &str, overrides: &Overrides) -> Result<Settings, Vec<Problem>> {
    toml_reader::read(text, |root| settings(root, hostname, overrides))
}

/// In bytes. Labels are sent in the join request, which is limited to 64 KiB.
const MAX_LABELS: usize = 48 << 10;

fn settings(root: &mut Section<'_, '_>, hostname: &str, overrides: &Overrides) -> Option<Settings> {
    let listen = listen(root);
    let named = root.string("interface");
    if named.as_deref().is_some_and(|name| !is_interface(name)) {
        root.reject("interface", "not a network interface name; use e.g. \"eth1\"");
    }
    let followed = listen.as_ref().and_then(|(_, interface)| interface.clone());
    if followed.is_some() && named.is_some() && followed != named {
        root.reject("interface", "differs from the interface in `listen`; remove it");
    }
    let state_dir = directory(root, "state_dir", "/var/lib/relupd", overrides.state_dir.as_deref());
    let run_dir = directory(root, "run_dir", "/run/relupd", overrides.run_dir.as_deref());
    if run_dir.as_os_str().len() > MAX_RUN_DIR {
        root.reject("run_dir", format_args!("too long for socket paths: at most {MAX_RUN_DIR} bytes"));
    }
    let mut node = root.section("node");
    let node_name = node_name(&mut node, hostname);
    let labels = trimmed(node.string_map("labels"));
    if labels.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_LABELS {
        node.reject("labels", format_args!("larger than the limit of {} KiB in total", MAX_LABELS >> 10));
    }
    node.finish();
    let settings = Settings {
        node_name,
        labels,
        follows_interface: followed.is_some(),
        interface: followed.or(named),
        api_socket: api_socket(root, &run_dir),
        state_dir,
        run_dir,
        app_variables: PathBuf::from("/etc/relupd/apps"),
        metrics: metrics(root),
        proxy_listen: proxy_listen(root),
        log: log(root),
        raft: raft(root),
        release_roots: release_roots(root),
        upgrade: upgrade(root),
        // Evaluated last, so that a missing address does not hide other errors.
        listen: listen?.0,
    };
    Some(settings)
}

/// Whether the kernel accepts this name.
fn is_interface(name: &str) -> bool {
    let is_numeric = name.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    (1..16).contains(&name.len())
        && !is_numeric
        && !name.contains(|c: char| c == '/' || c == ':' || c.is_whitespace())
}

/// The address, or an interface whose address is resolved later.
fn listen(root: &mut Section<'_, '_>) -> Option<(SocketAddr, Option<String>)> {
    let text = root.required("listen", "\"10.0.0.7:7400\"")?;
    let interface =
        text.rsplit_once(':').filter(|(name, _)| is_interface(name) && name.parse::<IpAddr>().is_err());
    if let Some((name, port)) = interface
        && let Some(port) = port.parse().ok().filter(|port| *port != 0)
    {
        return Some(((Ipv4Addr::UNSPECIFIED, port).into(), Some(name.to_owned())));
    }
    match text.parse::<SocketAddr>() {
        Err(_) => root.reject(
            "listen",
            format_args!("{text:?} is not an IP address with a port; use e.g. \"10.0.0.7:7400\", \"[fd00::7]:7400\" or \"eth1:7400\""),
        ),
        Ok(address) if address.ip().is_unspecified() => root.reject(
            "listen",
            format_args!("{text:?} would listen on every network; use the node's address on the cluster's network"),
        ),
        Ok(address) if address.ip().is_multicast() => {
            root.reject("listen", format_args!("{text:?} is a multicast address"));
        }
        Ok(address) if address.port() == 0 => {
            root.reject("listen", format_args!("{text:?}: the other nodes need a fixed port; use e.g. 7400"));
        }
        Ok(address) => return Some((address, None)),
    }
    // Continue in order to report other errors. This address is never used.
    Some(((Ipv4Addr::LOCALHOST, 0).into(), None))
}

/// The rule for node names, for messages.
pub const NODE_NAMES: &str = "use 1 to 63 characters (A-Z a-z 0-9 - _ .), starting with a letter or digit";

#[must_use]
pub fn is_node_name(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

fn node_name(node: &mut Section<'_, '_>, hostname: &str) -> String {
    let name = node.string("name").unwrap_or_else(|| hostname.to_owned());
    if !is_node_name(&name) {
        node.reject("name", format_args!("invalid node name {name:?}; {NODE_NAMES}"));
    }
    name
}

fn directory(
    root: &mut Section<'_, '_>,
    key: &'static str,
    default: &str,
    override_by: Option<&Path>,
) -> PathBuf {
    let written = root.string(key).map_or_else(|| PathBuf::from(default), PathBuf::from);
    let directory = override_by.map_or(written, Path::to_owned);
    if !is_plain(&directory) {
        root.reject(
            key,
            format_args!(
                "{directory:?} must be an absolute path without `..`, leading or trailing spaces, or invisible characters"
            ),
        );
    }
    directory
}

/// A trailing space in `state_dir` would select a different, empty directory, so it is accepted only if the path
/// exists.
fn is_plain(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_meant = text.trim() == text && saved::misleading(&text).is_none();
    path.is_absolute()
        && path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)))
        && (is_meant || path.exists())
}

fn api_socket(root: &mut Section<'_, '_>, run_dir: &Path) -> PathBuf {
    let mut api = root.section("api");
    let socket = api.string("socket").map_or_else(|| run_dir.join("relupd.sock"), PathBuf::from);
    if !is_plain(&socket) || socket.as_os_str().len() > MAX_SOCKET_PATH {
        api.reject(
            "socket",
            format_args!("{socket:?} is not an absolute path of at most {MAX_SOCKET_PATH} bytes"),
        );
    }
    api.finish();
    socket
}

fn proxy_listen(root: &mut Section<'_, '_>) -> Option<SocketAddr> {
    let mut section = root.section("proxy");
    let address = section.string("listen").and_then(|text| {
        let address = text.parse().ok().filter(|address: &SocketAddr| address.port() != 0);
        if address.is_none() {
            section.reject(
                "listen",
                format_args!("{text:?} is not an IP address with a port; use e.g. \"127.0.0.1:8080\""),
            );
        }
        address
    });
    section.finish();
    address
}

fn metrics(root: &mut Section<'_, '_>) -> Option<SocketAddr> {
    let mut section = root.section("metrics");
    let text = section.string("listen").unwrap_or_else(|| "127.0.0.1:9464".to_owned());
    let address = text.parse().ok();
    if address.is_none() && text != "off" {
        section.reject(
            "listen",
            format_args!(
                "{text:?} is not an IP address with a port; use e.g. \"127.0.0.1:9464\", or \"off\""
            ),
        );
    }
    section.finish();
    address
}

fn log(root: &mut Section<'_, '_>) -> LogSettings {
    let mut section = root.section("log");
    let formats = [("human", LogFormat::Human), ("json", LogFormat::Json), ("journald", LogFormat::Journald)];
    let format = section.choice("format", &formats, LogFormat::Human);
    let level = section.string("level").unwrap_or_else(|| "info".to_owned());
    if let Err(error) = tracing_subscriber::EnvFilter::try_new(directives(&level).text) {
        section.reject(
            "level",
            format_args!("{level:?} is not a log level ({error}); use \"error\", \"warn\", \"info\", \"debug\" or e.g. \"info,relupd::agent=debug\""),
        );
    }
    section.finish();
    LogSettings { format, level }
}

fn raft(root: &mut Section<'_, '_>) -> RaftSettings {
    let mut section = root.section("raft");
    let ticks = Duration::from_millis(5)..=Duration::from_secs(10);
    let settings = RaftSettings {
        tick: section.duration("tick", ticks, Duration::from_millis(100)),
        heartbeat_ticks: section.integer("heartbeat_ticks", 1..=1000, 2),
        election_ticks: section.integer("election_ticks", 3..=10_000, 6),
        max_voters: section.integer("max_voters", 1..=7, 5),
        voter_replace_after: section.duration("voter_replace_after", POSITIVE, Duration::from_secs(600)),
    };
    if settings.max_voters.is_multiple_of(2) {
        section.reject("max_voters", "an even number of voters adds no fault tolerance; use 1, 3, 5 or 7");
    }
    if settings.election_ticks <= settings.heartbeat_ticks {
        section.reject(
            "election_ticks",
            "must be greater than `heartbeat_ticks`; typically at least three times as large",
        );
    }
    section.finish();
    settings
}

fn release_roots(root: &mut Section<'_, '_>) -> Vec<PathBuf> {
    let mut section = root.section("releases");
    let roots = section.strings("roots").unwrap_or_else(|| vec!["/opt".to_owned()]);
    let roots: Vec<PathBuf> = roots.into_iter().map(PathBuf::from).collect();
    for path in roots.iter().filter(|path| !is_plain(path) || path.as_os_str() == "/") {
        section.reject(
            "roots",
            format_args!("{path:?} is not an absolute path below `/` without `..`; use e.g. [\"/opt\"]"),
        );
    }
    section.finish();
    roots
}

fn upgrade(root: &mut Section<'_, '_>) -> UpgradeSettings {
    let mut section = root.section("upgrade");
    let mut path = |key: &'static str| {
        let path = PathBuf::from(section.string(key)?);
        if !is_plain(&path) {
            section.reject(key, format_args!("{path:?} is not an absolute path without `..`"));
        }
        Some(path)
    };
    let settings = UpgradeSettings {
        installer: path("installer").map_or(Installer::Unit, Installer::Program),
        keys: path("keys").unwrap_or_else(|| "/etc/relupd/upgrade-keys".into()),
        directory: path("directory").unwrap_or_else(|| "/var/lib/relupd-upgrade".into()),
    };
    section.finish();
    settings
}
