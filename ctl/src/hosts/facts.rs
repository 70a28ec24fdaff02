//! What inspecting a host finds, and whether relupd can run there.

use super::ports::PortFacts;
use super::proxy::{self, Holder};
use crate::connection::stored_spec;
use crate::error::Context as _;
use crate::error::suggestions::elsewhere;
use crate::output::human;
use crate::project::versions::Versions;
use ipnet::IpNet;
use jiff::Timestamp;
use relupd_core::spec::{AppSpec, HostSetup};
use relupd_core::{Message, bail, ensure, message};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub(crate) const SCRIPT: &str = concat!(
    "listeners() {\n",
    include_str!("scripts/listeners.sh"),
    "}\ntoolchain() (\nexport HOME=/nonexistent\n",
    include_str!("../build/remote/probe.sh"),
    ")\n",
    include_str!("scripts/inspect.sh")
);

/// The oldest supported version of systemd, as the package requires.
const OLDEST_SYSTEMD: u32 = 252;

/// How far a host's clock may be from this machine's. Certificates are backdated by an hour, so no two may differ by more.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(30 * 60);

#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) hostname: String,
    pub(crate) system: String,
    /// Debian's name for it.
    pub(crate) architecture: String,
    pub(crate) clock_offset: Duration,
    pub(crate) addresses: Vec<Address>,
    /// The version of the installed package.
    pub(crate) package: Option<String>,
    /// From a relupd.toml that already exists.
    pub(crate) configured: Option<Configured>,
    /// The text of that file.
    pub(crate) configuration: String,
    /// Set by the plan if the daemon is to move to another address.
    pub(crate) leaves_address: bool,
    /// It has the state of a node that was removed from its cluster.
    pub(crate) was_removed: bool,
    /// It has the state of a node, but its daemon cannot start without the address that the host has lost.
    pub(crate) waits_for_address: bool,
    /// `None` unless the daemon runs.
    pub(crate) status: Option<Status>,
    /// The cluster's operators; `None` if the host cannot list them.
    pub(crate) operators: Option<Vec<Operator>>,
    /// The cluster's apps; `None` if the host cannot list them. A spec that this relupctl cannot read does not fail the
    /// inspection, because backups and invitations need no specs.
    pub(crate) apps: Option<Result<Vec<AppSpec>, Message>>,
    /// The names of the apps that `relupctl app setup` has run for.
    pub(crate) prepared_apps: Vec<String>,
    pub(crate) app: AppFacts,
    /// Whether relupd-proxy.service is enabled and active.
    pub(crate) proxy_runs: bool,
    /// Whether the proxy is to serve every app of the cluster.
    pub(crate) is_proxy_enrolled: bool,
    pub(crate) port_holders: Vec<Holder>,
    pub(crate) ports: PortFacts,
    /// The installed packages, and the names that they provide.
    pub(crate) packages: BTreeSet<String>,
    pub(crate) build: BuildFacts,
    /// The first port for Erlang distribution of each of the cluster's apps that has one.
    pub(crate) distribution_ports: BTreeMap<String, u16>,
    pub(crate) firewall: Option<Firewall>,
    pub(crate) tunnel: TunnelFacts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Firewall {
    Ufw,
    Firewalld,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TunnelFacts {
    pub(crate) keys: String,
    /// Where the account may forward to.
    pub(crate) addresses: BTreeSet<String>,
    /// The daemon's earlier address on loopback, which still leads to it.
    pub(crate) former_address: Option<SocketAddr>,
    pub(crate) forwarded_to: Option<SocketAddr>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BuildFacts {
    /// As in the tags of images, such as `debian-bookworm`.
    pub(crate) distribution: String,
    /// What is installed, if the host is a builder.
    pub(crate) toolchain: Versions,
    pub(crate) glibc: String,
    pub(crate) memory_kb: u64,
    pub(crate) is_builder: bool,
    /// Whether this login can start a build, if the host is a builder.
    pub(crate) is_allowed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) interface: String,
    pub(crate) net: IpNet,
    /// Whether ssh arrived on this interface.
    pub(crate) is_outward: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Configured {
    pub(crate) name: String,
    pub(crate) listen: SocketAddr,
    pub(crate) labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct AppFacts {
    pub(crate) is_prepared: bool,
    pub(crate) setup: Option<HostSetup>,
    pub(crate) has_low_ports: bool,
    /// The ID of an existing user with the app's name.
    pub(crate) namesake: Option<u32>,
}

/// The part of `relupctl cluster status --output json` that matters here.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Status {
    /// Empty outside a cluster.
    pub(crate) cluster_id: String,
    pub(crate) this_node: String,
    pub(crate) leader: String,
    pub(crate) as_of_index: u64,
    pub(crate) nodes: Vec<Node>,
    #[serde(default)]
    pub(crate) removed: bool,
}

impl Status {
    pub(crate) fn has_node(&self, id: &str) -> bool {
        self.nodes.iter().any(|node| node.id == id)
    }
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Node {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    #[serde(default)]
    pub(crate) labels: BTreeMap<String, String>,
    raft_role: String,
    #[serde(default)]
    pub(crate) ssh: String,
    #[serde(default)]
    liveness: String,
}

impl Node {
    pub(crate) fn is_alive(&self) -> bool {
        self.liveness == "alive"
    }
}

impl Facts {
    /// Parses a host's inspection. Fails if relupd cannot run there. `arrival` is the address that ssh connected to.
    pub(crate) fn parse(output: &str, arrival: Option<IpAddr>, now: Timestamp) -> anyhow::Result<Self> {
        let parts: Vec<&str> = output.split('\0').collect();
        let all: BTreeMap<&str, &str> =
            parts.as_chunks().0.iter().map(|[name, value]| (*name, value.trim())).collect();
        let optional = |name: &str| all.get(name).copied().filter(|value| !value.is_empty());
        let fact = |name: &str| optional(name).unwrap_or_default();
        let system = optional("system").unwrap_or("an unknown system");
        check_system(system, fact("architecture"), optional("systemd"))?;
        let addresses = addresses(fact("interfaces"), arrival)?;
        let hostname = fact("hostname");
        let configured =
            optional("configuration").map(|text| configured(text, hostname, &addresses)).transpose();
        let configured = configured.context(message!(
            "cannot use /etc/relupd/relupd.toml"; hint: "correct it, or delete it"
        ))?;
        let status = optional("status").map(serde_json::from_str::<Status>).transpose();
        let status = status.context("unexpected status")?;
        let is_silent = status.is_none() && optional("identity").is_some();
        ensure!(
            !is_silent || lost_address(configured.as_ref(), &addresses).is_some(),
            "it has the state of a cluster, but relupd does not report its status";
            hint: "{}", elsewhere("run `systemctl start relupd` and `relupctl status` there")
        );
        let operators = optional("operators").map(serde_json::from_str).transpose();
        let operators = operators.context("unexpected list of operators")?;
        let listed = optional("apps").map(serde_json::from_str::<Vec<App>>).transpose();
        let listed = listed.context("unexpected list of apps")?;
        let ports = listed.iter().flatten().filter(|app| app.distribution_port != 0);
        Ok(Self {
            hostname: hostname.to_owned(),
            system: system.to_owned(),
            architecture: fact("architecture").to_owned(),
            clock_offset: clock_offset(fact("clock"), now)?,
            addresses,
            package: fact("package").strip_prefix("installed ").map(str::to_owned),
            configured,
            was_removed: status.as_ref().is_some_and(|status| status.removed),
            waits_for_address: is_silent,
            status,
            configuration: fact("configuration").to_owned(),
            leaves_address: false,
            operators,
            apps: listed.as_deref().map(specs),
            distribution_ports: ports.map(|app| (app.name.clone(), app.distribution_port)).collect(),
            firewall: match fact("firewall") {
                "ufw" => Some(Firewall::Ufw),
                "firewalld" => Some(Firewall::Firewalld),
                _ => None,
            },
            tunnel: TunnelFacts {
                keys: fact("tunnel-keys").to_owned(),
                addresses: fact("tunnel-addresses").split_whitespace().map(str::to_owned).collect(),
                former_address: fact("former-address").parse().ok(),
                forwarded_to: fact("forwarded-to").parse().ok(),
            },
            prepared_apps: fact("tmpfiles")
                .lines()
                .filter_map(|file| file.strip_circumfix("relupd-app-", ".conf"))
                .map(str::to_owned)
                .collect(),
            app: AppFacts {
                namesake: fact("app-namesake").parse().ok(),
                is_prepared: optional("app-prepared").is_some(),
                // A damaged record counts as missing. `is_prepared` still tells that there was a setup.
                setup: toml::from_str(fact("app-setup")).ok(),
                has_low_ports: optional("app-low-ports").is_some(),
            },
            proxy_runs: optional("proxy-runs").is_some(),
            is_proxy_enrolled: optional("proxy-enrolled").is_some(),
            port_holders: proxy::holders(fact("listeners"), fact("configuration")),
            ports: PortFacts::parse(fact("closed-ports"), fact("ports-table"), fact("listeners")),
            packages: packages(fact("packages")),
            build: BuildFacts {
                distribution: fact("distribution").to_owned(),
                toolchain: Versions::of_probe(fact("toolchain")),
                glibc: fact("glibc").trim_start_matches("glibc ").to_owned(),
                memory_kb: fact("memory").parse().unwrap_or_default(),
                is_builder: optional("build-user").is_some(),
                is_allowed: optional("may-build").is_some(),
            },
        })
    }

    /// The status of the cluster that the host belongs to.
    pub(crate) fn cluster(&self) -> Option<&Status> {
        self.status.as_ref().filter(|status| !status.cluster_id.is_empty())
    }

    pub(crate) fn node(&self) -> Option<&Node> {
        self.cluster().and_then(|status| status.nodes.iter().find(|node| node.id == status.this_node))
    }

    /// Whether it can admit hosts and sign an identity.
    pub(crate) fn is_working_voter(&self) -> bool {
        self.node().is_some_and(|node| node.raft_role == "voter")
            && self.cluster().is_some_and(|status| !status.leader.is_empty())
    }

    /// The address that the daemon has, and keeps.
    pub(crate) fn fixed_address(&self) -> Option<SocketAddr> {
        if self.leaves_address { None } else { self.fixed().map(|fixed| fixed.listen) }
    }

    /// The address in its relupd.toml, if the host no longer has it.
    pub(crate) fn lost_address(&self) -> Option<SocketAddr> {
        lost_address(self.configured.as_ref(), &self.addresses)
    }

    /// The name, address and labels that the host already has.
    pub(crate) fn fixed(&self) -> Option<Configured> {
        let Some(Node { name, address, labels, .. }) = self.node().cloned() else {
            return self.configured.clone();
        };
        Some(Configured { name, listen: address, labels })
    }
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Operator {
    pub(crate) name: String,
    pub(crate) added_at: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct App {
    name: String,
    spec: String,
    being_removed: bool,
    distribution_port: u16,
}

fn lost_address(configured: Option<&Configured>, addresses: &[Address]) -> Option<SocketAddr> {
    let listen = configured?.listen;
    let is_here = listen.ip().is_loopback() || addresses.iter().any(|own| own.net.addr() == listen.ip());
    (!is_here).then_some(listen)
}

/// Parses the specs of the apps that are not being removed. The error names every app whose spec cannot be read.
fn specs(apps: &[App]) -> Result<Vec<AppSpec>, Message> {
    let mut specs = Vec::new();
    let mut errors = Vec::new();
    for app in apps.iter().filter(|app| !app.being_removed) {
        match stored_spec::parse(&app.name, &app.spec) {
            Ok(spec) => specs.push(spec),
            Err(error) => errors.push(error),
        }
    }
    if !errors.is_empty() {
        return Err(Message::join(errors, "; "));
    }
    Ok(specs)
}

fn packages(list: &str) -> BTreeSet<String> {
    let installed = list.lines().filter_map(|line| line.strip_prefix("installed "));
    // A provided name may be followed by a version.
    let names = installed.flat_map(|line| line.split(',')).filter_map(|name| name.split_whitespace().next());
    names.map(str::to_owned).collect()
}

fn check_system(system: &str, architecture: &str, systemd: Option<&str>) -> anyhow::Result<()> {
    let hint = "use Debian 12, Ubuntu 24.04, or a newer version of either";
    ensure!(!architecture.is_empty(), "it runs {system}, which has no Debian packages"; hint: "{hint}");
    ensure!(
        ["amd64", "arm64"].contains(&architecture),
        "its architecture is {architecture}";
        hint: "use amd64 or arm64"
    );
    let Some(systemd) = systemd else {
        bail!("it runs {system} without systemd"; hint: "boot it with systemd")
    };
    let version: u32 =
        systemd.split_whitespace().nth(1).and_then(|word| word.parse().ok()).unwrap_or_default();
    ensure!(
        version >= OLDEST_SYSTEMD,
        "it runs {system} with systemd {version}, but relupd needs {OLDEST_SYSTEMD}";
        hint: "{hint}"
    );
    Ok(())
}

fn clock_offset(clock: &str, now: Timestamp) -> anyhow::Result<Duration> {
    let seconds: i64 = clock.parse().context("the inspection was cut off")?;
    let offset = Duration::from_secs(seconds.abs_diff(now.as_second()));
    ensure!(
        offset <= MAX_CLOCK_OFFSET,
        "its clock is {} {} this machine's, so certificates would be refused",
        human::span(offset), if seconds > now.as_second() { "ahead of" } else { "behind" };
        hint: "run `timedatectl set-ntp true` on the machine that is wrong"
    );
    Ok(offset)
}

fn addresses(json: &str, arrival: Option<IpAddr>) -> anyhow::Result<Vec<Address>> {
    // `ip` prints an empty object for whatever its filter leaves out.
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Interface {
        ifname: String,
        addr_info: Vec<Info>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Info {
        local: Option<IpAddr>,
        prefixlen: u8,
        temporary: bool,
    }
    let interfaces: Vec<Interface> = serde_json::from_str(json).ok().context(message!(
        "cannot list its addresses"; hint: "install iproute2"
    ))?;
    let mut all = Vec::new();
    for Interface { ifname, addr_info } in interfaces {
        let is_outward = arrival.is_some() && addr_info.iter().any(|info| info.local == arrival);
        let lasting = addr_info.iter().filter(|info| !info.temporary);
        let nets = lasting.filter_map(|info| IpNet::new(info.local?, info.prefixlen).ok());
        all.extend(nets.map(|net| Address { interface: ifname.clone(), net, is_outward }));
    }
    Ok(all)
}

/// Returns the daemon's state directory. The callers have parsed `configuration` before, and reported its errors.
pub(crate) fn state_directory(configuration: &str) -> String {
    let table = configuration.parse::<toml::Table>().unwrap_or_default();
    table.get("state_dir").and_then(toml::Value::as_str).unwrap_or("/var/lib/relupd").to_owned()
}

pub(crate) fn configured(text: &str, hostname: &str, addresses: &[Address]) -> anyhow::Result<Configured> {
    let table: toml::Table =
        text.parse().map_err(|error: toml::de::Error| anyhow::anyhow!("{}", error.message()))?;
    let listen = table.get("listen").and_then(toml::Value::as_str).context("it has no `listen`")?;
    let of_interface = || {
        let (interface, port) = listen.rsplit_once(':')?;
        let address = addresses.iter().find(|address| address.interface == interface)?;
        Some(SocketAddr::new(address.net.addr(), port.parse().ok()?))
    };
    let address = listen.parse().ok().or_else(of_interface);
    let name = table.get("node").and_then(|node| node.get("name")?.as_str()).unwrap_or(hostname);
    let listen = address.with_context(|| format!("`listen` names no address of this host: {listen:?}"))?;
    let labels = table.get("node").and_then(|node| node.get("labels")?.as_table()).into_iter().flatten();
    let labels = labels.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())));
    Ok(Configured { name: name.to_owned(), listen, labels: labels.collect() })
}

#[cfg(test)]
impl Facts {
    /// `text` has words such as `eth0=10.0.0.7/24`, and `listen=10.0.0.7:7400`. ssh arrives on eth0.
    pub(crate) fn sample(text: &str) -> Self {
        let mut facts = Self { hostname: "web".into(), architecture: "amd64".into(), ..Self::default() };
        for (name, value) in text.split(' ').filter_map(|word| word.split_once('=')) {
            if name == "listen" {
                facts.configured = Some(Configured {
                    name: "web".into(),
                    listen: value.parse().unwrap(),
                    labels: BTreeMap::new(),
                });
            } else {
                let (interface, net) = (name.to_owned(), value.parse().unwrap());
                facts.addresses.push(Address { is_outward: interface == "eth0", interface, net });
            }
        }
        facts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inspect(changes: &[(&str, &str)]) -> anyhow::Result<Facts> {
        let interfaces = r#"[{}, {"ifname":"eth0","addr_info":[{"local":"203.0.113.7","prefixlen":24},{}]},
            {"ifname":"eth1","addr_info":[{"local":"10.0.0.7","prefixlen":24}]}]"#;
        let usual = [
            ("system", "Debian 12"),
            ("architecture", "amd64"),
            ("systemd", "systemd 252 (252.39-1)\n+PAM"),
            ("interfaces", interfaces),
            ("clock", "10000"),
        ];
        let output: String =
            usual.iter().chain(changes).map(|(name, value)| format!("{name}\0{value}\n\0")).collect();
        Facts::parse(&output, "203.0.113.7".parse().ok(), Timestamp::from_second(10_005).unwrap())
    }

    #[test]
    fn an_existing_configuration_fixes_the_address() {
        let facts =
            inspect(&[("configuration", "listen = 'eth1:7500'"), ("package", "half-configured 1")]).unwrap();
        assert_eq!(facts.fixed().unwrap().listen.to_string(), "10.0.0.7:7500");
        assert_eq!(Vec::from_iter(facts.addresses.iter().map(|address| address.is_outward)), [true, false]);
        assert_eq!(facts.package, None);
    }

    #[test]
    fn apps_labels_and_accounts_are_read() {
        let apps = r#"[{"spec":"name = 'blog'"}, {"spec":"name = 'old'","being_removed":true}]"#;
        let facts = inspect(&[
            ("apps", apps),
            ("tmpfiles", "other.conf\nrelupd-app-blog.conf"),
            ("app-namesake", "1001"),
            ("configuration", "listen = 'eth1:7500'\nnode.labels.role = 'web'"),
        ])
        .unwrap();
        assert_eq!(facts.fixed().unwrap().labels["role"], "web");
        assert_eq!(facts.apps.unwrap().unwrap(), [relupd_core::spec::read("name = 'blog'").unwrap()]);
        assert_eq!(facts.prepared_apps, ["blog"]);
        assert_eq!(facts.app.namesake, Some(1001));
    }

    #[test]
    fn a_host_with_newer_specs_can_be_inspected_and_each_of_those_apps_is_named() {
        let apps = r#"[
            {"name":"blog","spec":"name = 'blog'\nnewer = 1"},
            {"name":"old","spec":"name = 'old'\nnewer = 1","being_removed":true},
            {"name":"shop","spec":"name = 'shop'\nnewer = 1"}
        ]"#;
        let error = inspect(&[("apps", apps)]).unwrap().apps.unwrap().unwrap_err().text;
        assert!(error.contains("app blog") && error.contains("app shop"), "{error}");
        assert!(!error.contains("app old"), "{error}");
    }

    #[test]
    fn a_removed_host_and_one_that_has_lost_its_address_are_recognized() {
        let status = |more: &str| {
            format!(r#"{{"cluster_id":"","this_node":"1","leader":"","as_of_index":0,"nodes":[],{more}}}"#)
        };
        for (more, was_removed) in [(r#""removed":true"#, true), (r#""removed":false"#, false)] {
            assert_eq!(inspect(&[("status", &status(more))]).unwrap().was_removed, was_removed, "{more}");
        }
        let stopped = |listen| inspect(&[("identity", "identity.json"), ("configuration", listen)]);
        assert!(stopped("listen = '10.0.0.8:7400'").unwrap().waits_for_address);
        assert!(stopped("listen = '10.0.0.7:7400'").is_err());
    }

    #[test]
    fn a_host_that_cannot_run_relupd_is_refused_with_the_reason() {
        for (name, value, expected) in [
            ("architecture", "", "no Debian packages"),
            ("architecture", "armhf", "amd64 or arm64"),
            ("systemd", "", "without systemd"),
            ("systemd", "systemd 249 (249.11-0ubuntu3)", "systemd 249"),
            ("clock", "2000", "behind this machine's"),
            ("interfaces", "", "install iproute2"),
            ("configuration", "listen = 'eth9:7400'", "names no address"),
            ("identity", "/var/lib/relupd/identity.json", "state of a cluster"),
            ("apps", "[{", "unexpected list of apps"),
            ("operators", "[{", "unexpected list of operators"),
        ] {
            let error = crate::error::describe(&inspect(&[(name, value)]).unwrap_err()).line();
            assert!(error.contains(expected), "{error}");
        }
    }
}
