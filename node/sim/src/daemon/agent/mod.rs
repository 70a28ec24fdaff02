//! The agent of one app on one host. Runs the daemon's own [`Work`], whose tasks complete as events instead of futures.

mod gates;
mod healing;
mod route;
mod running;
mod tasks;

use super::calls::{CallResult, Caller};
use super::context::Context;
use super::output::{CallId, DaemonOutput};
use crate::clock::earliest;
use crate::genesis::is_clustered;
use crate::host::{HealthMonitor, HostEvent, OperationResult, SimulatedApp};
use crate::promises::{
    StepInputs, a_step_is_not_canceled_for_being_slow, an_effect_does_not_outlast_a_newer_order,
    an_effect_has_half_a_minute_to_end, orphan_deadline,
};
use gates::Gates;
use healing::{Healing, Vitals};
use relupd::agent::ledger_file;
use relupd::health::Health;
use relupd_core::agent::ContextError;
use relupd_core::agent::core::{Core, Snapshot};
use relupd_core::agent::ledger::LedgerEntry;
use relupd_core::agent::outcome::Ended;
use relupd_core::agent::work::{NextTask, TaskResult, Work};
use relupd_core::driver::{DriverError, Liveness, Revision};
use relupd_core::format::Format;
use relupd_core::gates::PeerBaseline;
use relupd_core::ids::{AppName, Generation, NodeId};
use relupd_core::instance::{Contact, InstanceState};
use relupd_core::spec::{AppSpec, HealthPolicy};
use relupd_core::state::ClusterState;
use relupd_core::state::app::{App, Instance, Order};
use relupd_core::state::command::Command;
use relupd_core::storage::HostData;
use relupd_sys::clock::Monotonic;
use route::RouteKeeper;
use running::{EffectEvidence, RunningTask};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The pause after an agent has taken too many steps without waiting; the shortest time that the simulator uses.
const SPIN_PAUSE: Duration = Duration::from_millis(1);

pub struct Agent {
    app: AppName,
    work: Work,
    running: Option<RunningTask>,
    monitor: HealthMonitor,
    gates: Gates,
    /// `None` unless the app is clustered.
    healing: Option<Healing>,
    /// `None` if the app is not behind the proxy.
    route: Option<RouteKeeper>,
    /// When the current round of health checks completes.
    probe_ends: Option<Monotonic>,
    reports_data_at: Monotonic,
    seen: Option<(Arc<ClusterState>, Health)>,
    had_permit: bool,
    evidence: EffectEvidence,
    /// The newest order, and when it arrived.
    ordered: (Option<Generation>, Monotonic),
    paused_until: Option<Monotonic>,
    liveness_changes: u64,
    /// As they were when the running task began.
    inputs: StepInputs,
    observation_took: Duration,
}

impl Agent {
    /// Opens an app as the daemon's worker does: it reads the ledger first.
    pub fn open(me: NodeId, spec: &AppSpec, state: &ClusterState, context: &mut Context<'_>) -> Self {
        let now = context.now;
        let app = spec.name.clone();
        let instance = state.apps.get(&app).and_then(|app| app.instances.get(&me));
        let newest = instance.and_then(|instance| instance.assignment.as_ref()).map(|order| order.generation);
        let (entry, problem) = match context.ledgers.get(&app) {
            None => (LedgerEntry::default(), None),
            Some(bytes) => ledger_file::recover(bytes, newest),
        };
        if let Some(reason) = problem {
            context.log(|| format!("{app}: the ledger is unreadable: {reason}"));
            context.write_ledger(&app, &entry);
        }
        let liveness = context.app(&app).map_or(Liveness::Unknown, SimulatedApp::liveness);
        let runs = instance.and_then(|instance| last_seen(instance));
        let policy = state.apps.get(&app).map_or(&spec.health, |known| health_of(known, runs.as_ref()));
        let mut monitor = HealthMonitor::new(policy.clone());
        monitor.liveness_changed(now, &liveness);
        let core = Core::new(me, spec.clone(), context.host_boot.clone(), entry, liveness, now);
        Self {
            work: Work::new(core),
            running: None,
            monitor,
            gates: Gates::default(),
            healing: is_clustered(spec).then(Healing::default),
            route: spec.is_behind_proxy().then(RouteKeeper::default),
            probe_ends: None,
            reports_data_at: now,
            seen: None,
            had_permit: true,
            evidence: EffectEvidence::default(),
            ordered: (newest, now),
            paused_until: None,
            liveness_changes: 0,
            inputs: StepInputs::default(),
            observation_took: Duration::ZERO,
            app,
        }
    }

