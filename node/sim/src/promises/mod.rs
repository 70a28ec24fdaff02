//! Checks for the promises S1 to S24. Each is a function whose name states the promise. They compare replicated states,
//! the true state of hosts, and history. [`Auditor`] keeps the history and calls each check whenever its promise could
//! have been broken.

mod agents;
mod changes;
mod clusters;
mod gates;
mod ground_truth;
mod in_flight;
mod incidents;
mod methods;
mod once;
mod proxy;
mod replicas;
mod rollouts;
mod settings;
mod settled;
mod slots;
mod slow_steps;
mod specs;
mod starts;
mod tasks;
#[cfg(test)]
mod tests;
mod violation;

pub use agents::{AgentReport, BegunEffect, orphan_deadline};
pub use clusters::an_instance_is_not_replaced_during_its_upgrade;
pub use gates::{GateEvidence, a_gate_fails_a_new_release_that_crashes_and_no_other};
pub use ground_truth::GroundTruth;
pub use in_flight::{an_effect_does_not_outlast_a_newer_order, an_effect_has_half_a_minute_to_end};
pub use once::{Firings, Singletons};
pub use proxy::should_run;
pub use replicas::{
    ContactAttempt, a_revoked_peer_changes_nothing_and_learns_nothing, acks_and_votes_are_on_disk,
    must_be_refused,
};
pub use settled::{Survivor, every_rotation_has_ended, has_pending_work, pending_order};
pub use slow_steps::{StepInputs, a_step_is_not_canceled_for_being_slow};
pub use violation::Violation;

use crate::host::{ChangeCause, ChangedVersion, OperationId, ProxyEvent, VersionChange};
use agents::{
    BegunInstallations, OperationPurpose, OrderHistory, a_repair_writes_what_was_decided,
    a_report_applies_only_to_the_newest_order, a_report_matches_the_host,
    a_version_changes_only_by_the_newest_order_after_a_linearizable_read,
    an_effect_is_in_the_ledger_before_it_begins,
    an_orphan_rolls_back_only_after_its_deadline_and_before_the_decision, only_a_removed_app_is_retired,
};
use changes::{changed_instances, changed_nodes, changed_rollouts};
use clusters::ClusterRules;
use in_flight::{
    AlreadyDown, Exceptions, LostTurns, Restarted, Unordered,
    a_rollout_includes_no_more_down_nodes_than_its_policy_allows, at_most_max_in_flight_nodes_are_disrupted,
    failing_nodes_go_first,
};
use relupd_core::driver::Revision;
use relupd_core::ids::{AppName, CommandId, Digest, NodeId};
use relupd_core::state::command::{Command, Entry};
use relupd_core::state::{ClusterState, Outcome};
use replicas::{
    AnsweredCommands, Log, a_command_takes_effect_once, a_read_sees_everything_committed_before_it,
};
use rollouts::{
    Verdicts, a_restart_keeps_the_settings, a_rollback_is_never_reversed,
    a_rollout_starts_from_a_current_plan, decisions_apply_only_to_their_sequence,
    no_rollout_deploys_a_quarantined_release, nothing_forward_is_ordered_after_a_halt,
    nothing_is_permanent_before_its_verdict_and_the_decision,
};
use settings::{KnownSettings, every_vm_has_the_settings_of_its_revision};
use settled::{
    MixedHosts, a_mix_of_two_versions_is_known_and_repaired, every_rollout_has_ended,
    every_survivor_runs_and_has_caught_up, no_survivor_has_a_pending_order,
    terminal_means_settled_on_the_hosts,
};
use specs::SpecsBefore;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tasks::BegunTasks;
use violation::broken;

#[derive(Debug)]
pub struct Auditor {
    log: Log,
    acknowledged: AnsweredCommands,
    orders: OrderHistory,
    judged: Verdicts,
    begun: BegunInstallations,
    begun_tasks: BegunTasks,
    unordered: Unordered,
    restarted: Restarted,
    lost_turns: LostTurns,
    already_down: AlreadyDown,
    mixes: MixedHosts,
    cluster_rules: ClusterRules,
    settings: KnownSettings,
    specs: SpecsBefore,
    purposes: BTreeMap<(NodeId, AppName, OperationId), OperationPurpose>,
    /// The newest state that any node has applied.
    newest: Option<Arc<ClusterState>>,
    /// The number of indexes between comparisons of whole states.
    digest_every: u64,
    /// The state that was compared last, since an equal one need not be hashed again.
    compared: Option<(Arc<ClusterState>, Digest)>,
    found: Vec<Violation>,
}

