//! The note on the cluster's format: what an old cluster is waiting for, or that an operator can raise it.

use super::Observed;
use relupd_core::format::Format;
use relupd_core::state::ClusterState;
use relupd_core::state::node::NodeRecord;
use relupd_core::{Message, message};

pub(super) fn note(state: &ClusterState, observed: &Observed, has_quorum: bool) -> Option<Message> {
    if !state.is_live() {
        return waiting(state, has_quorum, |node| observed.is_silent(node.id));
    }
    let next = state.next_format()?;
    Some(message!(
        "every daemon supports format {next}, but the cluster uses format {}", state.format;
        hint: "run `relupctl cluster raise-format` once you are sure that you will not downgrade relupd"
    ))
}

/// Says which nodes the automatic raise is waiting for. `None` until the state has arrived.
fn waiting(state: &ClusterState, has_quorum: bool, is_dead: impl Fn(&NodeRecord) -> bool) -> Option<Message> {
    state.present_nodes().next()?;
    // Neither an upgrade nor a removal is possible without a quorum.
    let blocking = state.nodes_blocking_raise().filter(|_| has_quorum);
    let (dead, old): (Vec<_>, Vec<_>) = blocking.partition(|node| is_dead(node));
    let names = |nodes: &[&NodeRecord]| Vec::from_iter(nodes.iter().map(|node| &*node.name)).join(", ");
    let (mut awaited, mut remedies) = (Vec::new(), Vec::new());
    if !old.is_empty() {
        awaited.push(format!("the upgrade of {}", names(&old)));
        remedies.push("run `relupctl cluster upgrade PACKAGE`".to_owned());
    }
    if let Some(first) = dead.first() {
        awaited.push(format!("unreachable {}", names(&dead)));
        remedies.push(format!(
            "start and upgrade each unreachable host, or remove it, as with `relupctl node remove {}`",
            first.name
        ));
    }
    if awaited.is_empty() {
        awaited.push("a quorum".to_owned());
    }
    let note = message!(
        "upgraded nodes manage no apps until the cluster is raised from format {} to {}, which waits for {}",
        state.format,
        Format::OLDEST_LIVE,
        awaited.join(" and ")
    );
    Some(note.with_hint(remedies.join("; ")))
}