    /// Whether the app has to be reopened.
    pub fn has_left(&self) -> bool {
        self.work.has_left()
    }

    /// The ledger that is being written now.
    pub fn is_writing(&self) -> Option<&LedgerEntry> {
        match &self.running {
            Some(RunningTask::Write { entry, .. }) => Some(entry),
            _ => None,
        }
    }

    /// Whether the agent is changing its host, or is about to.
    pub fn is_changing(&self) -> bool {
        self.work.is_changing()
    }

    /// Its answer to a peer, and the kinds of crashes that may rightly be in it.
    pub fn baseline(&self) -> (Option<PeerBaseline>, &BTreeSet<String>) {
        (self.gates.monitor.baseline(), self.gates.evidence.known_kinds())
    }

    fn heal(&mut self, state: &ClusterState, context: &mut Context<'_>) {
        let Some(healing) = self.healing.as_mut().filter(|healing| context.now >= healing.due) else {
            return;
        };
        let liveness = context.app(&self.app).map_or(Liveness::Unknown, SimulatedApp::liveness);
        let vitals = Vitals {
            app: &self.app,
            state: InstanceState::of(&liveness, Contact::Normal, self.monitor.health()),
            is_changing: self.work.is_changing(),
            crashes: self.gates.monitor.harms().unwrap_or_default(),
        };
        healing.step(&vitals, state, context);
    }

    /// Simulated apps keep no data, but a new host waits until the cluster knows that.
    fn report_data(&mut self, state: &ClusterState, context: &mut Context<'_>) {
        let own = state.apps.get(&self.app).and_then(|app| app.instances.get(&context.me));
        let is_wanted =
            own.is_some_and(|own| own.data.as_ref().map_or(own.settled.is_some(), |data| data.is_outdated));
        if is_wanted && state.format >= Format::OF_0_7 && context.now >= self.reports_data_at {
            self.reports_data_at = context.now + Duration::from_secs(2);
            let report =
                Command::ReportData { node: context.me, app: self.app.clone(), data: HostData::default() };
            context.propose(Caller::StageReport, report);
        }
    }

    fn follow_activity(&mut self, snapshot: &Snapshot, context: &mut Context<'_>) {
        let activity = self.work.core().activity(snapshot);
        if let Some(healing) = &mut self.healing {
            healing.switch(activity.clone(), context.now);
        }
        self.gates.switch(activity, &self.app, context);
    }

    /// Runs until the agent has to wait.
    pub fn step(&mut self, state: &Arc<ClusterState>, context: &mut Context<'_>) {
        self.run_health_checks(context);
        self.report_data(state, context);
        if let Some(route) = &mut self.route {
            route.step(&self.app, state, self.monitor.health(), context);
        }
        if self.gates.step(&self.app, context) || self.had_permit != self.has_permit(context) {
            self.seen = None;
        }
        self.heal(state, context);
        let now = context.now;
        if self.paused_until.take_if(|until| now >= *until).is_none() && self.paused_until.is_some() {
            return;
        }
        // Each step either waits or makes progress. More steps than this at one moment are an endless loop.
        for _ in 0..64 {
            let is_due = self.work.due().is_some_and(|due| now >= due);
            if let Some(answer) = self.elapsed_task(context) {
                self.answer(answer, state, context);
            } else if is_due || self.has_changes(state) {
                let snapshot = self.snapshot(state, context);
                let next = self.work.look(&snapshot);
                self.follow_activity(&snapshot, context);
                self.follow(next, state, context);
            } else {
                self.check_waiting(context);
                return;
            }
        }
        context.log(|| format!("{}: the worker is spinning: {:?}", self.app, self.work));
        self.paused_until = Some(now + SPIN_PAUSE);
    }

