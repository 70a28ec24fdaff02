//! Formats the connections between an app's VMs.

use crate::output::{human, table};
use relupd_proto::api::v1;

/// Longer lists of names are shown as a count.
const MAX_NAMES: usize = 4;

pub(crate) fn peers_text(app: &str, list: &v1::ListPeersResponse) -> String {
    let named = list.peers.iter().filter(|peer| !peer.name.is_empty()).count();
    if list.peers.is_empty() {
        return format!("no VM of {app} responded");
    } else if named == 0 {
        return format!("{app} runs without distribution");
    }
    let mut table = table(&["node", "name", "address", "connected to", "certificate expires"]);
    for peer in &list.peers {
        let ways = [(&peer.sees_by_tls, "over TLS"), (&peer.sees_without_tls, "without TLS")];
        let sees = ways
            .iter()
            .filter(|(seen, _)| !seen.is_empty())
            .map(|(seen, how)| format!("{} {how}", names(seen)));
        table.add_row([
            peer.node_name.clone(),
            human::or_dash(&peer.name),
            human::or_dash(&peer.address),
            human::or_dash(&sees.collect::<Vec<_>>().join("; ")),
            human::clock_time(peer.certificate_until.as_ref()),
        ]);
    }
    let apart = list.peers.iter().filter(|peer| !peer.misses.is_empty());
    let mut apart: Vec<String> =
        apart.map(|peer| format!("{} is not connected to {}", peer.name, names(&peer.misses))).collect();
    apart.extend(flapping(&list.peers));
    let all = human::count(list.peers.len() + list.unanswered.len(), "node");
    // VMs that share a name report no missing peers, although they are not connected.
    let sees_all = |peer: &&v1::AppPeer| {
        !peer.name.is_empty()
            && peer.misses.is_empty()
            && peer.sees_by_tls.len() + peer.sees_without_tls.len() + 1 >= named
    };
    let whole = list.peers.iter().filter(sees_all).count();
    format!("{app}: {whole} of {all} fully connected\n\n{}\n\n{}", table.text(), apart.join("\n"))
}

/// Restored connections look fine in the table, but Mnesia does not heal a partition automatically.
fn flapping(peers: &[v1::AppPeer]) -> Vec<String> {
    let of = |peer: &v1::AppPeer| {
        let lines = peer.reconnects.iter().map(|(other, times)| {
            let times = human::count(*times as usize, "time");
            format!("{} reconnected to {other} {times} in the last hour", peer.name)
        });
        lines.collect::<std::collections::BTreeSet<_>>()
    };
    let mut lines: Vec<String> = peers.iter().flat_map(of).collect();
    if !lines.is_empty() {
        lines.push(
            "hint: if the app uses Mnesia, `relupctl status` says whether that has split it".to_owned(),
        );
    }
    lines
}

pub(super) fn names(names: &[String]) -> String {
    if names.len() > MAX_NAMES { human::count(names.len(), "node") } else { names.join(", ") }
}
