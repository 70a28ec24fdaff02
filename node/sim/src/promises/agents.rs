//! S4 to S6 for individual nodes: an agent acts only on its newest order, records effects in the ledger before it
//! starts them, and reports accurately.

use super::settings::KnownSettings;
use super::violation::{Violation, broken};
use crate::host::{ProcessTruth, Truth, VmTruth};
use relupd_core::agent::action::{self, Authority};
use relupd_core::agent::ledger::LedgerEntry;
use relupd_core::driver::{Method, Revision, Running};
use relupd_core::format::FactOrText;
use relupd_core::ids::{AppName, BootNonce, Generation, NodeId};
use relupd_core::spec::{Orphan, Permanent};
use relupd_core::state::app::Order;
use relupd_core::state::command::{Command, Entry, Report};
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Cause, Failure, Phase, Rollout, Step};
use relupd_core::state::{ClusterState, Outcome};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// An effect that an agent starts, with the evidence that it is based on.
#[derive(Debug)]
pub struct BegunEffect {
    pub node: NodeId,
    pub app: AppName,
    pub action: action::Effect,
    /// The state applied on the node.
    pub applied: Arc<ClusterState>,
    /// True time at which the confirming linearizable read was requested.
    pub read_asked_at: Option<Duration>,
    /// Time without contact with a leader, measured by the node when it decided.
    pub contact_age: Duration,
    /// The ledger already contained this orphan rollback before the decision.
    pub noted_before: bool,
    pub on_disk: Option<LedgerEntry>,
    pub truth: Truth,
}

impl BegunEffect {
    /// The order that caused it, if any.
    fn order(&self) -> Option<Generation> {
        match &self.action {
            action::Effect::Install { trial, .. } => Some(trial.generation),
            action::Effect::RollBack { by: Authority::Order(generation), .. }
            | action::Effect::Repair { by: Some(generation), .. } => Some(*generation),
            action::Effect::Commit { .. } | action::Effect::HandOver { by_order: true } => {
                self.newest().map(|(generation, _)| generation)
            }
            action::Effect::RollBack { by: Authority::Orphan(_), .. }
            | action::Effect::Repair { by: None, .. }
            | action::Effect::Replace { .. }
            | action::Effect::Retire { .. }
            | action::Effect::HandOver { by_order: false }
            | action::Effect::SwapSlots
            | action::Effect::EndOld
            | action::Effect::Start
            | action::Effect::Stop => None,
        }
    }

    fn newest(&self) -> Option<(Generation, Order)> {
        let instance = self.applied.apps.get(&self.app)?.instances.get(&self.node)?;
        instance.assignment.as_ref().map(|order| (order.generation, order.order))
    }

    fn broken(&self, why: String) -> Option<Violation> {
        Some(broken("S4", format!("node {}: {:?}: {why}", self.node, self.action)))
    }
}

/// The newest orders to each node, with the time when they were first known to be committed. `None`: the
/// order was withdrawn.
#[derive(Clone, Debug, Default)]
pub(super) struct OrderHistory(BTreeMap<(AppName, NodeId), History>);

type History = Vec<(Duration, Option<Generation>)>;

impl OrderHistory {
    pub(super) fn note(&mut self, at: Duration, app: &AppName, node: NodeId, newest: Option<Generation>) {
        let known = self.0.entry((app.clone(), node)).or_default();
        if known.last().map(|(_, last)| *last) != Some(newest) {
            known.push((at, newest));
        }
    }

    /// The order that replaced this one before that time.
    fn overtaken(&self, effect: &BegunEffect, order: Generation, by: Duration) -> Option<Option<Generation>> {
        let known = self.0.get(&(effect.app.clone(), effect.node))?;
        let mut after = known.iter().skip_while(|(_, newest)| *newest != Some(order)).skip(1);
        after.find(|(at, _)| *at < by).map(|(_, newest)| *newest)
    }
}

