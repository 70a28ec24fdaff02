//! `relupctl node`.

mod drain;
mod label;
mod reboot;

use crate::connection::{Session, answer, present};
use crate::error::exit::Exit;
use crate::hosts::remove;
use crate::output::{fields, human, one_line, table, with_hints};
use clap::Subcommand;
use jiff::Timestamp;
use relupd_proto::api::v1;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List nodes with their address, raft role and state
    ///
    /// Shows which nodes are in the cluster, and which of them are unreachable.
    #[command(after_long_help = "Example:\n  relupctl node list")]
    List,
    /// Show a node and the apps on it
    ///
    /// Shows the version, health and condition of each app on the node, when the node's certificate expires, and the
    /// result of its last relupd upgrade.
    #[command(after_long_help = "Example:\n  relupctl node show web-1")]
    Show {
        /// Name or ID of the node
        node: String,
    },
    /// Rename a node
    ///
    /// Use this after renaming a host. The node keeps its ID, its apps and its role in the cluster.
    #[command(after_long_help = "Example:\n  relupctl node rename web-1 shop-1")]
    Rename {
        /// Name or ID of the node
        node: String,
        /// New name
        name: String,
    },
    /// List, set or remove a node's labels
    ///
    /// Labels decide which apps run on the node, and changes override the node's relupd.toml. An app that selects the
    /// node afterwards is installed automatically. One that no longer does keeps running there until its next rollout.
    #[command(after_long_help = "Example:\n  relupctl node label web-2 role=worker zone-")]
    Label(label::LabelArgs),
    /// Prepare a node for maintenance or shutdown
    ///
    /// Other nodes take over its leadership and vote, its apps stop, and rollouts skip it. The node stays drained
    /// across reboots until you run `relupctl node undrain`. The command returns once the host is safe to shut down.
    /// With `proxy.failover`, its proxy forwards requests to other hosts. Otherwise take the host out of DNS first, unless
    /// a load balancer checks its health.
    #[command(after_long_help = "Example:\n  relupctl node drain web-2 --for 2h")]
    Drain(drain::DrainArgs),
    /// Return a drained node to service
    ///
    /// The node starts its apps and catches up on any rollouts it missed.
    #[command(after_long_help = "Example:\n  relupctl node undrain web-2")]
    Undrain {
        /// Name or ID of the node
        node: String,
        /// Wait until its apps are healthy, for up to --timeout or 5 minutes [default on a terminal]
        #[arg(long)]
        wait: bool,
    },
    /// Reboot hosts one at a time
    ///
    /// Drains each node, reboots it over ssh, and waits until it serves again. It needs root or sudo on the ssh hosts of
    /// the context, or on those given with --ssh. It stops at the first failure; run it again to continue.
    #[command(after_long_help = "Example:\n  relupctl node reboot --all")]
    Reboot(reboot::RebootArgs),
    /// Repair the apps on a node
    ///
    /// Use this when a rollout has left a node on trial or needs an operator, or to clean up after an interrupted step.
    /// It returns the node to the version the cluster committed, and retries a failed catch-up. It also restarts a VM
    /// that has not responded for a minute.
    #[command(after_long_help = "Example:\n  relupctl node repair web-1 --app shop")]
    Repair {
        /// Name or ID of the node
        node: String,
        /// Repair only this app
        #[arg(long)]
        app: Option<String>,
    },
    /// Permanently remove a node from the cluster
    ///
    /// Use this for a host that is lost or no longer needed. Its certificates are revoked and its ID is never reused,
    /// but the machine can rejoin as a new node. Its apps keep running and are no longer upgraded.
    #[command(after_long_help = "Example:\n  relupctl node remove web-2")]
    Remove(remove::RemoveArgs),
}

pub(crate) async fn run(command: Command, session: &Session) -> anyhow::Result<Exit> {
    match command {
        Command::List => {
            let list = answer(session.nodes().list_nodes(v1::ListNodesRequest {}).await)?;
            session.format.print(&list.nodes, |nodes| nodes_table(nodes, human::now(), session.verbose))?;
        }
        Command::Show { node } => {
            let found = present(answer(session.nodes().get_node(v1::GetNodeRequest { node }).await)?.node)?;
            session.format.print(&found, |node| node_text(node, human::now(), session.verbose))?;
        }
        Command::Rename { node, name } => {
            let request = v1::RenameNodeRequest { node: node.clone(), name };
            let renamed = answer(session.nodes().rename_node(request).await)?;
            session.format.print(&present(renamed.node)?, |now| format!("{node} renamed to {}", now.name))?;
        }
        Command::Label(args) => label::label(args, session).await?,
        Command::Drain(args) => return drain::drain(args, session).await,
        Command::Reboot(args) => Box::pin(reboot::run(args, session.clone())).await?,
        Command::Remove(args) => remove::remove(args, session).await?,
        Command::Undrain { node, wait } => return drain::undrain(node, wait, session).await,
        Command::Repair { node, app } => {
            let request = v1::RepairNodeRequest { node, app: app.unwrap_or_default() };
            let repaired = present(answer(session.nodes().repair_node(request).await)?.node)?;
            session.format.print(&repaired, |node| format!("repair requested on {}", node.name))?;
            session.format.note(format!("check the result with `relupctl node show {}`", repaired.name));
        }
    }
    Ok(Exit::Done)
}

