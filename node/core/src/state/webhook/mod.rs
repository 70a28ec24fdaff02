//! Webhooks and their undelivered events. Both are replicated, so that a new leader continues where the last one
//! stopped.

pub mod alert;
pub(super) mod delivery;

use super::event::{Ending, Event, EventDetail};
use crate::format::FactOrText;
use crate::ids::NodeId;
use crate::state::app::incident::Incident;
pub use crate::state::webhook::alert::Topic;
pub use crate::state::webhook::delivery::{Delivery, DeliveryFailure, WebhookSettings};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// The number of events to queue per webhook. It bounds the state while a receiver is down. Later events are only counted.
pub const MAX_PENDING: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub settings: WebhookSettings,
    /// Oldest first.
    pub pending: VecDeque<Arc<Event>>,
    /// The number of events that found the queue full, and are not part of a message yet.
    pub dropped: u64,
    /// Fixed before the first attempt, so that every attempt has the same ID and events.
    pub message: Option<MessageRange>,
    pub failure: Option<DeliveryFailure>,
    /// Nodes that could decrypt its URL with the key of an earlier CA.
    #[serde(default)]
    pub former_readers: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageRange {
    /// The number of its last event. It has all pending events up to that one.
    pub through: u64,
    pub dropped: u64,
}

impl Topic {
    /// The topic of an event; `None` if the event is never sent.
    ///
    /// This decides what `apply` queues for webhooks, so the result for a released kind of event must not change.
    #[must_use]
    pub const fn of(event: &Event) -> Option<Self> {
        let FactOrText::Fact(what) = &event.what else { return None };
        Some(match what {
            EventDetail::RolloutStarted { .. } => Self::RolloutStarted,
            EventDetail::Ended { outcome: Ending::Completed } => Self::RolloutCompleted,
            EventDetail::Ended { outcome: Ending::Reverted } => Self::RolloutRolledBack,
            EventDetail::Ended { outcome: Ending::Refused } => Self::RolloutRefused,
            EventDetail::Ended { outcome: Ending::Held | Ending::NeedsOperator } => {
                Self::RolloutNeedsOperator
            }
            EventDetail::Incident(Incident::NotReplaced { .. }) => Self::InstanceDown,
            EventDetail::Alert(alert) => alert.topic(),
            EventDetail::AlertRaised(start) => start.alert.topic(),
            EventDetail::AlertResolved(_) => Self::Resolved,
            EventDetail::SiteFailing(_) => Self::SiteFailing,
            EventDetail::SiteRecovered { .. } => Self::SiteRecovered,
            EventDetail::LateCrash { .. } => Self::NewCrash,
            EventDetail::ScheduleTrouble { trouble, .. } if trouble.is_failure() => Self::ScheduleFailed,
            EventDetail::ScheduleTrouble { .. } => Self::ScheduleMissed,
            EventDetail::WebhookTested { .. } => Self::Test,
            _ => return None,
        })
    }

    /// The topic of the alert that this event ends.
    #[must_use]
    pub const fn resolved_by(event: &Event) -> Option<Self> {
        match &event.what {
            FactOrText::Fact(EventDetail::AlertResolved(alert)) => Some(alert.topic()),
            FactOrText::Fact(_) | FactOrText::Text(_) => None,
        }
    }
}

impl Webhook {
    pub(super) fn wants(&self, name: &str, event: &Event) -> bool {
        if let FactOrText::Fact(EventDetail::WebhookTested { name: tested }) = &event.what {
            return tested == name;
        }
        let WebhookSettings { apps, topics, .. } = &self.settings;
        let is_selected = |topic: Topic| topics.is_empty() || topics.contains(&topic);
        // A webhook hears only of the end of an alert that it has heard of, unless ends are all that it selects.
        Topic::of(event).is_some_and(is_selected)
            && Topic::resolved_by(event).is_none_or(|topic| is_selected(topic) || topics.len() == 1)
            && event.app.as_ref().is_none_or(|app| apps.is_empty() || apps.contains(app))
    }

    /// The events of the message that is being delivered.
    pub fn sending(&self) -> impl Iterator<Item = &Event> {
        let through = self.message.map_or(0, |message| message.through);
        self.pending.iter().map(Arc::as_ref).take_while(move |event| event.number <= through)
    }
}