/// S4. Checked when an effect starts, because nothing can stop it afterwards. Its order must be the newest one applied
/// on the node, and no newer order may have been committed when the linearizable read was requested. Orders committed
/// later are ignored.
pub(super) fn a_version_changes_only_by_the_newest_order_after_a_linearizable_read(
    effect: &BegunEffect,
    orders: &OrderHistory,
) -> Option<Violation> {
    let order = effect.order()?;
    let newest = effect.newest().map(|(generation, _)| generation);
    if newest != Some(order) {
        return effect.broken(format!("by {order}; the newest applied there is {newest:?}"));
    }
    let Some(asked) = effect.read_asked_at else {
        return effect.broken("without a linearizable read".to_owned());
    };
    let newer = orders.overtaken(effect, order, asked)?;
    effect.broken(format!("by {order}; {newer:?} was committed before its read was requested"))
}

/// S4. Effects without an order must match the cluster's decisions: a repair restores the decided revision, not the one
/// that happens to be running.
pub(super) fn a_repair_writes_what_was_decided(effect: &BegunEffect) -> Option<Violation> {
    let action::Effect::Repair { decided: Some(written), .. } = &effect.action else { return None };
    let instance = effect.applied.apps.get(&effect.app)?.instances.get(&effect.node)?;
    let order = instance.assignment.as_ref();
    let decided = match order.map(|order| (order, order.order)) {
        Some((order, Order::Commit)) => Some(&order.to),
        Some((order, Order::Revert)) => order.from.as_ref(),
        Some((_, Order::Prepare | Order::Upgrade | Order::Drain)) | None => instance.settled.as_ref(),
    };
    let decided = decided.map(RevisionId::revision);
    if decided.as_ref() == Some(written) { None } else { effect.broken(format!("{decided:?} was decided")) }
}

/// S4. An orphan may roll back without an order only after its deadline, and never once the node has applied the
/// decision to commit. The earlier a node's position in the plan, the longer its deadline, so that orphans roll back
/// one at a time. The deadline is checked when the rollback starts. A rollback that is in the ledger continues even if
/// contact returns: a partial rollback is worse than either version, and only the node itself knows its progress.
pub(super) fn an_orphan_rolls_back_only_after_its_deadline_and_before_the_decision(
    effect: &BegunEffect,
) -> Option<Violation> {
    let action::Effect::RollBack { by: Authority::Orphan(id), .. } = &effect.action else { return None };
    let rollout = effect.applied.rollouts.get(id)?;
    if matches!(rollout.phase, Phase::Committing { decided: true }) {
        return effect.broken("commit is decided".to_owned());
    }
    let order = effect.applied.apps.get(&effect.app).and_then(|app| {
        app.instances.get(&effect.node)?.assignment.as_ref().map(|assignment| assignment.order)
    });
    if order == Some(Order::Commit) && rollout.spec.upgrade.permanent == Permanent::AtEnd {
        return effect.broken("commit was decided and then revoked; only an order may undo it".to_owned());
    }
    if rollout.spec.upgrade.orphan == Orphan::Hold {
        return effect.broken("its policy is to hold".to_owned());
    }
    let deadline = orphan_deadline(rollout, effect.node)?;
    if !effect.noted_before && effect.contact_age < deadline {
        return effect.broken(format!("after {:?}, its deadline is {deadline:?}", effect.contact_age));
    }
    None
}

/// How long a node may be without contact before it rolls back automatically, if it ever does.
#[must_use]
pub fn orphan_deadline(rollout: &Rollout, node: NodeId) -> Option<Duration> {
    let Orphan::Revert { after, stagger } = rollout.spec.upgrade.orphan else { return None };
    let position = rollout.nodes.get(&node)?.position;
    let behind = rollout.nodes.values().filter(|other| other.position > position).count();
    Some(after + stagger * u32::try_from(behind).unwrap_or(u32::MAX))
}

