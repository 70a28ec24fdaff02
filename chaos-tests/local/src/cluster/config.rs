//! Configurations of daemons, the spec of the sample app, and free ports.

use anyhow::Context as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct NodeConfig {
    pub(super) name: String,
    pub(super) listen: SocketAddr,
    pub(super) state_dir: PathBuf,
    pub(super) run_dir: PathBuf,
    pub(super) roots: PathBuf,
    pub(super) proxy_port: Option<u16>,
}

impl NodeConfig {
    pub(super) fn socket(&self) -> PathBuf {
        self.run_dir.join("relupd.sock")
    }

    pub(super) fn text(&self) -> String {
        let proxy =
            self.proxy_port.map(|port| format!("[proxy]\nlisten = \"{}:{port}\"\n\n", self.listen.ip()));
        format!(
            "listen = \"{}\"\nstate_dir = {:?}\nrun_dir = {:?}\n\n\
             [node]\nname = {:?}\nlabels = {{ role = \"web\" }}\n\n\
             [releases]\nroots = [{:?}]\n\n\
             {}[metrics]\nlisten = \"off\"\n",
            self.listen,
            self.state_dir,
            self.run_dir,
            self.name,
            self.roots,
            proxy.unwrap_or_default(),
        )
    }
}

/// The section `[proxy]` of the sample app.
#[derive(Clone, Copy, Debug)]
pub struct ProxyConfig {
    /// Ports of the two slots.
    pub ports: [u16; 2],
    /// Whether restarts overlap. Otherwise the proxy holds requests.
    pub overlaps: bool,
    /// More lines of the section.
    pub lines: &'static str,
}

/// Settings in which the specs of tests differ.
#[derive(Clone, Debug)]
pub struct SpecConfig {
    pub bake: Duration,
    /// Between two health checks.
    pub interval: Duration,
    pub probe_timeout: Duration,
    /// `auto` or `manual`.
    pub promote: &'static str,
    /// `refuse` or `skip`.
    pub unreachable: &'static str,
    pub progress_deadline: Duration,
    /// More lines of `[upgrade]`.
    pub upgrade: &'static str,
    /// Extra behaviour of the sample app, see `shop_traits.erl`.
    pub traits: &'static str,
    /// More lines of `[environment]`.
    pub environment: &'static str,
    /// Port of the app, if it is another one than the cluster's.
    pub port: Option<u16>,
    /// Ports of the two slots: the app takes its socket from relupd, and its restarts overlap.
    pub slots: Option<[u16; 2]>,
    /// Takes the place of `port` and `slots`.
    pub proxy: Option<ProxyConfig>,
    pub start_grace: Duration,
    pub stop_grace: Duration,
    /// `revert` or `hold`.
    pub on_failure: &'static str,
}

impl Default for SpecConfig {
    fn default() -> Self {
        Self {
            bake: Duration::from_secs(2),
            interval: Duration::from_millis(300),
            probe_timeout: Duration::from_secs(2),
            promote: "auto",
            unreachable: "refuse",
            progress_deadline: Duration::from_secs(300),
            upgrade: "",
            traits: "",
            environment: "",
            port: None,
            slots: None,
            proxy: None,
            start_grace: Duration::from_secs(30),
            stop_grace: Duration::from_secs(5),
            on_failure: "revert",
        }
    }
}

impl SpecConfig {
    pub(super) fn text(&self, directory: &Path, port: u16) -> String {
        let port = self.port.unwrap_or(port);
        let (listen, overlaps) = match (self.proxy, self.slots) {
            (Some(ProxyConfig { ports, overlaps, lines }), _) => {
                (format!("[proxy]\nports = {ports:?}\n{lines}\n"), overlaps)
            }
            (None, Some(ports)) => (listen_by_socket(port, ports), true),
            (None, None) => (String::new(), false),
        };
        let port = if listen.is_empty() { port.to_string() } else { "{{app.port}}".to_owned() };
        let restart = if overlaps { "restart = \"overlap\"\n" } else { "" };
        format!(
            r#"name = "shop"
root = "{directory}/{{{{node.name}}}}/opt/shop"

[nodes]
labels = {{ role = "web" }}

[service]
kind = "child"
stop_grace = "{stop_grace}s"

[environment]
LANG = "C.UTF-8"
LISTEN_IP = "{{{{node.address}}}}"
PORT = "{port}"
SHOP_SICK_FILE = "{directory}/sick-{{{{node.name}}}}"
SHOP_SIDE_LOCK = "{directory}/side-{{{{node.name}}}}"
SHOP_TRAITS = "{traits}"
{environment}

{listen}[health]
interval = "{interval}ms"
healthy_after = 2
unhealthy_after = 3
start_grace = "{start_grace}s"

[[health.check]]
name = "ready"
http = "http://{{{{node.address}}}}:{port}/health"
status = 200
timeout = "{probe_timeout}ms"

[upgrade]
canary = 1
promote = "{promote}"
max_in_flight = 1
bake = "{bake}ms"
permanent = "at-end"
on_failure = "{on_failure}"
unreachable = "{unreachable}"
progress_deadline = "{progress}ms"
{restart}{upgrade}
"#,
            directory = directory.display(),
            start_grace = self.start_grace.as_secs(),
            stop_grace = self.stop_grace.as_secs(),
            on_failure = self.on_failure,
            environment = self.environment,
            interval = self.interval.as_millis(),
            bake = self.bake.as_millis(),
            probe_timeout = self.probe_timeout.as_millis(),
            promote = self.promote,
            unreachable = self.unreachable,
            progress = self.progress_deadline.as_millis(),
            upgrade = self.upgrade,
            traits = self.traits,
        )
    }
}

/// The section `[listen]`, for clients at this port of each node.
pub fn listen_by_socket(port: u16, slots: [u16; 2]) -> String {
    format!("[listen]\naddress = \"{{{{node.address}}}}:{port}\"\nby = \"socket\"\nports = {slots:?}\n")
}

/// Finds a port that is free on each address. The kernel does not assign it automatically, since daemons and apps bind
/// it some time later, and again after each restart.
pub fn free_port(addresses: &[Ipv4Addr]) -> anyhow::Result<u16> {
    relupd_sys::test_ports::free_port(addresses).with_context(|| format!("no free port on {addresses:?}"))
}
