//! The note on the cluster's format: what an old cluster is waiting for, or that an operator can raise it.

use super::Observed;
use relupd_core::format::Format;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::NodeRecord;
use relupd_core::state::secret::SecretOrigin;
use relupd_core::words::{AWAITING_RAISE, derived_values};
use relupd_core::{Message, message};

pub(super) fn note(state: &ClusterState, observed: &Observed, has_quorum: bool) -> Option<Message> {
    if !state.is_live() {
        return waiting(state, has_quorum, |node| observed.is_silent(node.id));
    }
    let next = state.next_format()?;
    Some(message!(
        "every daemon supports format {next}, but the cluster uses format {}; {AWAITING_RAISE}", state.format;
        hint: "run `relupctl cluster raise-format` once you are sure that you will not downgrade relupd"
    ))
}

/// For each app: the values that the raise has given it, and what else it has to know.
pub(crate) fn gains(raised: &ClusterState) -> Vec<String> {
    let note = |app: &App| {
        let values = derived_values(app).into_iter().filter(|one| one.key.contains('.'));
        let values = Vec::from_iter(values.map(|one| format!("{} = {}", one.key, one.value)));
        let mut parts =
            Vec::from_iter((!values.is_empty()).then(|| format!("it now has {}", values.join(", "))));
        parts.push("its next deploy shows the other defaults".to_owned());
        let is_withheld = |name: &&String| {
            app.newest_secret(name).is_some_and(|secret| secret.origin == SecretOrigin::UnusedBeforeRaise)
                && !app.learned.site_secrets.contains(*name)
        };
        let withheld = Vec::from_iter(app.spec.secrets.keys().filter(is_withheld).map(String::as_str));
        parts.extend(
            (!withheld.is_empty())
                .then(|| format!("it gets {} only once you set them again", withheld.join(", "))),
        );
        format!("app {}: {}", app.name(), parts.join("; "))
    };
    raised.apps.values().map(note).collect()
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
