//! One host in the plan, and the steps that it needs.

use crate::hosts::facts::Facts;
use crate::hosts::ports::ClosedPorts;
use crate::ssh::Host;
use relupd_core::Message;
use relupd_core::spec::AppSpec;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Leaves room for a number within the 63 characters of a node's name.
const MAX_NAME: usize = 56;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Node {
    pub(crate) host: Host,
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) installs: bool,
    pub(crate) joins: bool,
    /// The address on loopback that its daemon leaves.
    pub(crate) moves_from: Option<SocketAddr>,
    /// The address on loopback that is to lead to its daemon.
    pub(crate) forwards: Option<SocketAddr>,
    pub(crate) public_addresses: Vec<IpAddr>,
    /// The new file of keys for the tunnel account, if the account has to change.
    #[serde(skip)]
    pub(crate) tunnel_keys: Option<String>,
    /// The arguments of `relupctl app setup`.
    pub(crate) app_setup: Option<Vec<String>>,
    /// The same for the cluster's other apps, by name.
    pub(crate) other_app_setups: BTreeMap<String, Vec<String>>,
    pub(crate) starts_proxy: bool,
    /// Why it does not get the proxy that an app needs. Its other steps still run.
    pub(crate) proxy_conflict: Option<Message>,
    /// The apps whose closed ports change, with all the ports that are closed afterwards.
    pub(crate) closed_ports: ClosedPorts,
    /// The system packages that it lacks.
    pub(crate) packages: BTreeSet<String>,
    pub(crate) prepares_builds: bool,
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(skip)]
    pub(crate) configuration: String,
    #[serde(skip)]
    pub(crate) facts: Facts,
}

impl Node {
    /// A node with the steps that make it a member, and no others.
    pub(crate) fn new(
        host: Host,
        name: String,
        address: SocketAddr,
        labels: BTreeMap<String, String>,
        facts: Facts,
    ) -> Self {
        Self {
            configuration: configuration(&name, address, &labels),
            installs: facts.package.is_none(),
            joins: facts.cluster().is_none(),
            moves_from: facts.fixed().map(|fixed| fixed.listen).filter(|earlier| *earlier != address),
            public_addresses: Vec::new(),
            tunnel_keys: None,
            forwards: None,
            app_setup: None,
            other_app_setups: BTreeMap::new(),
            starts_proxy: false,
            proxy_conflict: None,
            closed_ports: ClosedPorts::new(),
            packages: BTreeSet::new(),
            prepares_builds: false,
            labels,
            host,
            name,
            address,
            facts,
        }
    }

    pub(crate) fn has_steps(&self) -> bool {
        self.installs
            || self.joins
            || self.moves_from.is_some()
            || self.tunnel_keys.is_some()
            || self.forwards.is_some()
            || self.starts_proxy
            || !self.closed_ports.is_empty()
            || self.prepares_builds
            || !self.packages.is_empty()
            || self.app_setup.is_some()
            || !self.other_app_setups.is_empty()
    }

    pub(crate) fn runs(&self, spec: &AppSpec) -> bool {
        selects(spec, &self.labels)
    }

    /// A run that was interrupted may have joined the node without preparing any app on it.
    pub(crate) fn is_new(&self) -> bool {
        let gets_an_app = self.app_setup.is_some() || !self.other_app_setups.is_empty();
        self.joins || (gets_an_app && self.facts.prepared_apps.is_empty())
    }

    pub(crate) fn require_packages(&mut self, packages: impl IntoIterator<Item = String>) {
        self.packages.extend(packages.into_iter().filter(|package| !self.facts.packages.contains(package)));
    }
}

pub(crate) fn selects(spec: &AppSpec, labels: &BTreeMap<String, String>) -> bool {
    spec.placement.iter().all(|(key, value)| labels.get(key) == Some(value))
}

pub(crate) fn node_name(hostname: &str) -> String {
    let short = hostname.split('.').next().unwrap_or_default().trim_start_matches(['-', '_']);
    let name: String =
        short.chars().filter(|c| c.is_ascii_alphanumeric() || "-_".contains(*c)).take(MAX_NAME).collect();
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) { name } else { "node".to_owned() }
}

/// `wanted`, or else the first free one of `wanted-2`, `wanted-3` and so on.
pub(crate) fn free_name(wanted: &str, taken: &mut BTreeSet<String>) -> String {
    let mut names =
        std::iter::once(wanted.to_owned()).chain((2_u32..).map(|number| format!("{wanted}-{number}")));
    names.find(|name| taken.insert(name.clone())).unwrap_or_default()
}

pub(crate) fn configuration(name: &str, address: SocketAddr, labels: &BTreeMap<String, String>) -> String {
    let labels = toml::Value::try_from(labels).ok().filter(|_| !labels.is_empty());
    let labels = labels.map(|labels| format!("labels = {labels}\n")).unwrap_or_default();
    format!(
        "# Written once by `relupctl setup`. All settings: /usr/share/doc/relupd/examples/relupd.toml\n\
         listen = \"{address}\"\n\n[node]\nname = \"{name}\"\n{labels}"
    )
}
