//! Logs each event that a person caused, once.

use super::line::{Line, local_actor};
use jiff::Timestamp;
use relupd_core::format::FactOrText;
use relupd_core::state::actor::Actor;
use relupd_core::state::event::{Event, EventDetail};
use relupd_core::words::{self, Names};
use serde_json::Value;
use std::collections::BTreeSet;

/// More than the replicated state holds, so a forgotten event cannot appear again.
const REMEMBERED: usize = 10_000;

/// The events that this node has logged. A number alone does not identify one, because a cluster that was restored
/// from a backup reuses numbers.
pub(crate) struct LoggedEvents(BTreeSet<(Timestamp, u64)>);

impl LoggedEvents {
    /// An event is logged before it is stored, so the stored ones need no line.
    pub(crate) fn new(stored: &[Event]) -> Self {
        let mut logged = Self(BTreeSet::new());
        for event in stored {
            logged.add(event);
        }
        logged
    }

    /// Returns whether the event needs a line.
    fn add(&mut self, event: &Event) -> bool {
        if matches!(event.actor, Actor::Agent(_) | Actor::Reconciler(_)) {
            return false;
        }
        let is_new = self.0.insert((event.at, event.number));
        if self.0.len() > REMEMBERED {
            self.0.pop_first();
        }
        is_new
    }

    pub(crate) fn log(&mut self, event: &Event, names: &dyn Names) {
        if !self.add(event) {
            return;
        }
        let actor = match &event.actor {
            Actor::Local { node, uid } => local_actor(names, *node, *uid),
            other => words::actor(other),
        };
        let action = action(&event.what);
        let text = words::event(event, names);
        let line = Line {
            at: event.at,
            actor: &actor,
            action: action.as_deref().unwrap_or("event"),
            text: &text,
            app: event.app.as_ref().map(ToString::to_string),
            node: event.node.map(|node| names.of(node)),
            rollout: event.rollout.map(|rollout| rollout.to_string()),
            event: Some(event.number),
            count: 1,
        };
        line.write();
    }
}

/// The name under which this kind of event is stored, which never changes. Early formats store only a text.
fn action(what: &FactOrText<EventDetail>) -> Option<String> {
    match what {
        FactOrText::Text(_) => None,
        FactOrText::Fact(EventDetail::Session(_)) => Some("session".to_owned()),
        FactOrText::Fact(detail) => match serde_json::to_value(detail).ok()? {
            Value::String(name) => Some(name),
            Value::Object(fields) => fields.keys().next().cloned(),
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples::node;

    fn event(number: u64, second: i64) -> Event {
        Event {
            number,
            at: Timestamp::from_second(second).unwrap(),
            actor: Actor::Operator("ada".to_owned()),
            app: None,
            node: None,
            rollout: None,
            what: FactOrText::Fact(EventDetail::SpecChanged),
        }
    }

    #[test]
    fn only_new_events_of_people_are_logged() {
        let mut logged = LoggedEvents::new(&[event(1, 10)]);
        assert!(!logged.add(&event(1, 10)));
        assert!(logged.add(&event(2, 20)));
        assert!(!logged.add(&event(2, 20)));
        assert!(!logged.add(&Event { actor: Actor::Agent(node(1)), ..event(3, 30) }));
        // The cluster was restored from a backup.
        assert!(logged.add(&event(2, 40)));
    }

    #[test]
    fn the_action_is_the_kind_of_event() {
        let of = |detail| action(&FactOrText::Fact(detail));
        assert_eq!(of(EventDetail::SpecChanged).as_deref(), Some("spec-changed"));
        assert_eq!(of(EventDetail::SecretSet { name: "KEY".to_owned() }).as_deref(), Some("secret-set"));
    }
}
