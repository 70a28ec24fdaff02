//! Problems between this host and the others, each with its remedy, and the removal of this node from the
//! cluster. The checks run when somebody asks for the status, and change nothing.

use super::member::RunningMember;
use crate::config::Settings;
use jiff::Timestamp;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::node::NodeRecord;
use relupd_net::identity::Validity;
use relupd_net::membership::PeerLiveness;
use relupd_net::transport::{ConnectError, Protocol, Transport};
use relupd_sys::clock::wall;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Time for a TCP connection. Hosts on one network answer within milliseconds, even if nothing listens. The
/// status waits this long for hosts that are off.
const TCP_TIMEOUT: Duration = Duration::from_millis(300);

/// Silent nodes that are checked. If there are more, they have the same problem.
const MAX_CHECKED: usize = 8;

/// The current problems.
pub(super) async fn find(member: &RunningMember, settings: &Settings) -> Vec<String> {
    let (state, me) = (member.cluster().state(), member.cluster().me());
    let Ok(own) = state.present(me) else { return Vec::new() };
    let renamed = (own.name != settings.node_name).then(|| renamed(&state, own, &settings.node_name));
    let rejoin = how_to_rejoin(settings);
    let certificate = out_of_time(member.transport.credentials().validity(), wall(), &own.name, &rejoin);
    let outdated: Vec<String> = member
        .outdated_apps
        .borrow()
        .iter()
        .map(|(app, former)| {
            format!(
                "app {app} still uses this host's former address {former}, and will be restarted in its turn"
            )
        })
        .collect();
    let dismissed = member.transport.removed_by().borrow().clone();
    let dismissals = dismissed.iter().filter_map(|node| state.present(*node).ok()).map(|node| {
        let name = &node.name;
        format!("node {name} says that this host was removed from the cluster, and no other node has confirmed it yet. If it was removed: {rejoin}")
    });
    let (view, peer_list) = (member.gossip_view(), member.addresses.peer_list().borrow().clone());
    let is_alive = |node: NodeId| {
        view.members.get(&node).is_some_and(|seen| matches!(seen.liveness, PeerLiveness::Alive))
    };
    // If this host's own certificate is not valid now, that explains the silence.
    let is_silent =
        |node: &NodeId| certificate.is_none() && *node != me && !is_alive(*node) && !dismissed.contains(node);
    let silent = state.present_nodes().filter(|node| is_silent(&node.id)).take(MAX_CHECKED);
    let checks = silent.map(|node| {
        let address = peer_list.get(&node.id).copied().unwrap_or(node.address);
        why_silent(&member.transport, node.id, &node.name, address)
    });
    let silent = futures::future::join_all(checks).await;
    let own = renamed.into_iter().chain(certificate).chain(outdated);
    own.chain(dismissals).chain(silent.into_iter().flatten()).collect()
}

fn renamed(state: &ClusterState, node: &NodeRecord, host: &str) -> String {
    let (name, node) = (&node.name, node.id);
    let rename = Command::RenameNode { node, name: host.to_owned() };
    let by_command = match state.refuse_newer(&rename) {
        Ok(()) => format!("rename the node with `relupctl node rename {name} {host}`, or "),
        Err(_) => String::new(),
    };
    format!(
        "this host's name is now {host}, and its node is still {name}: {by_command}set `name = \"{name}\"` in `[node]` of relupd.toml"
    )
}

/// The status of a removed node: how it joins again.
pub(super) fn removed(settings: &Settings) -> String {
    let rejoin = how_to_rejoin(settings);
    format!("this host was removed from its cluster. Its apps run on. To join again: {rejoin}")
}

fn how_to_rejoin(settings: &Settings) -> String {
    let directory = settings.state_dir.display();
    format!(
        "stop relupd and the apps, move the content of {directory} elsewhere, start relupd, and run `relupctl cluster join TOKEN`"
    )
}

/// The problem of a certificate that is not valid by this host's own clock.
fn out_of_time(validity: Validity, now: Timestamp, name: &str, rejoin: &str) -> Option<String> {
    if now < validity.from {
        let from = validity.from;
        return Some(format!(
            "this host's clock says {now:.0}, and its certificate is valid from {from}: set the clock"
        ));
    }
    (now > validity.until).then(|| {
        let until = validity.until;
        format!(
            "this host's clock says {now:.0}, and its certificate expired at {until}. If the clock is wrong, set it. If it is right, run `relupctl cluster remove {name}` on another host, and on this one: {rejoin}. If all hosts were off for that long, one of them has to go on alone first: run `relupctl cluster recover --lost NODE` there, with each of the others"
        )
    })
}

/// Why a host is silent although it is on. `None` if it is off, or if there is no problem.
async fn why_silent(transport: &Transport, node: NodeId, name: &str, address: SocketAddr) -> Option<String> {
    let (ip, port) = (address.ip(), address.port());
    timeout(TCP_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok()?;
    match transport.connect(node, address, Protocol::Gossip).await {
        Ok(_) | Err(ConnectError::ShutDown) => None,
        Err(ConnectError::Silent { .. }) => Some(format!(
            "{name} answers at {ip} over TCP, and not over UDP: open UDP port {port} in both directions"
        )),
        Err(ConnectError::TheirsOutOfTime { .. }) => Some(format!(
            "the certificate of {name} is not valid by this host's clock: compare `date` on both hosts. If both are right, run `relupctl cluster remove {name}`, and let it join as a new node"
        )),
        Err(ConnectError::OursOutOfTime { .. }) => Some(format!(
            "this host's certificate is not valid by the clock of {name}: compare `date` on both hosts"
        )),
        Err(error) => Some(format!("{name} is silent: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_certificate_is_reported_with_the_clock_and_the_remedy() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let validity = Validity { from: at("2026-01-01T00:00:00Z"), until: at("2026-01-31T00:00:00Z") };
        let problem = |now| out_of_time(validity, at(now), "web-1", "join again");
        assert_eq!(problem("2026-01-15T00:00:00Z"), None);
        let early = problem("2021-01-01T00:00:00Z").unwrap();
        assert!(early.contains("2021-01-01") && early.contains("set the clock"), "{early}");
        let late = problem("2026-03-01T00:00:00Z").unwrap();
        assert!(late.contains("2026-01-31") && late.contains("cluster remove web-1"), "{late}");
    }
}
