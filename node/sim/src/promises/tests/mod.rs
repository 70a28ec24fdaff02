//! Tests that each promise is really checked: a history that breaks it is detected, and the same history without the
//! fault passes.

mod gates;
mod incidents;
mod methods;
mod nodes;
mod proxy;
mod rollouts;
mod settings;
mod starts;

use super::*;
use crate::host::{ChangeCause, ChangedVersion, OperationId, ProcessTruth, Truth, VersionChange, VmTruth};
use relupd_core::agent::action::{self, Authority};
use relupd_core::agent::ledger::{LedgerEntry, OrphanRevert, RollbackProgress, Trial, TrialProgress};
use relupd_core::driver::{Condition, Method, Observation, RollbackStrategy, Running, Transition};
use relupd_core::ids::{BootNonce, CommandId, Generation, RolloutId, SettingsId};
use relupd_core::samples::{self, aborted, app, node, release, revision, told, version};
use relupd_core::spec::{AlreadyUnhealthy, Orphan};
use relupd_core::state::actor::Actor;
use relupd_core::state::app::{Assignment, Order};
use relupd_core::state::command::{Applied, Command, Entry, Report};
use relupd_core::state::rollout::{Phase, Rollout, Stage, Step, Turn, UnresolvedNode};
use relupd_core::state::{ClusterState, Outcome, Quarantine};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const AT: Duration = Duration::from_secs(100);
const ROLLOUT: RolloutId = RolloutId(1);

fn boot() -> BootNonce {
    BootNonce("boot".to_owned())
}

/// A rollout from 1.0.0 to 2.0.0 in this phase, on three nodes that are all in this step.
fn state(phase: Phase, step: &Step) -> ClusterState {
    let is_completed = phase == Phase::Completed;
    let mut rollout = samples::rollout(phase, [step.clone(), step.clone(), step.clone()]);
    rollout.spec.upgrade.bake = Duration::from_secs(10);
    let mut state = samples::cluster_with(rollout);
    if is_completed {
        state.apps.get_mut(&app()).expect("the app").current = Some(revision("2.0.0"));
    }
    state.next.rollout = 1;
    state
}

fn order(state: &mut ClusterState, number: u64, generation: u64, order: Order) {
    let instance = state.apps.get_mut(&app()).and_then(|app| app.instances.get_mut(&node(number)));
    Arc::make_mut(instance.expect("an instance")).assignment = Some(Assignment {
        generation: Generation(generation),
        rollout: ROLLOUT,
        order,
        from: Some(revision("1.0.0")),
        to: revision("2.0.0"),
        method: Method::Hot,
        position: 0,
    });
}

fn entry(number: u128) -> Entry {
    Entry {
        id: CommandId::from_parts(1, number),
        actor: Actor::Operator("ann".to_owned()),
        at: Default::default(),
        command: Command::Resume { rollout: ROLLOUT },
    }
}

const DONE: Outcome = Ok(Applied::Done);

/// The promises that were broken.
fn broken_by(mut auditor: Auditor) -> BTreeSet<&'static str> {
    auditor.take_violations().into_iter().map(|violation| violation.promise).collect()
}

/// The promises that this change of the state breaks.
fn over(before: ClusterState, after: ClusterState, fleet: &Fleet) -> BTreeSet<&'static str> {
    let mut auditor = Auditor::new(1);
    auditor.applied(AT, node(1), 1, Some((&entry(1), &DONE)), &Arc::new(before), fleet);
    auditor.take_violations();
    auditor.applied(AT, node(1), 2, Some((&entry(2), &DONE)), &Arc::new(after), fleet);
    broken_by(auditor)
}

/// The promises that this command breaks, if it has this outcome and changes the state in this way.
fn by_command(
    command: Command,
    outcome: &Outcome,
    before: ClusterState,
    after: ClusterState,
) -> BTreeSet<&'static str> {
    let (mut auditor, fleet) = (Auditor::new(1), Fleet::default());
    auditor.applied(AT, node(1), 1, Some((&entry(1), &DONE)), &Arc::new(before), &fleet);
    auditor.take_violations();
    auditor.applied(
        AT,
        node(1),
        2,
        Some((&Entry { command, ..entry(2) }, outcome)),
        &Arc::new(after),
        &fleet,
    );
    broken_by(auditor)
}

fn with_rollout(mut state: ClusterState, change: impl FnOnce(&mut Rollout)) -> ClusterState {
    change(Arc::make_mut(state.rollouts.get_mut(&ROLLOUT).expect("a rollout")));
    state
}

fn healthy() -> Step {
    Step::Healthy { boot_nonce: boot() }
}

fn upgrading() -> Step {
    Step::Upgrading { generation: Generation(1), stage: Stage::Baking }
}

fn reverting() -> Step {
    Step::Reverting { generation: Generation(5), turn: Turn::Given, tried: vec![] }
}

#[derive(Default)]
struct Fleet {
    truths: BTreeMap<NodeId, Truth>,
    cut_off: BTreeSet<NodeId>,
    changing: BTreeSet<NodeId>,
}

impl Fleet {
    /// Three hosts with these versions.
    fn on(permanent: &str, runs: &str) -> Self {
        let truths = (1..=3).map(|number| (node(number), truth(permanent, runs))).collect();
        Self { truths, cut_off: BTreeSet::new(), changing: BTreeSet::new() }
    }

    fn change(mut self, number: u64, change: impl FnOnce(&mut Truth)) -> Self {
        change(self.truths.get_mut(&node(number)).expect("a host"));
        self
    }
}

impl GroundTruth for Fleet {
    fn truth(&self, node: NodeId, _app: &AppName) -> Option<Truth> {
        self.truths.get(&node).cloned()
    }

    fn is_changing(&self, node: NodeId, _app: &AppName) -> bool {
        self.changing.contains(&node)
    }

    fn could_report(&self, node: NodeId, _app: &AppName) -> bool {
        !self.cut_off.contains(&node)
    }

    fn may_be_unreachable(&self, node: NodeId) -> bool {
        self.cut_off.contains(&node)
    }
}

fn truth(permanent: &str, runs: &str) -> Truth {
    Truth {
        old_instance: None,
        route: None,
        permanent: Some(version(permanent).into()),
        pointer_torn_for: None,
        since_patch: None,
        pointers_agree: true,
        process: ProcessTruth::Up(VmTruth {
            nonce: boot(),
            code: Some(version(runs)),
            environment: version(runs),
            settings: SettingsId::UNNUMBERED,
            handler_permanent: Some(version(permanent)),
            changing: false,
            unmigrated: false,
            ran_for: Duration::from_secs(60),
            rounds_passed: 12,
            rounds_passed_in_a_row: 12,
            rounds_failed_in_a_row: 0,
        }),
        down_by_us: false,
    }
}