/// S4. An effect that a crash could interrupt must be in the ledger on disk before it starts. Otherwise the next daemon
/// would not know that it may have started.
pub(super) fn an_effect_is_in_the_ledger_before_it_begins(effect: &BegunEffect) -> Option<Violation> {
    let on_disk = effect.on_disk.as_ref();
    let noted = match &effect.action {
        action::Effect::Install { trial, .. } => on_disk
            .and_then(|ledger| ledger.trial.as_ref())
            .is_some_and(|noted| noted.generation == trial.generation && noted.attempt == trial.attempt),
        action::Effect::RollBack { strategy, by: Authority::Order(generation), .. } => on_disk
            .and_then(|ledger| ledger.fallback_of(*generation))
            .is_some_and(|fallback| fallback.begun == Some(*strategy)),
        action::Effect::RollBack { strategy, by: Authority::Orphan(rollout), .. } => on_disk
            .and_then(|ledger| ledger.orphaned(*rollout))
            .is_some_and(|fallback| fallback.begun == Some(*strategy)),
        _ => true,
    };
    if noted { None } else { effect.broken(format!("the ledger on disk has {on_disk:?}")) }
}

/// The VM boot in which each relup first started.
#[derive(Clone, Debug, Default)]
pub(super) struct BegunInstallations(BTreeMap<(NodeId, AppName, Generation, u32), BootNonce>);

impl BegunInstallations {
    pub(super) fn forget(&mut self, node: NodeId, app: &AppName) {
        self.0.retain(|(other_node, other_app, ..), _| (*other_node, other_app) != (node, app));
    }