impl Auditor {
    #[must_use]
    pub fn new(digest_every: u64) -> Self {
        Self {
            log: Log::default(),
            acknowledged: AnsweredCommands::default(),
            orders: OrderHistory::default(),
            judged: Verdicts::default(),
            begun: BegunInstallations::default(),
            begun_tasks: BegunTasks::default(),
            unordered: Unordered::default(),
            restarted: Restarted::default(),
            lost_turns: LostTurns::default(),
            already_down: AlreadyDown::default(),
            mixes: MixedHosts::default(),
            cluster_rules: ClusterRules::default(),
            settings: KnownSettings::default(),
            specs: SpecsBefore::default(),
            purposes: BTreeMap::new(),
            newest: None,
            digest_every: digest_every.max(1),
            compared: None,
            found: Vec::new(),
        }
    }

    /// Violations since the last call.
    pub fn take_violations(&mut self) -> Vec<Violation> {
        std::mem::take(&mut self.found)
    }

    /// The newest index that any node has applied. A linearizable read that starts now must see it.
    #[must_use]
    pub fn newest_index(&self) -> u64 {
        self.log.newest()
    }

    /// A node applied an entry; `None` is an entry without a command, e.g. a leader's first one. `state` is
    /// the result.
    pub fn applied(
        &mut self,
        at: Duration,
        node: NodeId,
        index: u64,
        entry: Option<(&Entry, &Outcome)>,
        state: &Arc<ClusterState>,
        hosts: &dyn GroundTruth,
    ) {
        let is_new = self.log.is_new(index);
        let command = entry.map(|(entry, _)| entry.id);
        let again = command.is_some_and(|command| self.log.index_of(command).is_some());
        let outcome = entry.map(|(_, outcome)| outcome);
        let same =
            self.log.every_node_applies_the_same_entry_with_the_same_outcome(node, index, command, outcome);
        self.found.extend(same);
        if index.is_multiple_of(self.digest_every) {
            self.compare(node, index, state);
        }
        if !is_new {
            return;
        }
        let before = self.newest.replace(Arc::clone(state));
        self.note(at, before.as_deref(), state);
        if let (true, Some(before), Some(command)) = (again, &before, command) {
            self.found.extend(a_command_takes_effect_once(command, before, state));
        }
        self.found.extend(state.violations());
        // A repeated command gets its first outcome again.
        if let (false, Some(before), Some((entry, outcome))) = (again, &before, entry) {
            self.found.extend(a_report_applies_only_to_the_newest_order(entry, outcome, before));
            self.found.extend(decisions_apply_only_to_their_sequence(entry, outcome, before));
            self.check_command(&entry.command, outcome, before, state);
            self.found.extend(self.cluster_rules.check(at, (&entry.command, outcome), before, hosts));
        }
        if let Some(before) = before {
            self.lost_turns.note(&before, state, hosts);
            self.already_down.note(&before, state, hosts);
            self.found.extend(nothing_forward_is_ordered_after_a_halt(&before, state));
            self.found.extend(a_rollback_is_never_reversed(&before, state));
            self.found.extend(a_rollout_starts_from_a_current_plan(&before, state));
            self.found.extend(no_rollout_deploys_a_quarantined_release(&before, state));
            self.found
                .extend(a_rollout_includes_no_more_down_nodes_than_its_policy_allows(&before, state, hosts));
            self.found.extend(failing_nodes_go_first(&before, state));
            self.found.extend(incidents::a_failing_node_quarantines_no_release(&before, state));
            self.found.extend(incidents::a_node_that_the_plan_skips_gets_no_order(&before, state));
            self.found.extend(self.specs.a_spec_commits_with_its_rollout(&before, state));
            self.found.extend(a_restart_keeps_the_settings(&before, state, &self.settings));
            self.found.extend(terminal_means_settled_on_the_hosts(&before, state, hosts, &self.settings));
        }
    }

