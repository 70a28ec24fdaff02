//! Formats an audit.

use crate::output::{human, one_line, table};
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use std::collections::BTreeMap;

/// Hosts report only digests, so this cannot say whose keys they are.
pub(crate) fn upgrade_keys_note(nodes: &[v1::NodeUpgrade]) -> Option<Message> {
    let trusting = nodes.iter().filter(|node| !node.trusted.is_empty());
    let hosts: Vec<String> =
        trusting.map(|node| format!("{} ({})", node.name, human::count(node.trusted.len(), "key"))).collect();
    (!hosts.is_empty()).then(|| {
        message!(
            "note: these hosts install relupd packages as root if a trusted key signs them, even that of a \
             revoked operator: {}", hosts.join(", ");
            hint: "to withdraw a key, run `relupctl upgrade untrust NAME` on each host as root"
        )
    })
}

pub(crate) fn sockets_text(hosts: &[v1::HostAudit]) -> String {
    let mut table = table(&["node", "address", "scope", "user", "app"]);
    for host in hosts {
        for socket in &host.sockets {
            let address = format!("{} {}", socket.protocol, socket.address);
            table.add_row([
                host.node_name.clone(),
                address,
                human::label(socket.reach()),
                socket.user.clone(),
                human::or_dash(&socket.app),
            ]);
        }
    }
    table.text()
}

pub(crate) fn holders_text(holders: &[v1::KeyHolder]) -> String {
    let name = |v1::KeyHolder { node_name, deleted, removed }: &v1::KeyHolder| match (deleted, removed) {
        (_, true) => format!("{node_name} (removed from the cluster)"),
        (true, false) => format!("{node_name} (has deleted it)"),
        (false, false) => node_name.clone(),
    };
    let hint = match holders.iter().any(|holder| holder.removed) {
        true => {
            "  hint: a removed host's disk may still have it; replace it with `relupctl cluster rotate-ca`\n"
        }
        false => "",
    };
    match Vec::from_iter(holders.iter().map(name)).join(", ") {
        names if names.is_empty() => names,
        names => format!("hosts that have held the CA's key: {names}\n{hint}\n"),
    }
}

/// Prints each remedy once, and each finding once for all hosts that share it.
pub(crate) fn findings_text(hosts: &[v1::HostAudit]) -> String {
    let mut remedies = BTreeMap::<_, BTreeMap<_, Vec<&str>>>::new();
    for host in hosts {
        for found in &host.findings {
            remedies
                .entry((found.kind(), &found.remedy))
                .or_default()
                .entry((&found.app, &found.text))
                .or_default()
                .push(&host.node_name);
        }
    }
    let mut text = String::new();
    for ((kind, remedy), findings) in remedies {
        for ((app, what), nodes) in findings {
            let place = format!("{app} on {}", nodes.join(", "));
            text += &format!("{}: {}: {}\n", human::label(kind), place.trim_start(), one_line(what));
        }
        text += &format!("  hint: {}\n\n", one_line(remedy));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_that_trust_upgrade_keys_are_named() {
        let node = |name: &str, keys: usize| v1::NodeUpgrade {
            name: name.to_owned(),
            trusted: vec![String::new(); keys],
            ..Default::default()
        };
        assert_eq!(upgrade_keys_note(&[node("a", 0)]), None);
        let note = upgrade_keys_note(&[node("a", 0), node("b", 2)]).unwrap().line();
        assert!(note.contains("operator: b (2 keys); hint: "), "{note}");
    }
}
