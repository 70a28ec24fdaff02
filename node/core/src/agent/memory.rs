//! An agent's in-memory state and retry delays. Losing them only costs time: everything that must survive is in the
//! ledger, on the host or in the replicated state.

use super::action::{Action, Attempt, Effect};
use crate::clock::Monotonic;
use crate::driver::{Check, Observation, Revision};
use crate::ids::{BootNonce, Generation, RolloutId};
use crate::state::command::{Report, RolloutNotes};
use crate::state::rollout::{Accident, Cause};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The last observation that was reported to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    pub observation: Observation,
    pub healthy: Option<bool>,
    /// Notes on the rollout, if there were any.
    pub noted: Option<Box<RolloutNotes>>,
    pub differs: BTreeSet<String>,
}

/// Processes that are still running old code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lingering {
    /// When the wait started.
    pub since: Monotonic,
    /// From the latest check.
    pub processes: Vec<String>,
}

/// Everything from `announced` on belongs to one order, except `orphan_reported`.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    /// The order that `announced` and the fields from `placed` on belong to.
    generation: Option<Generation>,
    /// Health checks before this time do not count toward a bake. Set when the agent starts, and when a new version or
    /// VM boot is verified.
    pub health_from: Monotonic,
    /// The driver's liveness has reported the verified VM boot, so liveness alone determines whether that VM is gone.
    pub boot_seen: bool,
    /// When traffic was last switched to the current instance.
    pub handed_over: Monotonic,
    /// The old instance has had no connections since the last effect.
    pub old_is_idle: bool,
    /// The last repair was by overlap, and the host has not been intact since.
    pub repair_overlapped: bool,
    /// Consecutive observations that could not determine what is running.
    pub unknown_observations: u32,
    /// When the first of them began.
    pub unknown_since: Option<Monotonic>,
    /// From the latest successful observation.
    pub last_permanent: Option<Revision>,
    /// From the latest observation that found a running version.
    pub last_running: Option<Revision>,
    /// The app was seen running since this process started, or since it was stopped by order.
    pub seen_up: bool,
    /// The app was stopped by order, so its host keeps it down when it boots.
    pub stays_stopped: bool,
    /// The app was stopped by order, and has not run since.
    pub was_stopped: bool,
    /// Consecutive failed starts.
    pub start_failures: u32,
    /// Set if the host, not the release, caused the last failed start or installation.
    pub accident: Option<Accident>,
    /// Kept until the state shows it, or another order arrives.
    pub announced: Option<Announcement>,
    /// The rollout whose orphan rollback has been reported to the cluster.
    pub orphan_reported: Option<RolloutId>,
    /// The release is in the release root.
    pub placed: bool,
    /// Why the last attempt to fetch the release failed.
    pub cannot_fetch: Option<String>,
    /// Failed attempts to place the release, for reasons on this host.
    pub place_failures: u32,
    /// Why the agent gave up placing the release.
    pub place_failed: Option<String>,
    pub checks: Option<Vec<Check>>,
    /// The driver reported a successful installation.
    pub installed: bool,
    /// Why the driver declined the hot upgrade at the last moment.
    pub needs_restart: Option<String>,
    /// Why verification of the new version failed.
    pub verify_failed: Option<Cause>,
    /// The number of consecutive times that this host refused to start a rollback strategy.
    pub strategy_refusals: u32,
    /// A rollback by restart has restored the old version and started it. The VM may not have come up.
    pub restarted_old: bool,
    /// The VM boot in which old code has been drained.
    pub drained: Option<BootNonce>,
    pub lingering: Option<Lingering>,
    /// Why old code cannot be drained.
    pub drain_failed: Option<Cause>,
    /// The app was stopped permanently.
    pub retired: bool,
    /// The last report that the cluster accepted or permanently rejected.
    pub answered: Option<Report>,
    /// The host was not allowed to run the app at some time during this order.
    pub has_lacked_lease: bool,
}

impl Memory {
    #[must_use]
    pub fn new(now: Monotonic) -> Self {
        Self { health_from: now, handed_over: now, ..Self::default() }
    }

    /// Forgets everything that belongs to another order.
    pub fn switch_order(&mut self, generation: Option<Generation>) {
        if self.generation == generation {
            return;
        }
        let old = std::mem::replace(self, Self::new(self.health_from));
        self.generation = generation;
        self.boot_seen = old.boot_seen;
        self.handed_over = old.handed_over;
        self.repair_overlapped = old.repair_overlapped;
        self.unknown_observations = old.unknown_observations;
        self.unknown_since = old.unknown_since;
        self.last_permanent = old.last_permanent;
        self.last_running = old.last_running;
        self.seen_up = old.seen_up;
        self.stays_stopped = old.stays_stopped;
        self.was_stopped = old.was_stopped;
        self.start_failures = old.start_failures;
        self.accident = old.accident;
        self.orphan_reported = old.orphan_reported;
    }