    fn check_command(
        &mut self,
        command: &Command,
        outcome: &Outcome,
        before: &ClusterState,
        after: &ClusterState,
    ) {
        let found = [
            starts::a_spec_changes_only_when_it_is_applied_or_its_deploy_starts(
                command, outcome, before, after,
            ),
            starts::a_freeze_stops_exactly_the_rollouts_of_something_new(command, outcome, before),
            starts::a_freeze_lasts_until_an_operator_ends_it(command, outcome, before, after),
            methods::a_method_follows_the_checks_and_the_policy(command, outcome, before),
            incidents::a_dead_host_is_skipped_only_with_consent(command, outcome, before),
        ];
        self.found.extend(found.into_iter().flatten());
        if let Some(rollout) = starts::started(outcome, after) {
            self.found.extend(starts::a_deploy_follows_the_spec_that_it_brings(rollout));
            self.found.extend(incidents::the_command_and_the_spec_decide_whether_failing_nodes_go_first(
                rollout, before,
            ));
        }
    }

    fn note(&mut self, at: Duration, before: Option<&ClusterState>, state: &ClusterState) {
        self.settings.note(state);
        for (name, app) in &state.apps {
            for (node, instance) in changed_instances(before, app) {
                let newest = instance.assignment.as_ref().map(|order| order.generation);
                self.orders.note(at, name, *node, newest);
            }
        }
        for rollout in changed_rollouts(before, state).filter(|rollout| !rollout.phase.is_terminal()) {
            self.judged.note(rollout.id, changed_nodes(before, rollout));
        }
    }

    /// Compares the node's whole state with those of others at this index.
    fn compare(&mut self, node: NodeId, index: u64, state: &Arc<ClusterState>) {
        let known = self.compared.take().filter(|(known, _)| known == state);
        let (_, digest) = self.compared.insert(known.unwrap_or_else(|| (Arc::clone(state), state.digest())));
        let same = self.log.every_node_holds_the_same_state_at_an_index(node, index, *digest);
        self.found.extend(same);
    }

    /// `index`: the newest entry in the snapshot, if known.
    pub fn took_a_snapshot(&mut self, node: NodeId, index: Option<u64>, state: Digest) {
        self.log.took_a_snapshot(state);
        let same =
            index.and_then(|index| self.log.every_node_holds_the_same_state_at_an_index(node, index, state));
        self.found.extend(same);
    }

    pub fn restored(&mut self, node: NodeId, written: Digest, state: Digest) {
        self.found.extend(self.log.a_restored_state_equals_its_snapshot(node, written, state));
    }

    /// Call this every few seconds.
    pub fn check_hosts(&mut self, now: Duration, hosts: &dyn GroundTruth) {
        if let Some(state) = &self.newest {
            self.found.extend(self.mixes.a_persistent_mix_is_reported(now, state, hosts));
        }
    }

    pub fn answered(&mut self, command: CommandId, outcome: &Outcome) {
        self.found.extend(self.acknowledged.an_answer_is_what_was_applied(command, outcome, &self.log));
    }

    pub fn read(&mut self, node: NodeId, applied: u64, newest_when_asked: u64) {
        self.found.extend(a_read_sees_everything_committed_before_it(node, applied, newest_when_asked));
    }

    pub fn begins(&mut self, operation: OperationId, effect: &BegunEffect) {
        let orders = &self.orders;
        self.found
            .extend(a_version_changes_only_by_the_newest_order_after_a_linearizable_read(effect, orders));
        self.found.extend(an_effect_is_in_the_ledger_before_it_begins(effect));
        self.found.extend(a_repair_writes_what_was_decided(effect));
        self.found.extend(only_a_removed_app_is_retired(effect));
        self.found.extend(an_orphan_rolls_back_only_after_its_deadline_and_before_the_decision(effect));
        self.found.extend(self.begun.an_installation_starts_once(effect));
        self.found.extend(methods::a_node_restarts_only_after_the_cluster_has_recorded_that(effect));
        self.found.extend(slots::only_a_healthy_instance_gets_traffic(effect));
        self.found.extend(slots::the_serving_instance_is_not_stopped(effect));
        self.unordered.note(&effect.app, effect.node, &effect.action, &effect.truth);
        self.restarted.note(&effect.app, effect.node, &effect.action);
        let key = (effect.node, effect.app.clone(), operation);
        self.purposes.insert(key, OperationPurpose::of(&effect.action));
    }

    /// A hot upgrade ended before its relup started, because the VM needs a restart.
    pub fn declined(&mut self, node: NodeId, app: &AppName) {
        self.begun.forget(node, app);
    }

