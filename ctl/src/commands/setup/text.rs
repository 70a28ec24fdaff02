//! What setup shows before it asks, and when it has finished.

use crate::connection::contexts;
use crate::hosts::failure::Failure;
use crate::hosts::setup::addresses::DnsRecord;
use crate::hosts::setup::apply::Work;
use crate::hosts::setup::node::Node;
use crate::hosts::setup::step::{self, Step};
use crate::hosts::setup::{app, network};
use crate::hosts::{ports, tunnel};
use crate::output::{human, table};
use relupd_core::spec::AppSpec;
use relupd_core::{Message, message};
use std::collections::BTreeSet;
use std::time::Duration;

/// The inspection itself takes a few seconds.
const NOTABLE_CLOCK_OFFSET: Duration = Duration::from_secs(60);

pub(super) fn plan(work: &Work, context: &str, spec: Option<&AppSpec>, removes_app: bool) -> String {
    let plan = &work.plan;
    let mut hosts = table(&["host", "node", "address", "system", "steps"]);
    for (index, node) in plan.nodes.iter().enumerate() {
        let Node { host, name, address, facts, .. } = node;
        let steps = step::summary(&node.steps, index == 0);
        hosts.add_row([host.to_string(), name.clone(), address.to_string(), facts.system.clone(), steps]);
    }
    let title = match &plan.cluster {
        Some(cluster) => format!("Cluster {} (context {context})", cluster.cluster_id),
        None => format!("New cluster (context {context})"),
    };
    let packages = BTreeSet::from_iter(plan.nodes.iter().flat_map(Node::packages));
    let closed = BTreeSet::from_iter(plan.nodes.iter().flat_map(Node::closed_ports));
    let also = [
        work.package.as_ref().map(|package| format!("The package is {}.", package.path.display())),
        work.operator.as_ref().map(|name| format!("You will be the operator {name:?}, with the {} role, through {}.", work.new_role().name(), contexts::path().display())),
        work.grants_console().then(|| "You will also have the console, in which you can do anything that an app can.".to_owned()),
        work.replaces_ci_key.then(|| {
            format!("sshd will let the CI key log in as {}, only to forward to the API. It replaces earlier keys.", tunnel::USER)
        }),
        plan.nodes.iter().any(|node| node.steps.contains(&Step::StartProxy)).then(|| {
            "The proxy is HAProxy. Where it is missing, apt installs it, with haproxy.service masked.".to_owned()
        }),
        (!closed.is_empty()).then(|| {
            format!("An nftables table of its own closes these ports to other hosts: {}. Other firewalls stay as they are.", ports::list(&closed))
        }),
        (!packages.is_empty()).then(|| {
            format!("Where they are missing, apt installs {}.", Vec::from_iter(packages).join(", "))
        }),
        work.changes_builder.then(|| match &work.builder {
            Some(host) => format!("Your deploys will build on {host}, in a sandbox, as the user relupd-build."),
            None => "Your deploys will build on this machine.".to_owned(),
        }),
        work.new_image().map(|image| format!("The toolchain will be the image {image}. If it works, setup writes it to the spec.")),
        work.trusts_upgrade_key.then(|| "The hosts will install relupd packages that your identity signs.".to_owned()),
    ];
    let mut notes = notes(work);
    match spec {
        Some(spec) => notes.extend(app::redirect_note(spec)),
        None if removes_app => {}
        None => notes.push(message!(
            "there is no spec here, so no new app is prepared";
            hint: "run `relupctl init` in your project, then `relupctl setup` again"
        )),
    }
    let notes = notes.into_iter().map(|note| format!("note: {}", note.lines("  ")));
    let consequences =
        plan.nodes.iter().flat_map(|node| node.steps.iter().filter_map(|step| consequence(node, step)));
    let mut lines: Vec<String> = consequences.chain(also.into_iter().flatten()).chain(notes).collect();
    lines.dedup();
    format!("{title} on {}, {}\n\n{}\n\n{}", plan.network, plan.architecture, hosts.text(), lines.join("\n"))
}

