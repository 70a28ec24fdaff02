//! The ports that the hosts need, and the commands that open them. Setup never changes another program's rules itself.

use super::node::Node;
use crate::connection::shell_word;
use crate::hosts::facts::Firewall;
use relupd_core::failover::peer_ports;
use relupd_core::spec::AppSpec;
use relupd_core::state::app::cluster::FIRST_PORT;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

pub(crate) const WEB_PORTS: [u16; 2] = [80, 443];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Port {
    pub(crate) number: u16,
    pub(crate) protocol: &'static str,
}

impl Port {
    pub(crate) const fn tcp(number: u16) -> Self {
        Self { number, protocol: "tcp" }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.number, self.protocol)
    }
}

/// The ports of `to` that `from` connects to. `assigned` has the first port for distribution of each deployed app.
pub(crate) fn needed(
    from: &Node,
    to: &Node,
    apps: &[AppSpec],
    assigned: &BTreeMap<String, u16>,
) -> BTreeSet<Port> {
    let daemon = to.address.port();
    let mut ports = BTreeSet::from([Port::tcp(daemon), Port { number: daemon, protocol: "udp" }]);
    for spec in apps.iter().filter(|spec| to.runs(spec)) {
        let forwards = match from.runs(spec) {
            true => spec.may_fail_over(),
            false => spec.is_behind_proxy() && from.serves_every_app(apps),
        };
        if forwards {
            ports.extend(peer_ports(to.address).map(Port::tcp));
        }
        if from.runs(spec) && spec.may_use_tls() {
            let is_free = |port: &u16| assigned.values().all(|taken| taken.abs_diff(*port) > 1);
            let known = spec.distribution.port.or(assigned.get(spec.name.as_str()).copied());
            let first =
                known.or_else(|| (FIRST_PORT..u16::MAX).step_by(2).find(is_free)).unwrap_or(FIRST_PORT);
            ports.extend([first, first.saturating_add(1)].map(Port::tcp));
        }
    }
    ports
}

/// What does not get through to one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Blocked {
    pub(crate) peers: BTreeSet<IpAddr>,
    /// The ports that those peers cannot reach.
    pub(crate) ports: BTreeSet<Port>,
    /// The ports that this machine cannot reach as a visitor.
    pub(crate) web: BTreeSet<Port>,
}

impl Blocked {
    /// A command for this machine, or a comment if the host has no firewall that setup knows.
    pub(crate) fn remedy(&self, node: &Node, is_root: bool) -> String {
        let host = shell_word(node.host.to_string());
        let Some(firewall) = node.facts.firewall else {
            let between = format!("{} from {}", joined(&self.ports, ", "), joined(&self.peers, ", "));
            let web = format!("{} from anywhere", joined(&self.web, ", "));
            let rules = [(!self.ports.is_empty()).then_some(between), (!self.web.is_empty()).then_some(web)];
            return format!(
                "# in the firewall of {host}, allow {}",
                joined(rules.iter().flatten(), ", and ")
            );
        };
        let commands = match firewall {
            Firewall::Ufw => self.ufw(),
            Firewall::Firewalld => self.firewalld(),
        };
        let (ssh, sudo) = if is_root { ("ssh", "") } else { ("ssh -t", "sudo ") };
        format!(
            "{ssh} {host} '{}'",
            joined(commands.iter().map(|command| format!("{sudo}{command}")), " && ")
        )
    }

    fn ufw(&self) -> Vec<String> {
        /// The limit of iptables.
        const PORTS_PER_RULE: usize = 15;
        let mut commands = Vec::from_iter(self.web.iter().map(|port| format!("ufw allow {port}")));
        for peer in &self.peers {
            for protocol in ["tcp", "udp"] {
                let numbers =
                    self.ports.iter().filter(|port| port.protocol == protocol).map(|port| port.number);
                for numbers in Vec::from_iter(numbers).chunks(PORTS_PER_RULE) {
                    commands.push(format!(
                        "ufw allow from {peer} to any port {} proto {protocol}",
                        joined(numbers, ",")
                    ));
                }
            }
        }
        commands
    }

    fn firewalld(&self) -> Vec<String> {
        let mut options = Vec::from_iter(self.web.iter().map(|port| format!("--add-port={port}")));
        for peer in &self.peers {
            let family = if peer.is_ipv4() { "ipv4" } else { "ipv6" };
            for Port { number, protocol } in &self.ports {
                let rule = format!(
                    "rule family={family} source address={peer} port port={number} protocol={protocol} accept"
                );
                options.push(format!("--add-rich-rule={rule:?}"));
            }
        }
        vec![format!("firewall-cmd --permanent {}", options.join(" ")), "firewall-cmd --reload".to_owned()]
    }
}

fn joined(items: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::facts::Facts;

    fn node(firewall: Option<Firewall>) -> Node {
        let facts = Facts { firewall, ..Facts::default() };
        Node::new(
            "web".parse().unwrap(),
            "web".into(),
            "10.0.0.7:7400".parse().unwrap(),
            BTreeMap::new(),
            facts,
        )
    }

    #[test]
    fn each_app_adds_its_ports_on_the_hosts_that_run_it() {
        let apps = [
            "name = 'new'\nproxy = { ports = [4000], failover = true }",
            "name = 'blog'",
            "name = 'jobs'\nnodes.labels.role = 'worker'",
        ];
        let apps =
            apps.map(|text| relupd_core::spec::parse(&format!("{text}\ndistribution.mode = 'tls'")).unwrap());
        let assigned = [("jobs".to_owned(), 7410), ("blog".to_owned(), 9000)].into();
        assert_eq!(
            joined(needed(&node(None), &node(None), &apps, &assigned), " "),
            "7400/tcp 7400/udp 7401/tcp 7402/tcp 7412/tcp 7413/tcp 9000/tcp 9001/tcp"
        );
    }

    #[test]
    fn the_remedy_suits_the_hosts_firewall_and_login() {
        let blocked = Blocked {
            peers: ["fd00::8".parse().unwrap()].into(),
            ports: [Port::tcp(7410)].into(),
            web: [Port::tcp(80)].into(),
        };
        assert_eq!(
            blocked.remedy(&node(Some(Firewall::Ufw)), false),
            "ssh -t web 'sudo ufw allow 80/tcp && sudo ufw allow from fd00::8 to any port 7410 proto tcp'"
        );
        assert_eq!(
            blocked.remedy(&node(Some(Firewall::Firewalld)), true),
            "ssh web 'firewall-cmd --permanent --add-port=80/tcp --add-rich-rule=\"rule family=ipv6 source \
             address=fd00::8 port port=7410 protocol=tcp accept\" && firewall-cmd --reload'"
        );
        assert!(
            blocked
                .remedy(&node(None), true)
                .ends_with("allow 7410/tcp from fd00::8, and 80/tcp from anywhere")
        );
    }
}