pub(super) fn sorted(nodes: &[v1::Node]) -> Vec<&v1::Node> {
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_by_cached_key(|node| human::name_order(&node.name));
    nodes
}

pub(super) fn nodes_table(nodes: &[v1::Node], now: Timestamp, verbose: bool) -> String {
    let mut header = vec!["node", "address", "raft", "state", "relupd", "labels"];
    header.extend(verbose.then_some("id"));
    let mut table = table(&header);
    for node in sorted(nodes) {
        let mut row = vec![
            node.name.clone(),
            node.address.clone(),
            raft_role(node),
            liveness(node, now),
            human::or_dash(&node.daemon_version),
            labels(node),
        ];
        row.extend(verbose.then(|| node.id.clone()));
        table.add_row(row);
    }
    table.text()
}

fn raft_role(node: &v1::Node) -> String {
    match (node.leader, node.raft_role()) {
        (true, _) => "leader".to_owned(),
        (false, v1::RaftRole::Unspecified) => human::NOTHING.to_owned(),
        (false, role @ (v1::RaftRole::Voter | v1::RaftRole::Learner)) => human::label(role),
    }
}

/// `alive for 2 h`
pub(super) fn liveness(node: &v1::Node, now: Timestamp) -> String {
    let drained = if node.drain.is_some() { ", drained" } else { "" };
    let liveness = human::label(node.liveness());
    format!("{liveness}{}{drained}", human::lasting(node.liveness_since.as_ref(), now))
}

fn labels(node: &v1::Node) -> String {
    let labels = node.labels.iter().map(|(name, value)| one_line(&format!("{name}={value}")));
    human::or_dash(&labels.collect::<Vec<_>>().join(","))
}

fn node_text(node: &v1::Node, now: Timestamp, verbose: bool) -> String {
    let mut rows = vec![
        ("node", format!("{}, {}", node.name, liveness(node, now))),
        ("id", node.id.clone()),
        ("address", node.address.clone()),
        ("labels", labels(node)),
        ("raft", raft_role(node)),
        ("relupd", human::or_dash(&node.daemon_version)),
        ("upgrade", node.upgrade.as_ref().map_or_else(|| human::NOTHING.to_owned(), upgrade_text)),
        ("joined", human::ago(node.joined_at.as_ref(), now)),
        ("certificate", format!("expires {}", human::ago(node.certificate_expires_at.as_ref(), now))),
    ];
    if !node.ssh.is_empty() {
        rows.push(("ssh", node.ssh.clone()));
        rows.push(("public", human::or_dash(&node.public_addresses.join(", "))));
    }
    rows.extend(node.drain.as_ref().map(|drain| ("drained", drain::drain_text(drain, now))));
    let head = fields(&rows);
    let apps = if node.instances.is_empty() {
        "no apps on this node".to_owned()
    } else {
        instances_text("app", |instance| instance.app.as_str(), &node.instances, verbose)
    };
    format!("{head}\n\n{apps}")
}

/// The latest relupd upgrade on a host.
fn upgrade_text(upgrade: &v1::HostUpgrade) -> String {
    let v1::HostUpgrade { from, to, reason, .. } = upgrade;
    let head =
        format!("{} -> {}: {}", human::or_dash(from), human::or_dash(to), human::label(upgrade.phase()));
    if reason.is_empty() { head } else { format!("{head} ({reason})") }
}

/// A table of one app on several nodes, or several apps on one node. `header` and `name_of` define the first column.
pub(super) fn instances_text(
    header: &str,
    name_of: fn(&v1::Instance) -> &str,
    instances: &[v1::Instance],
    verbose: bool,
) -> String {
    let mut table = table(&[header, "running", "permanent", "state", "condition"]);
    for instance in instances {
        table.add_row([
            name_of(instance).to_owned(),
            running(instance),
            human::or_dash(&instance.permanent),
            // Daemons before 0.5.0 send no state.
            if instance.state.is_empty() { human::label(instance.health()) } else { instance.state.clone() },
            instance.condition.clone(),
        ]);
    }
    let mut parts = vec![table.text()];
    let mut details = Vec::new();
    for instance in instances.iter().filter(|instance| !instance.condition_detail.is_empty()) {
        details.push(format!("{}: {}: {}", name_of(instance), instance.condition, instance.condition_detail));
    }
    let named = |instance: &v1::Instance, text: &str| {
        (!text.is_empty()).then(|| format!("{}: {text}", name_of(instance)))
    };
    details.extend(instances.iter().filter_map(|instance| named(instance, &instance.beside)));
    details.extend(instances.iter().filter_map(|instance| named(instance, &instance.trouble)));
    if !details.is_empty() {
        parts.push(Vec::from_iter(details.iter().map(|line| with_hints(line))).join("\n"));
    }
    if verbose {
        let assignments = instances.iter().filter_map(|instance| named(instance, &instance.assignment));
        parts.extend(human::list("latest assignments", assignments));
    }
    parts.join("\n\n")
}

/// The running version, or the instance's state if it is not running.
pub(super) fn running(instance: &v1::Instance) -> String {
    match instance.run_state() {
        _ if matches!(instance.state.as_str(), "hung" | "booting") => instance.state.clone(),
        v1::RunState::Up => instance.running.clone(),
        v1::RunState::Down if instance.drained => "drained".to_owned(),
        other @ (v1::RunState::Unspecified | v1::RunState::Unknown | v1::RunState::Down) => {
            human::label(other)
        }
    }
}
