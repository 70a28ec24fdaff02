//! A daemon's main loop: each round steps every component and dispatches the results.

use super::agent::Agent;
use super::calls::{CallResult, Caller};
use super::output::{CallId, DaemonOutput};
use super::{Daemon, DaemonDied, HostAccess, Rest, SentMessage, contact_due};
use crate::host::HostEvent;
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_sys::clock::Monotonic;
use std::sync::Arc;
use std::time::Duration;

impl Daemon {
    /// Does all the work that is due.
    pub fn run(&mut self, now: Duration, access: &mut HostAccess<'_>) -> Result<(), DaemonDied> {
        self.disk.model().step_began = now;
        let ran = self.run_until_idle(now, access);
        // Messages that were sent before a commit failed are still delivered.
        self.collect_messages();
        ran
    }

    fn run_until_idle(&mut self, now: Duration, access: &mut HostAccess<'_>) -> Result<(), DaemonDied> {
        let local = self.monotonic(access.clock, now);
        let died = |error: relupd_raft::MemberError| DaemonDied(format!("{error}"));
        let has_ticked = local >= self.next_tick;
        if has_ticked {
            // Like the real daemon, catch up by only one tick after a pause.
            self.next_tick = local + self.settings.options.tick;
            let timeout = self.election_timeout(local);
            self.member.tick(timeout, local).map_err(died)?;
        }
        let has_host_events = self.receive_host_events(now, access);
        self.member.process_ready(local).map_err(died)?;
        if has_ticked && self.upkeep.is_due(&self.member, local) {
            let state = self.member.view();
            let (mut context, parts) = self.context(now, access);
            parts.upkeep.step(&state, &mut context);
        }
        if !has_host_events && self.is_resting(local) {
            return Ok(());
        }
        for _ in 0..1000 {
            let needs_more = self.round(now, access);
            let state = self.member.view();
            self.rest =
                Some(Rest { leadership: self.member.leadership(), until: self.work_due(&state), state });
            self.member.process_ready(local).map_err(died)?;
            if !needs_more {
                break;
            }
        }
        Ok(())
    }

    /// Most events are heartbeats, which concern only raft.
    fn is_resting(&self, now: Monotonic) -> bool {
        self.calls.is_empty()
            && self.rest.as_ref().is_some_and(|rest| {
                rest.until.is_none_or(|until| now < until)
                    && rest.leadership == self.member.leadership()
                    && Arc::ptr_eq(&rest.state, self.member.state())
            })
    }

    /// When a component other than raft has work to do even if nothing happens.
    fn work_due(&self, state: &ClusterState) -> Option<Monotonic> {
        let contact =
            contact_due(self.contact_read_at, state, self.me).filter(|_| self.contact_call.is_none());
        let loops = [
            self.reconciler.next_due(),
            self.voters_loop.next_due(),
            self.tasks_loop.next_due(),
            self.scheduler.next_due(),
            self.leases.next_due(),
            self.runs.next_due(),
            contact,
        ];
        self.agents.values().filter_map(Agent::next_due).chain(loops.into_iter().flatten()).min()
    }

    /// Steps every component once. Returns whether another round is needed.
    pub(super) fn round(&mut self, now: Duration, access: &mut HostAccess<'_>) -> bool {
        let local = self.monotonic(access.clock, now);
        let answers = self.calls.step(&mut self.member, local, self.settings.options.tick, &mut self.outputs);
        let state = self.member.view();
        self.open_agents(&state, now, access);
        let any = !answers.is_empty();
        for (id, caller, answer) in answers {
            self.dispatch(id, caller, answer, &state, now, access);
        }
        let (mut context, parts) = self.context(now, access);
        parts.leases.step(&state, parts.voter_settings.max_voters, &mut context);
        for agent in parts.agents.values_mut() {
            agent.step(&state, &mut context);
        }
        if state.is_live() {
            parts.reconciler.step(&state, &mut context);
        }
        parts.voters_loop.step(&state, parts.voter_settings, &mut context);
        if state.is_live() {
            parts.tasks_loop.step(&state, &mut context);
            parts.scheduler.step(&state, &mut context);
            parts.runs.step(&state, &mut context);
        }
        let is_due = contact_due(*parts.contact_read_at, &state, context.me).is_none_or(|due| local >= due);
        if parts.contact_call.is_none() && is_due {
            *parts.contact_call = Some(context.read(Caller::Contact));
        }
        // A call that starts in this round completes in the next one at the earliest.
        any || self.agents.values().any(Agent::has_left)
            || self.calls.next_due().is_some_and(|due| due <= local)
    }

