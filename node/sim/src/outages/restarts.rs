//! S18: an instance is replaced only for a fault of its own, one at a time, ever more slowly, and not for ever. A hung one
//! is replaced, and a busy one is not. If all are stuck, one is tried.
//! The times are those of the manual, so that a change to the daemon's constants is noticed.

use super::host::{Illness, SiteHost};
use relupd_core::ids::NodeId;
use relupd_core::instance::InstanceState;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

/// Before the first, second and third replacement.
const WAITS: [Duration; 3] = [Duration::from_mins(1), Duration::from_mins(2), Duration::from_mins(4)];

/// Both the time in which an instance recovers, and the longest turn.
const FIVE_MINUTES: Duration = Duration::from_mins(5);

#[derive(Default)]
pub(super) struct RestartWitness {
    hosts: BTreeMap<NodeId, HostRecord>,
    /// A stuck instance has been replaced without a healthy peer, and none has been healthy since.
    has_tried_one: bool,
}

#[derive(Default)]
struct HostRecord {
    /// The replacements since the instance last stayed healthy.
    replaced_at: Vec<Monotonic>,
    /// When it was replaced for being unhealthy, if it has not been healthy since.
    turn_since: Option<Monotonic>,
    last_not_healthy: Monotonic,
    last_on_trial: Monotonic,
    last_not_busy: Monotonic,
}

impl RestartWitness {
    /// Call this once a second. Returns what is wrong.
    pub(super) fn observe(
        &mut self,
        host: &SiteHost,
        is_on_trial: bool,
        now: Monotonic,
    ) -> Option<&'static str> {
        let record = self.hosts.entry(host.node).or_default();
        let state = host.state(now);
        if state == InstanceState::Healthy {
            record.turn_since = None;
            self.has_tried_one = false;
        } else {
            record.last_not_healthy = now;
        }
        if host.illness != Some(Illness::Busy) || !host.monitor.health().is_unanswered {
            record.last_not_busy = now;
        }
        if is_on_trial {
            record.last_on_trial = now;
        }
        if now.since(record.last_not_healthy) >= FIVE_MINUTES {
            record.replaced_at.clear();
        }
        let InstanceState::Hung { silent_for } = state else { return None };
        let is_overdue = silent_for.min(now.since(record.last_on_trial)) > FIVE_MINUTES;
        (is_overdue && !host.replacer.attempts.has_given_up)
            .then_some("a hung VM is neither replaced nor reported")
    }

    /// Returns what is wrong with replacing this host's instance now.
    pub(super) fn replaced(
        &mut self,
        host: &SiteHost,
        is_tried_alone: bool,
        now: Monotonic,
    ) -> Option<&'static str> {
        let others = Vec::from_iter(
            self.hosts.iter().filter(|(node, _)| **node != host.node).map(|(_, record)| record),
        );
        let has_healthy_peer = others.iter().any(|other| now.since(other.last_not_healthy) >= WAITS[0]);
        let is_turn_taken =
            others.iter().filter_map(|other| other.turn_since).any(|since| now.since(since) < FIVE_MINUTES);
        let record = self.hosts.entry(host.node).or_default();
        let Some(wait) = WAITS.get(record.replaced_at.len()) else {
            return Some("it is replaced a fourth time in a row");
        };
        if record.replaced_at.last().is_some_and(|last| now.since(*last) < *wait) {
            return Some("it is replaced again without a back-off");
        }
        if record.last_on_trial == now {
            return Some("it is replaced while a rollout judges it");
        }
        if now.since(record.last_not_busy) > WAITS[0] / 2 {
            return Some("it is replaced although it serves its requests");
        }
        record.replaced_at.push(now);
        if matches!(host.illness, Some(Illness::Hung { .. })) {
            return None;
        }
        record.turn_since = Some(now);
        if is_tried_alone && host.illness == Some(Illness::Stuck) {
            return std::mem::replace(&mut self.has_tried_one, true)
                .then_some("a second stuck instance is tried");
        }
        if !has_healthy_peer {
            return Some("it is replaced although no peer has been healthy throughout");
        }
        is_turn_taken.then_some("two unhealthy instances are replaced at once")
    }
}
