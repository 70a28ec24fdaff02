//! The leader's loops. They are the real state machines, whose proposals complete as events instead of futures.

use super::calls::{CallResult, Caller};
use super::context::{Context, PROPOSE_TIMEOUT};
use super::output::CallId;
use jiff::tz::TimeZone;
use relupd::cluster::{raft_members, silence};
use relupd_core::rollout::UNREACHABLE_AFTER;
use relupd_core::rollout::reconciler::{self, Reconciler};
use relupd_core::scheduler::{Outlook, REVIEW_EVERY, Scheduler, has_work};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_raft::voter_keeper::{VoterAction, VoterKeeper};
use relupd_raft::voters::VoterSettings;
use relupd_sys::clock::Monotonic;
use std::sync::Arc;

/// Runs the reconciler while this daemon leads.
#[derive(Default)]
pub(super) struct ReconcilerLoop {
    work: Option<Reconciler>,
    call: Option<CallId>,
}

impl ReconcilerLoop {
    pub(super) fn step(&mut self, state: &Arc<ClusterState>, context: &mut Context<'_>) {
        if self.call.is_some() {
            return;
        }
        if !context.member.leadership().is_self {
            self.work = None;
            return;
        }
        let work = self.work.get_or_insert_with(|| {
            context.log(|| "becomes leader".to_owned());
            Reconciler::default()
        });
        if !work.is_due(state, context.now) {
            return;
        }
        let now = context.now;
        let silence = silence(&context.member.status(), context.me, state, now);
        let next = context.wall_times.measure(|| work.turn(state, &silence, now));
        context.coverage.waits(work.waits().values().flatten());
        if let reconciler::Next::Propose(command) = next {
            context.log(|| format!("decides {command:?}"));
            let actor = Actor::Reconciler(context.me);
            self.call = Some(context.propose_as(Caller::Reconciler, actor, command));
        }
    }

    pub(super) fn answered(&mut self, id: CallId, answer: CallResult, context: &Context<'_>) {
        if self.call.take_if(|call| *call == id).is_none() {
            return;
        }
        let outcome = match answer {
            CallResult::Command(outcome) => Some(outcome),
            CallResult::Changed | CallResult::Read { .. } | CallResult::Failed => None,
        };
        if let Some(work) = &mut self.work {
            work.answer(outcome.as_ref(), context.now);
        }
    }

    pub(super) fn next_due(&self) -> Option<Monotonic> {
        if self.call.is_some() { None } else { self.work.as_ref()?.due() }
    }
}

/// Runs the scheduler while this daemon leads.
#[derive(Default)]
pub(super) struct SchedulerLoop {
    /// With the time of its next review.
    work: Option<(Scheduler, Monotonic)>,
    calls: Vec<CallId>,
}

impl SchedulerLoop {
    pub(super) fn step(&mut self, state: &ClusterState, context: &mut Context<'_>) {
        if !context.member.leadership().is_self || !has_work(state) {
            self.work = None;
            return;
        }
        let now = context.now;
        let (scheduler, due) = self.work.get_or_insert_default();
        if now < *due || !self.calls.is_empty() {
            return;
        }
        *due = now + REVIEW_EVERY;
        let silence = silence(&context.member.status(), context.me, state, now);
        let reachable = silence.iter().filter(|(_, silent)| **silent < UNREACHABLE_AFTER);
        let free_memory = &reachable.map(|(node, _)| (*node, 0)).collect();
        let zones = &|_: &str| Some(TimeZone::UTC);
        for command in scheduler
            .review(state, &Outlook { silence: &silence, free_memory, zones, now, wall: context.wall() })
        {
            self.calls.push(context.propose_as(Caller::Scheduler, Actor::Reconciler(context.me), command));
        }
    }

    pub(super) fn answered(&mut self, id: CallId) {
        self.calls.retain(|call| *call != id);
    }

    pub(super) fn next_due(&self) -> Option<Monotonic> {
        self.work.as_ref().filter(|_| self.calls.is_empty()).map(|(_, due)| *due)
    }
}

/// Runs the voter keeper while this daemon leads.
#[derive(Default)]
pub(super) struct VoterLoop {
    work: Option<VoterKeeper>,
    call: Option<CallId>,
    seen: Option<Arc<ClusterState>>,
}

impl VoterLoop {
    pub(super) fn step(
        &mut self,
        state: &Arc<ClusterState>,
        settings: VoterSettings,
        context: &mut Context<'_>,
    ) {
        if self.call.is_some() {
            return;
        }
        if !context.member.leadership().is_self {
            self.work = None;
            return;
        }
        let work = self.work.get_or_insert_with(|| VoterKeeper::new(settings));
        let has_changed = self.seen.as_ref().is_none_or(|seen| !Arc::ptr_eq(seen, state));
        if context.now < work.due() && !has_changed {
            return;
        }
        self.seen = Some(Arc::clone(state));
        match work.next_action(&context.member.status(), raft_members(state), context.now) {
            VoterAction::Wait => {}
            VoterAction::Change(change) => {
                context.log(|| format!("voters: {change}"));
                let now = context.now;
                let call = context.calls.change_membership(Caller::Voters, change, now, PROPOSE_TIMEOUT);
                self.call = Some(call);
            }
            VoterAction::TransferLeadership { to } => {
                context.log(|| format!("voters: transfers leadership to {to}"));
                context.member.transfer(to, context.now);
            }
        }
        work.acted(context.now);
    }

    pub(super) fn answered(&mut self, id: CallId, now: Monotonic) {
        if self.call.take_if(|call| *call == id).is_some()
            && let Some(work) = &mut self.work
        {
            work.acted(now);
        }
    }

    pub(super) fn next_due(&self) -> Option<Monotonic> {
        if self.call.is_some() { None } else { self.work.as_ref().map(VoterKeeper::due) }
    }
}