/// What the user should know about a step before agreeing to it.
fn consequence(Node { host, address, .. }: &Node, step: &Step) -> Option<String> {
    Some(match step {
        Step::SetStateAside => {
            format!(
                "{host} was removed from a cluster, and joins as a new node. Its old state is kept in a subdirectory."
            )
        }
        Step::Move { from } => {
            let from = if from.ip().is_loopback() { "loopback".to_owned() } else { from.to_string() };
            format!(
                "relupd on {host} moves from {from} to {address}. Apps that use its address restart once."
            )
        }
        Step::RemoveNode { name, .. } => format!(
            "{host} replaces node {name}, which is down and is permanently removed. Delete any DNS records that still lead to it."
        ),
        Step::RemoveApp { app } => {
            format!(
                "The units and firewall rules of {app} are removed. Its user, releases and data are kept."
            )
        }
        _ => return None,
    })
}

fn notes(work: &Work) -> Vec<Message> {
    let nodes = &work.plan.nodes;
    let new = || nodes.iter().filter(|node| node.joins()).map(|node| node.address.ip());
    let mut notes: Vec<Message> =
        work.plan.unplaced.iter().chain(&work.problems).chain(&work.plan.notes).cloned().collect();
    notes.extend(
        nodes.iter().filter_map(|node| Some(node.proxy_conflict.clone()?.context(node.host.to_string()))),
    );
    notes.extend(work.ci_key_problem());
    if work.role.is_some() && work.operator.is_none() {
        notes.push("you already have an identity, so --role changes nothing".into());
    }
    if new().any(|ip| ip.is_loopback()) {
        notes.push(
            "this host has no private network, so relupd will listen on loopback until you add hosts".into(),
        );
    }
    if new().any(|ip| !network::is_private(ip)) {
        notes.push(message!(
            "relupd will listen on a public network"; hint: "restrict its port to these hosts with a firewall"
        ));
    }
    for node in nodes.iter().filter(|node| node.facts.clock_offset > NOTABLE_CLOCK_OFFSET) {
        let offset = human::span(node.facts.clock_offset);
        notes.push(message!("the clock of {} differs from this machine's by {offset}", node.host));
    }
    let installed = nodes.iter().find_map(|node| node.facts.package.as_ref());
    if let Some((old, new)) = installed.zip(work.package.as_ref()).filter(|(old, new)| **old != new.version) {
        notes.push(message!(
            "other hosts keep relupd {old}, but the package is {}", new.version;
            hint: "upgrade them with `relupctl cluster upgrade PACKAGE`"
        ));
    }
    notes
}

pub(super) fn firewall(remedies: &[String]) -> Option<String> {
    let title = "A firewall blocks ports that the hosts need. Open them as follows, and in your provider's firewall if you use one:";
    (!remedies.is_empty()).then(|| format!("\n{title}\n\n  {}\n", remedies.join("\n  ")))
}

pub(super) fn dns(records: &[DnsRecord]) -> Option<String> {
    let lines =
        records.iter().map(|DnsRecord { name, kind, address }| format!("  {name}.  {kind}  {address}\n"));
    (!records.is_empty()).then(|| {
        format!(
            "\nAdd these DNS records, unless they exist or a load balancer is in front:\n\n{}",
            String::from_iter(lines)
        )
    })
}

pub(super) fn next_step(spec: &AppSpec) -> String {
    if spec.required_secrets().is_empty() {
        return "next: `relupctl deploy`".to_owned();
    }
    format!("next: `relupctl secrets import {} FILE` if you have not yet, then `relupctl deploy`", spec.name)
}

pub(super) fn failure(label: &str, Failure { host, error }: &Failure) -> Message {
    error.clone().context(format!("{label}: {host}"))
}