    /// S4. A relup that starts again in another VM boot would be a second installation. The first one was interrupted,
    /// which counts as a failure.
    pub(super) fn an_installation_starts_once(&mut self, effect: &BegunEffect) -> Option<Violation> {
        let action::Effect::Install { trial, transition } = &effect.action else { return None };
        let ProcessTruth::Up(vm) = &effect.truth.process else { return None };
        let key = (effect.node, effect.app.clone(), trial.generation, trial.attempt);
        let first = self.0.entry(key).or_insert_with(|| vm.nonce.clone());
        let again = transition.method == Method::Hot && *first != vm.nonce;
        let first = first.clone();
        if again { effect.broken(format!("started in {first}, and again in {}", vm.nonce)) } else { None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum OperationPurpose {
    /// It installs this revision, or none.
    To(Option<Revision>),
    /// It may start any revision that the pointers name.
    Anything,
}

impl OperationPurpose {
    pub(super) fn of(action: &action::Effect) -> Self {
        match action {
            action::Effect::Install { transition, .. } | action::Effect::Commit { transition } => {
                Self::To(Some(transition.to.clone()))
            }
            action::Effect::RollBack { transition, .. } => Self::To(transition.from.clone()),
            action::Effect::Repair { decided: Some(decided), .. } => Self::To(Some(decided.clone())),
            _ => Self::Anything,
        }
    }

    /// `is_meant` compares a revision with the actual change.
    pub(super) fn allows(&self, is_meant: impl Fn(Option<&Revision>) -> bool) -> bool {
        match self {
            Self::To(meant) => is_meant(meant.as_ref()),
            Self::Anything => true,
        }
    }
}

/// S4. Checked for every entry: a report is accepted only if it answers the newest order to its node.
pub(super) fn a_report_applies_only_to_the_newest_order(
    entry: &Entry,
    outcome: &Outcome,
    before: &ClusterState,
) -> Option<Violation> {
    let Command::Report { node, app, generation, report } = &entry.command else { return None };
    let instance = before.apps.get(app).and_then(|app| app.instances.get(node));
    let newest = instance.and_then(|instance| instance.assignment.as_ref()).map(|order| order.generation);
    (outcome.is_ok() && newest != Some(*generation)).then(|| {
        let detail = format!("node {node} answered {generation} with {report:?}, its newest was {newest:?}");
        broken("S4", detail)
    })
}

/// A report that an agent is about to propose.
#[derive(Debug)]
pub struct AgentReport {
    pub node: NodeId,
    pub app: AppName,
    pub report: Report,
    /// The state applied on the node. The report answers its newest order.
    pub applied: Arc<ClusterState>,
    pub truth: Truth,
    /// Sum of all jumps of the node's clock.
    pub clock_error: Duration,
    /// How long the agent's last observation took.
    pub observation_took: Duration,
}

impl AgentReport {
    /// Whether something that happened this long ago may have come after the observation that the report is based on.
    /// An observation is not atomic, and a daemon can be paused in the middle of one.
    fn may_have_missed(&self, age: Option<Duration>) -> bool {
        age.is_some_and(|age| age < self.observation_took + MAX_REPORT_DELAY)
    }
}

/// S5, S6. Compares a report with the host at the time it is made; anything may change later. A healthy verdict must
/// refer to the running revision and VM boot, and be based on a full bake and on passing health checks. A node that
/// reports its target must have it, and one that reports another version must have observed it since its last effect.
pub(super) fn a_report_matches_the_host(sent: &AgentReport, settings: &KnownSettings) -> Option<Violation> {
    let order = sent.applied.apps.get(&sent.app)?.instances.get(&sent.node)?.assignment.as_ref()?;
    let rollout = sent.applied.rollouts.get(&order.rollout)?;
    let (to, from) = (order.to.revision(), order.from.as_ref().map(RevisionId::revision));
    let patched_just_now = sent.may_have_missed(sent.truth.since_patch);
    // Compares both the VM's version and the settings that it was started with.
    let runs = |revision: Option<&Revision>, vm: &VmTruth| {
        vm.code
            .as_ref()
            .map_or(patched_just_now, |code| settings.is_run_by(&sent.app, revision, code, vm.settings))
    };
    let runs_to = |vm: &VmTruth| runs(Some(&to), vm);
    let found = match &sent.report {
        Report::Healthy { boot_nonce } => {
            let wrong = runs_another(&sent.truth, runs_to, &boot_nonce.0);
            let unbaked = || has_not_baked(sent, rollout).filter(|_| !is_kept_at_any_cost(rollout));
            wrong.or_else(unbaked).map(|why| ("S6", why))
        }
        Report::ReadyToCommit { boot_nonce } => {
            runs_another(&sent.truth, runs_to, &boot_nonce.0).map(|why| ("S6", why))
        }
        Report::Committed => has_other_revision(sent, Some(&to), runs_to).map(|why| ("S5", why)),
        Report::Reverted { .. } => {
            let runs_from = |vm: &VmTruth| runs(from.as_ref(), vm);
            has_other_revision(sent, from.as_ref(), runs_from).map(|why| ("S5", why))
        }
        Report::Failed { failure } => has_changed_since(failure, &sent.truth).map(|why| ("S5", why)),
        _ => None,
    };
    found.map(|(promise, why)| {
        broken(promise, format!("node {} reports {:?}, but {why}", sent.node, sent.report))
    })
}

/// Whether an operator has allowed this rollback to take the site down, so that its nodes need not be healthy.
pub(super) fn is_kept_at_any_cost(rollout: &Rollout) -> bool {
    rollout.plan.purpose == Purpose::Rollback && rollout.plan.exemptions.allows_downtime
}

/// Describes what is running, unless it is the expected revision in this VM boot.
fn runs_another(truth: &Truth, is_it: impl Fn(&VmTruth) -> bool, nonce: &str) -> Option<String> {
    match &truth.process {
        ProcessTruth::Up(vm) if !is_it(vm) => Some(format!("it runs {:?} with {}", vm.code, vm.settings)),
        ProcessTruth::Up(vm) if nonce != vm.nonce.0 => Some(format!("this boot is {}", vm.nonce)),
        ProcessTruth::Up(_) => None,
        ProcessTruth::None | ProcessTruth::Booting(_) => Some("nothing is running".to_owned()),
    }
}

/// Describes what is running, if the node observed another version in this VM boot. Within one boot only the node's own
/// effects change the version, and it observes the VM again after each one.
fn has_changed_since(failure: &Failure, truth: &Truth) -> Option<String> {
    let Failure::Verify { reason: FactOrText::Fact(cause) } = failure else { return None };
    let Cause::NotRunning { seen, .. } = cause else { return None };
    let (ProcessTruth::Up(vm), Running::Up { version, boot_nonce }) = (&truth.process, &seen.running) else {
        return None;
    };
    let runs = vm.code.as_ref().filter(|runs| **runs != version.version && vm.nonce == *boot_nonce)?;
    Some(format!("{runs} is running"))
}

/// `canary_bake` applies to as many nodes as the plan has canaries, not counting skipped ones. If there is a canary, it
/// also applies to the first node whose app was working.
fn bake_of(rollout: &Rollout, node: NodeId) -> Duration {
    let policy = &rollout.spec.upgrade;
    let Some(canary_bake) = policy.canary_bake else { return policy.bake };
    let mut nodes = rollout.in_order();
    nodes.retain(|(_, progress)| !matches!(progress.step, Step::Skipped { .. }));
    let canaries = rollout.plan.steps.iter().filter(|step| step.canary).count();
    let working = nodes
        .iter()
        .find(|(other, progress)| progress.failing.is_none() && rollout.from_of(*other).is_some());
    let mut long = nodes.iter().take(canaries).chain(working.filter(|_| canaries > 0));
    if long.any(|(other, _)| *other == node) { canary_bake } else { policy.bake }
}

/// Describes why the bake is incomplete.
fn has_not_baked(sent: &AgentReport, rollout: &Rollout) -> Option<String> {
    let ProcessTruth::Up(vm) = &sent.truth.process else { return None };
    let (bake, health) = (bake_of(rollout, sent.node), &rollout.spec.health);
    // Clocks may differ by a thousandth, which can end a bake that much earlier.
    if vm.ran_for + sent.clock_error + bake / 500 < bake {
        return Some(format!("it has run for only {:?} of its {bake:?} bake", vm.ran_for));
    }
    if health.checks.is_empty() {
        return None;
    }
    if vm.rounds_passed < u64::from(health.healthy_after) {
        return Some(format!("only {} rounds of checks have passed", vm.rounds_passed));
    }
    let is_unhealthy = vm.rounds_failed_in_a_row >= u64::from(health.unhealthy_after);
    is_unhealthy.then(|| format!("{} rounds in a row have failed", vm.rounds_failed_in_a_row))
}

/// The time between the end of an observation and the report based on it.
const MAX_REPORT_DELAY: Duration = Duration::from_millis(100);

/// Describes what the host boots or runs, unless it is this revision.
fn has_other_revision(
    sent: &AgentReport,
    revision: Option<&Revision>,
    is_it: impl Fn(&VmTruth) -> bool,
) -> Option<String> {
    let truth = &sent.truth;
    let torn_just_now = sent.may_have_missed(truth.pointer_torn_for);
    if truth.permanent.as_ref() != revision && !torn_just_now {
        return Some(format!("{:?} is permanent", truth.permanent));
    }
    match &truth.process {
        ProcessTruth::Up(vm) if !is_it(vm) => Some(format!("it runs {:?} with {}", vm.code, vm.settings)),
        ProcessTruth::Up(_) | ProcessTruth::Booting(_) | ProcessTruth::None => None,
    }
}

/// S4. Checked when an effect starts: an app is retired only on nodes that the cluster removes it from, because that
/// cannot be undone.
pub(super) fn only_a_removed_app_is_retired(effect: &BegunEffect) -> Option<Violation> {
    let action::Effect::Retire { .. } = effect.action else { return None };
    let ends = effect.applied.apps.get(&effect.app).is_some_and(|app| app.ends_on(effect.node));
    let is_confirmed = ends && effect.read_asked_at.is_some();
    (!is_confirmed)
        .then(|| broken("S4", format!("node {} retires {}, which must stay", effect.node, effect.app)))
}
