//! Follows the exits and the health of an instance, to tell what a rollout on other nodes has done to it.

use super::activity::{Activity, Part};
use crate::clock::Monotonic;
use crate::ids::RolloutId;
use crate::instance::Exit;
use crate::state::rollout::harm::{Excuse, Harm, Symptom};
use std::time::Duration;

/// An instance is stable once it has neither exited nor failed its checks for this long. What an earlier rollout did
/// to it does not count, or a second attempt would pass.
const STABLE_AFTER: Duration = Duration::from_mins(10);

/// An instance that exits again and again is healthy in between.
const RECOVERED_AFTER: Duration = Duration::from_secs(8);

const MAX_REASON_BYTES: usize = 300;

#[derive(Debug, Default)]
pub struct Stability {
    activity: Activity,
    is_healthy: bool,
    /// Why the instance is failing now.
    failure: Option<String>,
    /// That failure began during a rollout, and may have outlasted it.
    fails_since_rollout: bool,
    /// The last exit or failure outside of a rollout.
    unstable_at: Option<Monotonic>,
    rollout: Option<InRollout>,
}

/// What has happened since a rollout began.
#[derive(Debug)]
struct InRollout {
    id: RolloutId,
    was_stable: bool,
    /// The plan has already said that it fails its checks.
    was_failing: bool,
    /// Their number, and the last one.
    exits: Option<(u32, Exit, Monotonic)>,
    failure: Option<String>,
}

impl Stability {
    pub fn switch(&mut self, next: Activity, now: Monotonic) {
        self.note_failure(now);
        let unchanged_in = match &next {
            Activity::Exposed(subject, Part::Unchanged) => Some(subject.rollout),
            _ => None,
        };
        if unchanged_in != self.rollout.as_ref().map(|rollout| rollout.id) {
            // A daemon that starts during a rollout may be on a host that has just booted.
            let is_known = self.activity != Activity::Unknown;
            let is_calm = self.unstable_at.is_none_or(|at| now.since(at) >= STABLE_AFTER);
            let was_failing = self.failure.is_some();
            let was_stable = is_known && is_calm && !was_failing;
            self.rollout =
                unchanged_in.map(|id| InRollout { id, was_stable, was_failing, exits: None, failure: None });
        }
        self.activity = next;
    }

    /// `failure` says why a running instance fails its checks or does not respond.
    pub fn observe(&mut self, is_healthy: bool, failure: Option<&str>, now: Monotonic) {
        self.note_failure(now);
        self.is_healthy = is_healthy;
        self.failure =
            failure.map(|reason| reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].to_owned());
        self.note_failure(now);
    }

    /// The VM has exited, although relupd did not stop it.
    pub fn exited(&mut self, exit: Exit, now: Monotonic) {
        self.is_healthy = false;
        if let Some(rollout) = &mut self.rollout {
            let earlier = rollout.exits.map_or(0, |(times, ..)| times);
            rollout.exits = Some((earlier.saturating_add(1), exit, now));
        } else if self.is_outside_rollouts() {
            self.unstable_at = Some(now);
        }
    }

    fn note_failure(&mut self, now: Monotonic) {
        let Some(reason) = &self.failure else {
            self.fails_since_rollout = false;
            return;
        };
        if let Some(rollout) = &mut self.rollout {
            rollout.failure.get_or_insert_with(|| reason.clone());
            self.fails_since_rollout |= !rollout.was_failing;
        } else if self.is_outside_rollouts() && !self.fails_since_rollout {
            self.unstable_at = Some(now);
        }
    }

    const fn is_outside_rollouts(&self) -> bool {
        matches!(
            self.activity,
            Activity::Unknown | Activity::Running(_) | Activity::Exposed(_, Part::Preparing)
        )
    }

    /// What to report, together with these `crashes`. `None` unless a rollout is changing other nodes.
    #[must_use]
    pub fn report(&self, crashes: &[Harm], now: Monotonic) -> Option<(RolloutId, Vec<Harm>)> {
        let rollout = self.rollout.as_ref()?;
        let excuse = (!rollout.was_stable).then_some(Excuse::Unstable);
        let mut harms = Vec::new();
        if let Some((times, exit, at)) = rollout.exits {
            let is_ongoing = !self.is_healthy || now.since(at) < RECOVERED_AFTER;
            harms.push(Harm {
                symptom: Symptom::Exited { times, cause: exit.to_string() },
                is_ongoing,
                excuse,
            });
        }
        if !rollout.was_failing
            && let Some(reason) = rollout.failure.clone()
        {
            harms.push(Harm { symptom: Symptom::Unhealthy { reason }, is_ongoing: !self.is_healthy, excuse });
        }
        harms.extend(crashes.iter().map(|crash| Harm { excuse, ..crash.clone() }));
        Some((rollout.id, harms))
    }
}
