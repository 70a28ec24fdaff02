//! The lines of the audit trail. Users' log shippers rely on the target and on the names of the fields.

use jiff::Timestamp;
use relupd_core::ids::NodeId;
use relupd_core::words::{Names, is_display_control};

/// The tracing target, which is logged whatever the configured level is.
pub(crate) const TARGET: &str = "relupd::audit";

/// The limit on each field, in characters.
const LONGEST: usize = 1000;

/// Fields that are `None` are left out.
pub(super) struct Line<'a> {
    pub(super) at: Timestamp,
    pub(super) actor: &'a str,
    pub(super) action: &'a str,
    pub(super) text: &'a str,
    pub(super) app: Option<String>,
    pub(super) node: Option<String>,
    pub(super) rollout: Option<String>,
    pub(super) event: Option<u64>,
    pub(super) count: u64,
}

impl Line<'_> {
    pub(super) fn write(&self) {
        let actor = escaped(self.actor);
        let text = escaped(self.text);
        let app = self.app.as_deref().map(escaped);
        let node = self.node.as_deref().map(escaped);
        tracing::info!(
            target: TARGET,
            at = %self.at,
            actor = actor.as_str(),
            action = self.action,
            app = app.as_deref(),
            node = node.as_deref(),
            rollout = self.rollout.as_deref(),
            event = self.event,
            count = self.count,
            "{actor}: {text}"
        );
    }
}

/// A person on a node's local socket, as `relupctl events` names them.
pub(crate) fn local_actor(names: &dyn Names, node: NodeId, uid: u32) -> String {
    format!("uid {uid} on {}", names.of(node))
}

/// Keeps a caller's text from starting a line of its own, or from controlling the reader's terminal.
fn escaped(text: &str) -> String {
    let mut shown = String::new();
    for c in text.chars().take(LONGEST) {
        if is_display_control(c) {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_one_line_of_limited_length() {
        assert_eq!(escaped("für\nroot: \x1b[2J\u{202e}"), "für\\nroot: \\u{1b}[2J\\u{202e}");
        assert_eq!(escaped(&"é".repeat(2 * LONGEST)).chars().count(), LONGEST);
    }
}