    pub fn host_event(&mut self, event: HostEvent, context: &mut Context<'_>) {
        match event {
            HostEvent::Liveness(liveness) => {
                self.probe_ends = None;
                self.liveness_changes += 1;
                let has_ended = liveness == Liveness::Down && self.monitor.health().boot_nonce.is_some();
                if let Some(healing) = self.healing.as_mut().filter(|_| has_ended) {
                    healing.vm_ended(self.work.is_changing(), context.now);
                }
                self.monitor.liveness_changed(context.now, &liveness);
            }
            HostEvent::Ended { id, result } => {
                let is_it = |running: &mut RunningTask| matches!(running, RunningTask::Operation { id: own, .. } if *own == id);
                if let Some(RunningTask::Operation { action, began, .. }) = self.running.take_if(is_it) {
                    let state = context.member.view();
                    if let OperationResult::Done(Err(DriverError::NeedsRestart { .. })) = result {
                        self.count_decline(&state, context);
                        context.outputs.push(DaemonOutput::Declined { app: self.app.clone() });
                    }
                    let ended = running::ended(&action, result);
                    if matches!(ended, Ended::Observed(_)) {
                        self.observation_took = context.now.since(began);
                    }
                    if let Ended::Observed(Ok(seen)) = &ended
                        && let (Some(runs), Some(app)) = (seen.revision(), state.apps.get(&self.app))
                    {
                        self.judge_by(health_of(app, Some(runs)), context);
                    }
                    self.answer(self.task_result(&action, ended, context), &state, context);
                }
            }
        }
    }

    /// Health checks are part of the running revision's settings.
    fn judge_by(&mut self, policy: &HealthPolicy, context: &Context<'_>) {
        let liveness = context.app(&self.app).map_or(Liveness::Unknown, SimulatedApp::liveness);
        if self.monitor.judge_by(context.now, policy, &liveness) {
            self.probe_ends = None;
        }
    }

    pub fn call_ended(
        &mut self,
        id: CallId,
        answer: CallResult,
        state: &Arc<ClusterState>,
        context: &mut Context<'_>,
    ) {
        let is_it = |running: &mut RunningTask| running.call() == Some(id);
        let answer = match (self.running.take_if(is_it), answer) {
            (Some(RunningTask::Confirm { .. }), CallResult::Read { asked }) => {
                context.contact.proved(asked);
                TaskResult::Confirmed(true)
            }
            (Some(RunningTask::Confirm { .. }), _) => {
                // A failed read confirms nothing.
                self.evidence = EffectEvidence::default();
                TaskResult::Confirmed(false)
            }
            (Some(RunningTask::Call { action, .. }), answer) => {
                let answer = match answer {
                    CallResult::Command(outcome) => Ok(outcome),
                    CallResult::Changed | CallResult::Read { .. } | CallResult::Failed => {
                        Err(ContextError::NoQuorum { reason: "simulated".into() })
                    }
                };
                self.task_result(&action, Ended::Answered(answer), context)
            }
            _ => return,
        };
        self.answer(answer, state, context);
    }

    fn answer(&mut self, answer: TaskResult, state: &Arc<ClusterState>, context: &mut Context<'_>) {
        let snapshot = self.snapshot(state, context);
        let next = self.work.answer(answer, &snapshot);
        self.follow_activity(&snapshot, context);
        if self.work.prompts_health() {
            self.monitor.prompt(context.now);
        }
        self.follow(next, state, context);
    }

    /// An effect that is still running when a newer order arrives must end in time.
    fn check_waiting(&self, context: &mut Context<'_>) {
        let (order, arrived) = self.ordered;
        let began = self.running.as_ref().and_then(RunningTask::effect_began);
        if order.is_some() && began.is_some_and(|began| began < arrived) {
            let ends_after = self.work.due().map(|due| due.since(arrived));
            let broken = an_effect_does_not_outlast_a_newer_order(context.me, ends_after);
            context.outputs.extend(broken.map(DaemonOutput::Broken));
        }
    }

    fn follow(&mut self, next: NextTask, state: &Arc<ClusterState>, context: &mut Context<'_>) {
        let cut_off = self.running.as_ref().and_then(RunningTask::effect_began);
        if let Some(began) = cut_off.filter(|_| next != NextTask::Continue) {
            let broken = an_effect_has_half_a_minute_to_end(context.me, context.now.since(began));
            context.outputs.extend(broken.map(DaemonOutput::Broken));
        }
        let running = self.running.as_ref().filter(|_| next != NextTask::Continue);
        if let Some(attempt) = running.and_then(RunningTask::attempt) {
            let inputs = [self.inputs, self.step_inputs(state, context)];
            let broken = a_step_is_not_canceled_for_being_slow(context.me, &attempt, &next, inputs);
            context.outputs.extend(broken.map(DaemonOutput::Broken));
        }
        match next {
            NextTask::Continue => {}
            NextTask::Rest | NextTask::Leave => self.drop_task(context),
            NextTask::Begin(task) => {
                self.drop_task(context);
                self.inputs = self.step_inputs(state, context);
                self.running = Some(self.begin(task, state, context));
            }
        }
    }

