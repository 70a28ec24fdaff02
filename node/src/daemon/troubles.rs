//! Diagnoses problems between this host and the others, including its removal from the cluster, and suggests a remedy
//! for each. It also lists the tasks that any daemon has had to restart, and the redirect loops that this one has found.
//! The checks run on a status request, and change nothing.

use super::member::RunningMember;
use crate::config::Settings;
use jiff::Timestamp;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_core::state::node::NodeRecord;
use relupd_core::{Message, message};
use relupd_net::identity::Validity;
use relupd_net::membership::GossipView;
use relupd_net::transport::{ConnectError, Protocol, Transport};
use relupd_sys::clock::wall;
use relupd_sys::supervisor::{RestartedTasks, restarted_tasks};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The TCP connection timeout. Hosts on the same network respond within milliseconds, even if the port is closed. A
/// status request waits this long for hosts that are down.
const TCP_TIMEOUT: Duration = Duration::from_millis(300);

/// The maximum number of unreachable nodes to check. Any others are assumed to have the same problem.
const MAX_CHECKED: usize = 8;

const HOW_TO_REJOIN: &str =
    "add it again with `relupctl setup HOST` from your computer, which sets its old state aside";

/// The current problems.
pub(super) async fn find(member: &RunningMember, settings: &Settings) -> Vec<Message> {
    let (state, me) = (member.cluster().state(), member.cluster().me());
    let Ok(own) = state.present(me) else { return Vec::new() };
    let renamed = (own.name != settings.node_name).then(|| renamed(own, &settings.node_name));
    let certificate = validity_problem(member.transport.credentials().validity(), wall());
    let outdated: Vec<Message> = member
        .outdated_apps
        .borrow()
        .iter()
        .map(|(app, former)| {
            message!("app {app} still uses this host's previous address {former}; a restart is pending")
        })
        .collect();
    let dismissed = member.transport.removed_by().borrow().clone();
    let dismissals = dismissed.iter().filter_map(|node| state.present(*node).ok()).map(|node| {
        let name = &node.name;
        message!(
            "node {name} reports that this host was removed from the cluster, but no other node has confirmed it";
            hint: "if it was removed, {HOW_TO_REJOIN}"
        )
    });
    let (view, peer_list) = (member.gossip_view(), member.addresses.peer_list().borrow().clone());
    // An invalid certificate on this host already explains why the others are unreachable.
    let is_silent = |node: &NodeId| {
        certificate.is_none() && *node != me && !view.is_alive(*node) && !dismissed.contains(node)
    };
    let silent = state.present_nodes().filter(|node| is_silent(&node.id)).take(MAX_CHECKED);
    let checks = silent.map(|node| {
        let address = peer_list.get(&node.id).copied().unwrap_or(node.address);
        diagnose(&member.transport, node.id, &node.name, address)
    });
    let silent = futures::future::join_all(checks).await;
    let own = renamed.into_iter().chain(certificate).chain(outdated);
    let tasks = task_notes(&state, me, &view);
    let loops = member.redirect_loops.borrow().clone();
    own.chain(loops).chain(dismissals).chain(silent.into_iter().flatten()).chain(tasks).collect()
}

/// Returns notes on restarted tasks. This node's do not come from gossip, because the task that publishes them may fail too.
fn task_notes(state: &ClusterState, me: NodeId, view: &GossipView) -> Vec<Message> {
    let own = restarted_tasks().borrow().clone();
    let mut notes = Vec::new();
    for node in state.present_nodes() {
        if node.id == me {
            notes.extend(restart_notes(&node.name, &own));
        } else if view.is_alive(node.id) {
            notes.extend(restart_notes(&node.name, &view.members[&node.id].facts.restarted_tasks));
        }
    }
    notes
}

fn restart_notes(node: &str, tasks: &RestartedTasks) -> Vec<Message> {
    let notes = tasks.iter().map(|(task, failure)| {
        message!(
            "on {node}, relupd restarted its task {task:?}, which {failure}";
            hint: "this is a bug in relupd; report it with the daemon's log from {node}"
        )
    });
    notes.collect()
}

fn renamed(node: &NodeRecord, host: &str) -> Message {
    let name = &node.name;
    message!(
        "this host was renamed to {host}, but its node is still named {name}";
        hint: "rename the node with `relupctl node rename {name} {host}`, or set `name = \"{name}\"` in `[node]` of relupd.toml"
    )
}

/// The status of a removed node, with instructions for rejoining.
pub(super) fn removed() -> Message {
    message!("this host was removed from its cluster, but its apps keep running"; hint: "{HOW_TO_REJOIN}")
}

/// Describes the problem if the certificate is not valid according to this host's clock.
fn validity_problem(validity: Validity, now: Timestamp) -> Option<Message> {
    if now < validity.from {
        let from = validity.from;
        return Some(message!(
            "this host's clock reads {now:.0}, but its certificate is not valid until {from}";
            hint: "set the clock if it is wrong. Otherwise run `relupctl cluster rejoin`"
        ));
    }
    (now > validity.until).then(|| {
        let until = validity.until;
        message!(
            "this host's certificate expired at {until} (its clock reads {now:.0})";
            hint: "if the clock is wrong, set it. Otherwise run `relupctl cluster rejoin`"
        )
    })
}

/// Why a host that is up is unreachable. `None` if it is down, or if there is no problem.
async fn diagnose(transport: &Transport, node: NodeId, name: &str, address: SocketAddr) -> Option<Message> {
    let (ip, port) = (address.ip(), address.port());
    timeout(TCP_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok()?;
    match transport.connect(node, address, Protocol::Gossip).await {
        Ok(_) | Err(ConnectError::ShutDown) => None,
        Err(ConnectError::Silent { .. }) => Some(message!(
            "{name} is reachable at {ip} over TCP, but not over UDP";
            hint: "open UDP port {port} in both directions"
        )),
        Err(ConnectError::TheirsOutOfTime { .. }) => Some(message!(
            "the certificate of {name} is not valid according to this host's clock";
            hint: "compare `date` on both hosts. If both are correct, run `relupctl cluster rejoin` on {name}"
        )),
        Err(ConnectError::OursOutOfTime { .. }) => Some(message!(
            "this host's certificate is not valid according to the clock of {name}";
            hint: "compare `date` on both hosts"
        )),
        Err(error @ ConnectError::NotTrusted { .. }) => Some(message!(
            "{name} is unreachable: {error}";
            hint: "if the CA was replaced while either host was away, run `relupctl cluster rejoin --ca \
             FINGERPRINT` on that host"
        )),
        Err(error) => Some(message!("{name} is unreachable: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_certificate_is_reported_with_the_clock_and_the_remedy() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let validity = Validity { from: at("2026-01-01T00:00:00Z"), until: at("2026-01-31T00:00:00Z") };
        let problem = |now| validity_problem(validity, at(now));
        assert_eq!(problem("2026-01-15T00:00:00Z"), None);
        let early = problem("2021-01-01T00:00:00Z").unwrap().line();
        assert!(early.contains("2021-01-01") && early.contains("set the clock"), "{early}");
        let late = problem("2026-03-01T00:00:00Z").unwrap().line();
        assert!(late.contains("2026-01-31") && late.contains("cluster rejoin"), "{late}");
    }
}
