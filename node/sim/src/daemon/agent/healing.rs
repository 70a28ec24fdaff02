//! Runs the daemon's own [`Stability`] and [`Replacer`] for an instance of a clustered app, so that self-healing races
//! against rollouts.

use crate::daemon::calls::Caller;
use crate::daemon::context::Context;
use crate::daemon::output::DaemonOutput;
use crate::host::HostFault;
use crate::promises::an_instance_is_not_replaced_during_its_upgrade;
use jiff::Timestamp;
use relupd_core::gates::{Activity, Stability};
use relupd_core::ids::AppName;
use relupd_core::instance::{Exit, InstanceState};
use relupd_core::replacement::{Replacement, ReplacementFacts, Replacer, is_replaceable};
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::rollout::harm::Harm;
use relupd_sys::clock::Monotonic;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);

/// The daemon first asks the VM what is wrong with it. A rollout may start meanwhile.
const EXPLAINS_FOR_MS: (u64, u64) = (0, 20_000);

/// What the agent knows about its instance.
pub(super) struct Vitals<'a> {
    pub(super) app: &'a AppName,
    pub(super) state: InstanceState,
    pub(super) is_changing: bool,
    pub(super) crashes: Vec<Harm>,
}

#[derive(Default)]
pub(super) struct Healing {
    stability: Stability,
    replacer: Replacer,
    pub(super) due: Monotonic,
    /// The instance's `replaced_at` when this node last asked for the turn.
    claimed_after: Option<Option<Timestamp>>,
    replaces_at: Option<Monotonic>,
    /// The next exit is this node's own doing.
    has_stopped: bool,
}

impl Healing {
    pub(super) fn switch(&mut self, next: Activity, now: Monotonic) {
        self.stability.switch(next, now);
    }

    pub(super) fn vm_ended(&mut self, is_changing: bool, now: Monotonic) {
        if !std::mem::take(&mut self.has_stopped) && !is_changing {
            self.stability.exited(Exit::Code(1), now);
        }
    }

    pub(super) fn step(&mut self, vitals: &Vitals<'_>, state: &ClusterState, context: &mut Context<'_>) {
        let (node, now) = (context.me, context.now);
        self.due = now + INTERVAL;
        let failure =
            (vitals.state.is_failing() && !vitals.is_changing).then_some("health check http failed");
        self.stability.observe(vitals.state == InstanceState::Healthy, failure, now);
        if let Some((rollout, harms)) = self.stability.report(&vitals.crashes, now)
            && state.lacks_harms(node, rollout, &harms)
        {
            context.propose(Caller::StageReport, Command::ReportHarms { node, rollout, harms });
        }
        self.claim(vitals, state, context);
        if self.replaces_at.take_if(|at| now >= *at && !vitals.is_changing).is_some() {
            self.replace(vitals, state, context);
        }
    }

    fn claim(&mut self, vitals: &Vitals<'_>, state: &ClusterState, context: &mut Context<'_>) {
        let (node, now) = (context.me, context.now);
        let Some(app) = state.apps.get(vitals.app) else { return };
        let replaced_at = app.instances.get(&node).and_then(|instance| instance.replaced_at);
        if self.claimed_after.take_if(|before| *before != replaced_at).is_some() {
            let (least, most) = EXPLAINS_FOR_MS;
            self.replaces_at = Some(now + Duration::from_millis(context.random.between(least, most)));
        }
        let healthy_peers = app.healthy_nodes(None).filter(|peer| *peer != node).collect();
        // Every unhealthy instance counts as stuck, so that its replacement races against rollouts as often as possible.
        let decision = self.replacer.decide(&ReplacementFacts {
            app,
            node,
            state: vitals.state,
            healthy_peers: &healthy_peers,
            is_unanswered: false,
            workload: None,
            is_stuck: true,
            now,
        });
        if decision == Replacement::Stuck && app.may_replace_stuck(context.wall()) {
            self.replacer.count_attempt();
            context.propose(
                Caller::StageReport,
                Command::ClaimStuckReplacement { node, app: vitals.app.clone() },
            );
            self.claimed_after = None;
        }
        let is_due = decision == Replacement::Unhealthy;
        if is_due && self.replaces_at.is_none() && app.may_replace_on(node, context.wall()) {
            self.claimed_after = Some(replaced_at);
            context.propose(Caller::StageReport, Command::ClaimReplacement { node, app: vitals.app.clone() });
        }
    }

    fn replace(&mut self, vitals: &Vitals<'_>, state: &ClusterState, context: &mut Context<'_>) {
        let (node, at) = (context.me, context.at);
        let Some(app) = state.apps.get(vitals.app).filter(|app| is_replaceable(app, node)) else { return };
        let Some(host) = context.apps.get_mut(vitals.app).filter(|_| vitals.state.is_failing()) else {
            return;
        };
        self.replacer.count_attempt();
        self.has_stopped = true;
        host.inject(at, HostFault::VmKilled);
        let broken = an_instance_is_not_replaced_during_its_upgrade(app, node);
        context.outputs.extend(broken.map(DaemonOutput::Broken));
    }
}