    fn step_inputs(&self, state: &ClusterState, context: &Context<'_>) -> StepInputs {
        let order = self.work.core().order(state).filter(|order| order.order != Order::Prepare);
        let rollout = order.and_then(|order| state.rollout(order.rollout).ok());
        let deadline = rollout.and_then(|rollout| orphan_deadline(rollout, context.me));
        StepInputs {
            order: self.ordered.0,
            liveness_changes: self.liveness_changes,
            is_orphan: deadline.is_some_and(|deadline| context.contact.age(context.now) >= deadline),
        }
    }

    /// Drops the current task, and cancels its pending call or operation.
    pub fn drop_task(&mut self, context: &mut Context<'_>) {
        match self.running.take() {
            Some(RunningTask::Operation { id, .. }) => {
                let at = context.at;
                if let Some(app) = context.apps.get_mut(&self.app) {
                    app.cancel(at, id);
                }
            }
            Some(RunningTask::Confirm { call } | RunningTask::Call { call, .. }) => {
                context.calls.forget(call)
            }
            Some(RunningTask::Write { .. } | RunningTask::Fetch { .. }) | None => {}
        }
    }

    fn snapshot(&mut self, state: &Arc<ClusterState>, context: &Context<'_>) -> Snapshot {
        let snapshot = Snapshot {
            state: state.as_seen_by(context.me),
            health: self.monitor.health().clone(),
            judgement: self.gates.judgement.clone(),
            // Simulated apps have no Erlang distribution to lose.
            rejoin: None,
            liveness: context.app(&self.app).map_or(Liveness::Unknown, SimulatedApp::liveness),
            vm_contact: Contact::Normal,
            contact_age: context.contact.age(context.now),
            // Simulated hosts have no host variables.
            differs: BTreeSet::new(),
            has_permit: self.has_permit(context),
            now: context.now,
        };
        self.seen = Some((Arc::clone(state), snapshot.health.clone()));
        self.had_permit = snapshot.has_permit;
        let order = self.work.core().order(state).map(|order| order.generation);
        if order != self.ordered.0 {
            self.ordered = (order, context.now);
        }
        snapshot
    }

    fn has_permit(&self, context: &Context<'_>) -> bool {
        context.app(&self.app).is_none_or(|app| app.permit().allows(context.clock.local(context.at)))
    }

    fn has_changes(&self, state: &Arc<ClusterState>) -> bool {
        // `host_event` has already passed liveness on to the monitor.
        self.seen
            .as_ref()
            .is_none_or(|(seen, health)| !Arc::ptr_eq(seen, state) || health != self.monitor.health())
    }

    fn run_health_checks(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        if self.probe_ends.is_some_and(|at| now >= at) {
            self.probe_ends = None;
            let at = context.at;
            let failures = context.apps.get_mut(&self.app).map(|app| app.probe(at)).unwrap_or_default();
            self.monitor.answered(now, failures);
        }
        if self.monitor.next_round().is_some_and(|at| now >= at) {
            self.monitor.ask(now);
            let latency =
                context.apps.get_mut(&self.app).map(SimulatedApp::probe_latency).unwrap_or_default();
            self.probe_ends = Some(now + latency);
        }
    }

    /// When to call `step` even if nothing happens.
    pub fn next_due(&self) -> Option<Monotonic> {
        let work = match self.paused_until {
            Some(until) => Some(until),
            None => {
                self.work.due().into_iter().chain(self.running.as_ref().and_then(RunningTask::until)).min()
            }
        };
        let healing = self.healing.as_ref().map(|healing| healing.due);
        earliest([work, healing, self.gates.due, self.probe_ends, self.monitor.next_round()])
    }
}

/// The revision that the node last reported, or else the one that it settled on.
fn last_seen(instance: &Instance) -> Option<Revision> {
    let observed = instance.observed.as_ref().and_then(|seen| seen.revision().cloned());
    observed.or_else(|| instance.settled.as_ref().map(|settled| settled.revision()))
}

fn health_of<'a>(app: &'a App, runs: Option<&Revision>) -> &'a HealthPolicy {
    let settings = runs.and_then(|runs| app.settings.get(&runs.settings));
    settings.map_or(&app.spec.health, |spec| &spec.health)
}