    /// Discards health results from before `now`, for a new version or VM boot.
    pub const fn discard_earlier_health(&mut self, now: Monotonic) {
        self.health_from = now;
        self.boot_seen = false;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Requests to the cluster. They are cheap, and a new leader is waiting for them.
    Cluster,
    Observe,
    Place,
    Effect,
    /// The steps of an overlap, which follow an installation immediately.
    Slots,
    Prove,
    Repair,
    Start,
}

impl Kind {
    pub(super) const fn of(action: &Action) -> Self {
        match action {
            Action::Attempt(attempt) => match attempt {
                Attempt::Report { .. }
                | Attempt::ReportOrphan { .. }
                | Attempt::Announce { .. }
                | Attempt::ReportGone => Self::Cluster,
                Attempt::Observe => Self::Observe,
                Attempt::Place { .. } | Attempt::Preflight { .. } => Self::Place,
                Attempt::Verify { .. } | Attempt::Drain { .. } | Attempt::DrainOld => Self::Prove,
            },
            Action::Effect(effect) => Self::of_effect(effect),
            Action::Wait { .. } => Self::Observe,
        }
    }

    pub(super) const fn of_effect(effect: &Effect) -> Self {
        match effect {
            Effect::Install { .. }
            | Effect::Commit { .. }
            | Effect::RollBack { .. }
            | Effect::Stop
            | Effect::Retire { .. } => Self::Effect,
            Effect::HandOver { .. } | Effect::SwapSlots | Effect::EndOld => Self::Slots,
            Effect::Repair { .. } | Effect::Replace { .. } => Self::Repair,
            Effect::Start => Self::Start,
        }
    }

    /// The initial and maximum delay. A lost leader is replaced within a second or two, so requests to the cluster back
    /// off for only a fraction of that.
    const fn delays(self) -> (Duration, Duration) {
        match self {
            Self::Cluster => (Duration::from_millis(20), Duration::from_millis(250)),
            Self::Observe => (Duration::from_millis(50), Duration::from_secs(5)),
            Self::Place => (Duration::from_millis(250), Duration::from_secs(15)),
            Self::Effect | Self::Slots | Self::Prove => (Duration::from_millis(200), Duration::from_secs(15)),
            Self::Repair => (Duration::from_secs(1), Duration::from_secs(300)),
            Self::Start => (Duration::from_millis(500), Duration::from_secs(60)),
        }
    }
}

/// For each kind, the number of consecutive failures and the end of the delay.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: BTreeMap<Kind, (u32, Monotonic)>,
}

impl Backoff {
    pub(super) fn blocked(&self, kind: Kind, now: Monotonic) -> Option<Monotonic> {
        self.failures.get(&kind).map(|(_, until)| *until).filter(|until| *until > now)
    }

    pub(super) fn failed(&mut self, kind: Kind, now: Monotonic) {
        let (first, longest) = kind.delays();
        let (count, until) = self.failures.entry(kind).or_insert((0, now));
        *until = now + first.saturating_mul(2_u32.saturating_pow(*count)).min(longest);
        *count = count.saturating_add(1);
    }

    /// Ends the current delay at `latest`, if it would last longer.
    pub(super) fn shorten(&mut self, kind: Kind, latest: Monotonic) {
        self.failures.entry(kind).and_modify(|(_, until)| *until = latest.min(*until));
    }

    pub(super) fn succeeded(&mut self, kind: Kind) {
        self.failures.remove(&kind);
    }

    /// A new order resets all delays except those for repairs and starts, which protect the app.
    pub(super) fn clear(&mut self) {
        self.failures.retain(|kind, _| matches!(kind, Kind::Start | Kind::Repair));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_longest_and_success_ends_them() {
        let mut backoff = Backoff::default();
        let now = Monotonic::default();
        let delay = |backoff: &Backoff| backoff.blocked(Kind::Cluster, now).map(|until| until.since(now));
        assert_eq!(delay(&backoff), None);
        let mut seen = Vec::new();
        for _ in 0..6 {
            backoff.failed(Kind::Cluster, now);
            seen.push(delay(&backoff).unwrap().as_millis());
        }
        assert_eq!(seen, [20, 40, 80, 160, 250, 250]);
        assert_eq!(backoff.blocked(Kind::Observe, now), None);
        let over = now + Duration::from_millis(250);
        assert_eq!(backoff.blocked(Kind::Cluster, over), None, "it waits until then, and no longer");
        backoff.succeeded(Kind::Cluster);
        assert_eq!(delay(&backoff), None);
    }

    #[test]
    fn a_new_order_ends_all_delays_except_those_of_repairs_and_starts() {
        let now = Monotonic::default();
        for (kind, kept) in [
            (Kind::Cluster, false),
            (Kind::Observe, false),
            (Kind::Place, false),
            (Kind::Effect, false),
            (Kind::Prove, false),
            (Kind::Repair, true),
            (Kind::Start, true),
        ] {
            let mut backoff = Backoff::default();
            backoff.failed(kind, now);
            backoff.clear();
            assert_eq!(backoff.blocked(kind, now).is_some(), kept, "{kind:?}");
        }
    }
}
