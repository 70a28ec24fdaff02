//! One host in the plan, and the steps that it needs.

use super::step::{self, Step};
use crate::hosts::facts::Facts;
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
    pub(crate) public_addresses: Vec<IpAddr>,
    /// Its name did not resolve, so it may have more public addresses.
    #[serde(skip)]
    pub(crate) is_unresolved: bool,
    /// What the host needs. The set keeps the steps in the order in which they run.
    #[serde(flatten, serialize_with = "step::serialize")]
    pub(crate) steps: BTreeSet<Step>,
    /// Why it does not get the proxy that an app needs. Its other steps still run.
    pub(crate) proxy_conflict: Option<Message>,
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
        let mut steps = BTreeSet::new();
        if facts.package.is_none() {
            steps.insert(Step::Install);
        }
        if facts.was_removed {
            steps.insert(Step::SetStateAside);
        }
        if let Some(fixed) = facts.fixed()
            && fixed.listen != address
        {
            steps.insert(Step::Move { from: fixed.listen });
        }
        if facts.cluster().is_none() {
            steps.extend([Step::StartDaemon, Step::Join]);
        }
        Self {
            configuration: configuration(&name, address, &labels),
            public_addresses: Vec::new(),
            is_unresolved: false,
            steps,
            proxy_conflict: None,
            labels,
            host,
            name,
            address,
            facts,
        }
    }

    pub(crate) fn joins(&self) -> bool {
        self.steps.contains(&Step::Join)
    }

    /// Whether its proxy serves every app, once the plan has been carried out.
    pub(crate) fn serves_every_app(&self, apps: &[AppSpec]) -> bool {
        let is_enrolled = self.facts.is_proxy_enrolled && !self.steps.contains(&Step::StopProxy);
        is_enrolled
            || self.steps.contains(&Step::EnrollProxy)
            || apps.iter().any(|spec| spec.is_behind_proxy() && self.runs(spec))
    }

    /// Whether it takes the place of the node with this ID.
    pub(crate) fn replaces(&self, node: &str) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::RemoveNode { id, .. } if id == node))
    }

    /// The address on loopback that its daemon leaves.
    pub(crate) fn leaves_loopback(&self) -> Option<SocketAddr> {
        self.moves_from().filter(|address| address.ip().is_loopback())
    }

    /// The address that its daemon leaves.
    pub(crate) fn moves_from(&self) -> Option<SocketAddr> {
        self.steps.iter().find_map(|step| if let Step::Move { from } = step { Some(*from) } else { None })
    }

    /// The address on loopback that is to lead to its daemon.
    pub(crate) fn forwards(&self) -> Option<SocketAddr> {
        self.steps.iter().find_map(|step| if let Step::Forward { from } = step { Some(*from) } else { None })
    }

    /// The system packages that it gets.
    pub(crate) fn packages(&self) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        for step in &self.steps {
            if let Step::AddPackages(packages) = step {
                all.extend(packages.iter().cloned());
            }
        }
        all
    }

    /// The closed ports of the apps whose ports change.
    pub(crate) fn closed_ports(&self) -> BTreeSet<u16> {
        let mut all = BTreeSet::new();
        for step in &self.steps {
            if let Step::ChangePorts(apps) = step {
                all.extend(apps.values().flatten());
            }
        }
        all
    }

    pub(crate) fn runs(&self, spec: &AppSpec) -> bool {
        selects(spec, &self.labels)
    }

    /// A run that was interrupted may have joined the node without preparing any app on it.
    pub(crate) fn is_new(&self) -> bool {
        let gets_an_app = self
            .steps
            .iter()
            .any(|step| matches!(step, Step::PrepareApp { .. } | Step::PrepareOtherApp { .. }));
        self.joins() || (gets_an_app && self.facts.prepared_apps.is_empty())
    }

    /// Adds the packages that the host lacks to its one step that installs packages.
    pub(crate) fn require_packages(&mut self, packages: impl IntoIterator<Item = String>) {
        let mut missing = self.packages();
        missing.extend(packages.into_iter().filter(|package| !self.facts.packages.contains(package)));
        self.steps.retain(|step| !matches!(step, Step::AddPackages(_)));
        if !missing.is_empty() {
            self.steps.insert(Step::AddPackages(missing));
        }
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
    let labels = if labels.is_empty() {
        String::new()
    } else {
        format!("labels = {}\n", toml::Value::from(labels.clone()))
    };
    format!(
        "# Written once by `relupctl setup`. All settings: /usr/share/doc/relupd/examples/relupd.toml\n\
         listen = \"{address}\"\n\n[node]\nname = \"{name}\"\n{labels}"
    )
}