    pub(super) fn dispatch(
        &mut self,
        id: CallId,
        caller: Caller,
        answer: CallResult,
        state: &Arc<ClusterState>,
        now: Duration,
        access: &mut HostAccess<'_>,
    ) {
        let (mut context, parts) = self.context(now, access);
        match caller {
            Caller::Agent(app) => {
                if let Some(agent) = parts.agents.get_mut(&app) {
                    agent.call_ended(id, answer, state, &mut context);
                }
            }
            Caller::StageReport => {}
            Caller::Upkeep => parts.upkeep.answered(id),
            Caller::Reconciler => parts.reconciler.answered(id, answer, &context),
            Caller::Voters => parts.voters_loop.answered(id, context.now),
            Caller::Task(app) => parts.tasks_loop.answered(&app, id, &answer, context.now),
            Caller::Lease(app) => parts.leases.answered(&app, id, &answer, &mut context),
            Caller::Scheduler => parts.scheduler.answered(id),
            Caller::Run => parts.runs.answered(id),
            Caller::Contact => {
                if let CallResult::Read { asked } = answer {
                    context.contact.proved(asked);
                }
                *parts.contact_call = None;
                *parts.contact_read_at = Some(context.now);
            }
            Caller::Operator(client) => match answer {
                CallResult::Command(outcome) => {
                    context.outputs.push(DaemonOutput::Operator { client, answer: Ok(outcome) });
                }
                CallResult::Read { .. } => {
                    context.outputs.push(DaemonOutput::OperatorRead { client, holds: true })
                }
                CallResult::Changed | CallResult::Failed => {
                    context.outputs.push(DaemonOutput::Operator { client, answer: Err(()) });
                }
            },
        }
    }

    /// Keeps one agent for each app that is placed here, and reopens an app after its spec has changed.
    pub(super) fn open_agents(
        &mut self,
        state: &Arc<ClusterState>,
        now: Duration,
        access: &mut HostAccess<'_>,
    ) {
        let same = self.placed_for.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, state));
        if !state.is_live() {
            return;
        }
        if same && !self.agents.values().any(|agent| agent.has_left()) {
            return;
        }
        self.placed_for = Some(Arc::clone(state));
        let me = self.me;
        let mut agents = std::mem::take(&mut self.agents);
        let (mut context, _) = self.context(now, access);
        agents.retain(|app, agent| {
            let here = state.apps.get(app).is_some_and(|app| app.instances.contains_key(&me));
            let stays = here && !agent.has_left();
            if !stays {
                agent.drop_task(&mut context);
            }
            if !here && let Some(host) = context.apps.get_mut(app) {
                host.remove_route();
            }
            stays
        });
        for (name, app) in &state.apps {
            let known = context.apps.contains_key(name);
            if known && app.instances.contains_key(&me) && !agents.contains_key(name) {
                agents.insert(name.clone(), Agent::open(me, &app.spec, state, &mut context));
            }
        }
        self.agents = agents;
    }

    /// Returns whether there were any.
    fn receive_host_events(&mut self, now: Duration, access: &mut HostAccess<'_>) -> bool {
        let mut events: Vec<(AppName, HostEvent)> = Vec::new();
        for (name, app) in access.apps.iter_mut() {
            events.extend(app.advance(now).into_iter().map(|event| (name.clone(), event)));
        }
        if events.is_empty() {
            return false;
        }
        let (mut context, parts) = self.context(now, access);
        for (name, event) in events {
            let Some(agent) = parts.agents.get_mut(&name) else { continue };
            if let HostEvent::Liveness(liveness) = &event {
                context.log(|| format!("{name}: {liveness:?}"));
            }
            agent.host_event(event, &mut context);
        }
        true
    }

    pub(super) fn collect_messages(&mut self) {
        while let Ok(SentMessage { after, message, violation }) = self.outbox.try_recv() {
            self.outputs.extend(violation.map(DaemonOutput::Broken));
            self.outputs.push(DaemonOutput::Message { message, after });
        }
    }
}