    /// A host starts a task. `other_host`: another cluster member that is running a task of this app.
    pub fn begins_task(&mut self, app: &AppName, task: CommandId, other_host: Option<NodeId>) {
        self.found.extend(self.begun_tasks.a_task_starts_once_and_runs_alone(app, task, other_host));
    }

    pub fn reports(&mut self, report: &AgentReport) {
        self.found.extend(a_report_matches_the_host(report, &self.settings));
        self.found.extend(slots::a_finished_node_has_one_instance(report));
    }

    pub fn routed(&mut self, node: NodeId, app: &AppName, event: ProxyEvent) {
        self.found.extend(proxy::requests_reach_a_serving_instance_or_wait_briefly(node, app, event));
    }

    /// A revision changed on a host.
    pub fn changed(&mut self, node: NodeId, app: &AppName, change: &VersionChange) {
        let (to, is_pointer) = match &change.what {
            ChangedVersion::Runs { to, .. } => (to.as_ref(), false),
            ChangedVersion::Permanent { to, .. } => (to.as_ref(), true),
        };
        if let ChangeCause::Operation(operation) = change.cause {
            let purpose = self.purposes.get(&(node, app.clone(), operation));
            let is_meant = |meant: Option<&Revision>| match (to, is_pointer) {
                (Some(to), false) => self.settings.is_run_by(app, meant, &to.version, to.settings),
                (to, _) => to == meant,
            };
            self.found.extend(a_change_matches_its_operation(node, is_meant, change, purpose));
        }
        if let (true, Some(to), Some(state)) = (is_pointer, to, &self.newest) {
            let judged = &self.judged;
            self.found.extend(nothing_is_permanent_before_its_verdict_and_the_decision(
                node, app, to, state, judged,
            ));
        }
    }

    /// Call this after every event.
    pub fn after_event(&mut self, hosts: &dyn GroundTruth) {
        if let Some(state) = &self.newest {
            self.unordered.look(hosts);
            self.already_down.look(state, hosts);
            let excused = Exceptions {
                unordered: &self.unordered,
                restarted: &self.restarted,
                lost_turns: &self.lost_turns,
                already_down: &self.already_down,
            };
            self.found.extend(at_most_max_in_flight_nodes_are_disrupted(state, hosts, &excused));
        }
    }

    /// Call this when everything has settled. `nodes`: all nodes with a daemon, and what each has applied.
    /// `survivors`: all members that are not lost. `due`: the index that they have had time to apply.
    pub fn at_the_end(
        &mut self,
        nodes: &[(NodeId, u64, Arc<ClusterState>)],
        survivors: &[Survivor],
        due: u64,
        hosts: &dyn GroundTruth,
    ) {
        for (node, applied, state) in nodes {
            self.compare(*node, *applied, state);
        }
        self.found.extend(every_survivor_runs_and_has_caught_up(survivors, due));
        if let Some((node, applied, state)) = nodes.iter().max_by_key(|(_, applied, _)| *applied) {
            self.found.extend(self.acknowledged.nothing_acknowledged_is_lost(*node, *applied, &self.log));
            self.found.extend(every_rollout_has_ended(state));
            let survives = |node| survivors.iter().any(|survivor| survivor.node == node);
            self.found.extend(every_rotation_has_ended(state, survives));
            self.found.extend(no_survivor_has_a_pending_order(state, survivors, hosts));
            self.found.extend(slots::no_second_slot_is_left(state, survivors, hosts));
            self.found.extend(a_mix_of_two_versions_is_known_and_repaired(state, hosts));
            self.found.extend(every_vm_has_the_settings_of_its_revision(state, hosts, &self.settings));
            self.found.extend(proxy::every_route_matches_its_app(state, survivors, hosts));
        }
    }
}

/// S4: an operation changes only what it was started for.
fn a_change_matches_its_operation(
    node: NodeId,
    is_meant: impl Fn(Option<&Revision>) -> bool,
    change: &VersionChange,
    purpose: Option<&OperationPurpose>,
) -> Option<Violation> {
    if purpose.is_some_and(|purpose| purpose.allows(is_meant)) {
        return None;
    }
    Some(broken("S4", format!("node {node}: {:?}, by an operation for {purpose:?}", change.what)))
}
