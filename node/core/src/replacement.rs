//! Decides when `health.restart_after` replaces an instance.
//!
//! A hung VM is a problem of its own host. An unhealthy one may only be reporting that its database is down, so it is
//! replaced only if a peer has been healthy for the whole time, and only when the cluster gives it the turn. Without
//! such a peer, it takes evidence that the instance is stuck. One that serves most of its requests is only busy.

use crate::clock::Monotonic;
use crate::ids::NodeId;
use crate::instance::InstanceState;
use crate::state::app::App;
use crate::state::release::RevisionId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

pub const MAX_ATTEMPTS: u32 = 3;

/// A replacement has helped once the instance has been healthy for this long.
pub const HELPED_AFTER: Duration = Duration::from_mins(5);

pub struct ReplacementFacts<'a> {
    /// As this node sees it: a drained node's apps are not running.
    pub app: &'a App,
    pub node: NodeId,
    pub state: InstanceState,
    /// The other nodes that are reachable and healthy now.
    pub healthy_peers: &'a BTreeSet<NodeId>,
    /// Its checks fail only for lack of an answer.
    pub is_unanswered: bool,
    /// `None` if nothing counts its requests.
    pub workload: Option<Workload>,
    /// Whether the VM has a process that is stuck; see [`crate::stuck`].
    pub is_stuck: bool,
    pub now: Monotonic,
}

/// Running totals of the requests that this host's instances have got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Workload {
    pub requests: u64,
    pub succeeded: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    NotDue,
    /// Replace it, unless it is writing a crash dump.
    Hung,
    /// Replace it once `ClaimReplacement` is granted.
    Unhealthy,
    /// No instance is healthy, and this one is stuck. Its agent replaces it once `ClaimStuckReplacement` is granted.
    Stuck,
    /// Tell the operators that replacing it does not help. This is returned once.
    GiveUp,
}

/// The replacements that have not helped. They outlast the daemon, but not a reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempts {
    /// A deploy or a restart starts the count over.
    revision: Option<RevisionId>,
    count: u32,
    pub has_given_up: bool,
}

#[derive(Debug, Default)]
pub struct Replacer {
    pub attempts: Attempts,
    failing_since: Option<Monotonic>,
    healthy_since: Option<Monotonic>,
    peers_healthy_since: BTreeMap<NodeId, Monotonic>,
    /// The recent totals while the instance has been failing, oldest first.
    workloads: VecDeque<(Monotonic, Workload)>,
    /// When it was last spared for being busy. The wait then starts over.
    spared_at: Option<Monotonic>,
}

impl Replacer {
    #[must_use]
    pub fn new(attempts: Attempts) -> Self {
        Self { attempts, ..Self::default() }
    }

    /// Call this about once a second.
    pub fn decide(&mut self, facts: &ReplacementFacts<'_>) -> Replacement {
        let ReplacementFacts { app, node, state, now, .. } = *facts;
        self.observe(facts);
        let restart_after = if is_replaceable(app, node) { app.spec.restart_after } else { None };
        let Some(restart_after) = restart_after else {
            self.failing_since = None;
            return Replacement::NotDue;
        };
        let is_exhausted = self.attempts.count >= MAX_ATTEMPTS;
        let wait =
            if is_exhausted { restart_after } else { restart_after.saturating_mul(1 << self.attempts.count) };
        let has_lasted = |since: &Monotonic| now.since(*since) >= wait;
        let is_local = self.peers_healthy_since.values().any(has_lasted);
        let due = match state {
            // A VM that is slow to boot is silent too.
            InstanceState::Hung { silent_for } if silent_for >= wait.max(app.spec.health.start_grace) => {
                Replacement::Hung
            }
            InstanceState::Unhealthy if is_local && self.failing_since.iter().any(has_lasted) => {
                Replacement::Unhealthy
            }
            InstanceState::Unhealthy
                if is_stuck_alone(facts) && self.failing_since.iter().any(has_lasted) =>
            {
                Replacement::Stuck
            }
            _ => return Replacement::NotDue,
        };
        if !self.spared_at.iter().all(has_lasted) {
            return Replacement::NotDue;
        }
        // Without a healthy peer, an instance that serves its visitors is better than any that may not start.
        if (facts.is_unanswered || due == Replacement::Stuck) && self.serves_most_requests() {
            self.spared_at = Some(now);
            return Replacement::NotDue;
        }
        if !is_exhausted {
            return due;
        }
        if self.attempts.has_given_up {
            return Replacement::NotDue;
        }
        self.attempts.has_given_up = true;
        Replacement::GiveUp
    }

    /// Call this before the instance is stopped.
    pub fn count_attempt(&mut self) {
        self.attempts.count += 1;
        self.failing_since = None;
    }

    /// False if it gets no requests.
    fn serves_most_requests(&self) -> bool {
        let Some(((_, first), (_, last))) = self.workloads.front().zip(self.workloads.back()) else {
            return false;
        };
        let requests = last.requests.saturating_sub(first.requests);
        requests > 0 && last.succeeded.saturating_sub(first.succeeded) > requests / 2
    }

    /// Only the second half of a wait counts, because requests still arrive until the peers have taken over.
    fn observe_workload(
        &mut self,
        &ReplacementFacts { app, state, workload, now, .. }: &ReplacementFacts<'_>,
    ) {
        if !state.is_failing() {
            self.workloads.clear();
            self.spared_at = None;
            return;
        }
        let window = app.spec.restart_after.unwrap_or_default() / 2;
        self.workloads.extend(workload.map(|workload| (now, workload)));
        self.workloads.retain(|(at, _)| now.since(*at) <= window);
    }

    fn observe(&mut self, facts: &ReplacementFacts<'_>) {
        let ReplacementFacts { app, node, state, healthy_peers, now, .. } = *facts;
        self.observe_workload(facts);
        self.failing_since = state.is_failing().then(|| self.failing_since.unwrap_or(now));
        self.healthy_since = (state == InstanceState::Healthy).then(|| self.healthy_since.unwrap_or(now));
        self.peers_healthy_since.retain(|peer, _| healthy_peers.contains(peer));
        for peer in healthy_peers {
            self.peers_healthy_since.entry(*peer).or_insert(now);
        }
        let revision = app.instances.get(&node).and_then(|own| own.settled.as_ref());
        let has_recovered = self.healthy_since.is_some_and(|since| now.since(since) >= HELPED_AFTER);
        if has_recovered || revision != self.attempts.revision.as_ref() {
            self.attempts = Attempts { revision: revision.cloned(), ..Attempts::default() };
        }
    }
}

fn is_stuck_alone(facts: &ReplacementFacts<'_>) -> bool {
    facts.is_stuck && facts.healthy_peers.is_empty() && facts.app.restarts_stuck()
}

/// A rollout judges the instances that it has changed, and must see them fail.
#[must_use]
pub fn is_replaceable(app: &App, node: NodeId) -> bool {
    let is_settled =
        app.instances.get(&node).is_some_and(|own| own.settled.is_some() && !own.may_be_on_trial());
    is_settled && app.running && !app.ends_on(node)
}
