//! Builds plans: ordered lists of node steps, each with its method, the reason for it, and its rollback strategies.

use super::assessment::UNREACHABLE_AFTER;
use super::relups::{can_be_hot, refuse_against_tls};
use super::secrets::{self, Undo, Versions, rollback_target};
use crate::driver::{Condition, Method, Revision, Running};
use crate::format::FactOrText;
use crate::ids::{AppName, NodeId, ReleaseVersion, SettingsId};
use crate::method::{SecondInstance, Situation, choose};
use crate::spec::{AppSpec, MethodPolicy};
use crate::state::ClusterState;
use crate::state::app::{App, Instance};
use crate::state::command::Command;
use crate::state::node::NodeRecord;
use crate::state::rejection::Rejection;
use crate::state::release::{ReleaseId, ReleaseRecord, RevisionId};
use crate::state::rollout::kind::RolloutKind;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{Because, Exemptions, PlanStep, Proposal};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal {
    /// This version, with the settings from the spec.
    Version(ReleaseVersion),
    /// The app's committed version, with the settings from the spec.
    Settings,
    /// The same revision in a new VM, on one node or on all.
    Restart { only: Option<NodeId> },
    /// A new VM on all nodes, with the newest values of the secrets that the app runs with.
    RestartWithSecrets,
    /// A revision from the app's history.
    Earlier {
        /// Defaults to the most recent usable revision before the current one.
        to: Option<RevisionId>,
        undo: Undo,
    },
    /// Restart an unmanaged app under relupd, at the same version.
    Adopt,
}

impl Goal {
    /// A plain rollback.
    pub const PREVIOUS: Self = Self::Earlier { to: None, undo: Undo::Revision };

    const fn is_restart(&self) -> bool {
        matches!(self, Self::Restart { .. } | Self::RestartWithSecrets)
    }
}

/// A plan without an id; `SavePlan` assigns one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    pub app: AppName,
    /// The app's `basis` when the plan was created.
    pub basis: u64,
    /// The target revision for every node.
    pub to: RevisionId,
    /// In execution order.
    pub steps: Vec<PlanStep>,
    pub purpose: Purpose,
    /// `to` gets the settings from the spec, identified by the plan's number.
    pub renews_settings: bool,
    /// These replace the secrets in the settings of `to`.
    pub secrets: Versions,
    /// Nodes that the app is removed from when the rollout completes, because the spec does not match them.
    pub leaving: Vec<NodeId>,
    pub runs_tasks: bool,
    pub proposal: Option<Arc<Proposal>>,
    pub exemptions: Exemptions,
}

impl Draft {
    /// Decides whether the tasks run, which may rule out a hot upgrade.
    #[must_use]
    pub fn with_tasks(mut self, app: &App, runs_tasks: bool) -> Self {
        if runs_tasks {
            self.steps = self.steps.into_iter().map(|step| step_with_tasks(app, step)).collect();
        }
        Self { runs_tasks, ..self }
    }

    #[must_use]
    pub fn into_command(self) -> Command {
        let Self {
            app,
            basis,
            to,
            steps,
            purpose,
            renews_settings,
            secrets,
            leaving,
            runs_tasks,
            proposal,
            exemptions,
        } = self;
        Command::SavePlan {
            app,
            basis,
            to,
            steps,
            purpose,
            renews_settings,
            secrets,
            leaving,
            runs_tasks,
            proposal,
            exemptions,
        }
    }
}

/// A goal, resolved for one app.
struct Target<'a> {
    release: &'a ReleaseRecord,
    settings: SettingsId,
    renews_settings: bool,
    /// These replace the secrets in `settings`.
    secrets: Versions,
    /// The spec that all nodes will run with.
    spec: AppSpec,
}

impl<'a> Target<'a> {
    /// A revision that the app has run with, apart from these secrets.
    fn known(
        state: &'a ClusterState,
        app: &App,
        revision: &RevisionId,
        secrets: Versions,
    ) -> Result<Self, Rejection> {
        let release = state.release(&revision.name, &revision.version)?;
        let mut spec = app.spec_with(revision.settings);
        spec.secrets.extend(secrets.clone());
        Ok(Self { release, settings: revision.settings, renews_settings: false, secrets, spec })
    }
}

/// Plans a goal for every instance of an app, skipping nodes that already meet it. Sorts by node name, canary first.
///
/// # Errors
///
/// If the app or release is unknown, the release is quarantined, a rollout is in progress, a node is on trial, or
/// nothing would change.
pub fn draft(state: &ClusterState, name: &AppName, goal: &Goal) -> Result<Draft, Rejection> {
    let app = state.app(name)?;
    if app.removal.is_some() {
        let nodes = app.instances.keys().copied().collect();
        return Err(Rejection::BeingRemoved { app: name.clone(), nodes });
    }
    if let Some(rollout) = app.rollout {
        return Err(Rejection::RolloutRunning { app: name.clone(), rollout });
    }
    let target = target(state, app, goal)?;
    state.refuse_quarantined(&target.release.id)?;
    if !app.running {
        // The rollout would start the app.
        state.refuse_shared_root(&app.spec)?;
    }
    refuse_trials(state, app)?;
    let steps = steps(state, app, goal, &target);
    let leaving = match goal {
        Goal::Restart { .. } | Goal::RestartWithSecrets | Goal::Adopt => Vec::new(),
        Goal::Version(_) | Goal::Settings | Goal::Earlier { .. } => state.misplaced(app),
    };
    let runs_tasks = matches!(goal, Goal::Version(_))
        && !app.spec.programs.tasks.is_empty()
        && moves_forward(state, app, &target.release.id, &steps);
    let is_current = app.current.as_ref().is_some_and(|current| current.is_of(&target.release.id));
    if steps.is_empty() && (leaving.is_empty() || !is_current) {
        let mut nodes = drained(state, app);
        nodes.retain(|node| step_of(state, app, goal, &target, *node).is_some());
        if !nodes.is_empty() {
            return Err(Rejection::Drained { app: name.clone(), nodes });
        }
        return Err(Rejection::NothingToDo { app: name.clone(), version: target.release.id.version.clone() });
    }
    refuse_settings_by_hot_upgrade(app, goal, &steps)?;
    if !goal.is_restart() {
        refuse_against_tls(&target.spec, target.release, &steps)?;
    }
    Ok(Draft {
        app: name.clone(),
        basis: app.basis,
        to: target.release.id.with(target.settings),
        steps,
        purpose: if matches!(goal, Goal::Earlier { .. }) { Purpose::Rollback } else { Purpose::Roll },
        renews_settings: target.renews_settings,
        secrets: target.secrets,
        leaving,
        runs_tasks,
        proposal: None,
        exemptions: Exemptions::default(),
    })
}

/// Whether the rollout moves forward to another release: one that was first committed after the current one, or never.
/// A rollback runs no tasks.
fn moves_forward(state: &ClusterState, app: &App, release: &ReleaseId, steps: &[PlanStep]) -> bool {
    let is_back = state.stays_or_returns(app, release);
    // A node that already runs the release without relupd is only restarted.
    let deploys_it = steps.iter().any(|step| step.from.as_ref().is_none_or(|from| !from.is_of(release)));
    !is_back && deploys_it
}

fn step_of(
    state: &ClusterState,
    app: &App,
    goal: &Goal,
    target: &Target<'_>,
    node: NodeId,
) -> Option<PlanStep> {
    match goal {
        Goal::Restart { only } if only.is_some_and(|only| only != node) => None,
        Goal::Restart { .. } | Goal::RestartWithSecrets => restart_of(state, app, node, target),
        Goal::Adopt => step_to(state, app, node, target)
            .filter(|step| step.because == FactOrText::Fact(Because::Adopted)),
        Goal::Version(_) | Goal::Settings | Goal::Earlier { .. } => step_to(state, app, node, target),
    }
}

fn steps(state: &ClusterState, app: &App, goal: &Goal, target: &Target<'_>) -> Vec<PlanStep> {
    let step = |node| step_of(state, app, goal, target, node);
    let mut steps: Vec<PlanStep> = nodes_by_name(state, app).into_iter().filter_map(step).collect();
    mark_canary(app, &mut steps);
    steps
}

/// Marks the first steps as the canary. Skipped steps must come last.
pub(super) fn mark_canary(app: &App, steps: &mut [PlanStep]) {
    let nodes = steps.iter().filter(|step| step.skip.is_none()).count();
    let canaries = usize::try_from(app.spec.upgrade.canary).unwrap_or(usize::MAX);
    // A canary of all nodes would protect none, so it shrinks to one.
    let canaries = if canaries >= nodes { canaries.min(nodes).min(1) } else { canaries };
    steps.iter_mut().enumerate().for_each(|(index, step)| step.canary = index < canaries);
}

fn target<'a>(state: &'a ClusterState, app: &App, goal: &Goal) -> Result<Target<'a>, Rejection> {
    let name = || app.name().clone();
    let release = |revision: &RevisionId| state.release(&revision.name, &revision.version);
    let current = || app.current.as_ref().ok_or_else(|| Rejection::NeverRolledOut { app: name() });
    let release = match goal {
        Goal::Version(version) => state.release(&app.spec.release, version)?,
        Goal::Settings => release(current()?)?,
        Goal::Restart { .. } | Goal::RestartWithSecrets if !app.running => {
            return Err(Rejection::Stopped { app: name() });
        }
        Goal::RestartWithSecrets if !secrets::pending(app).is_empty() => {
            return Target::known(state, app, current()?, secrets::pending(app));
        }
        Goal::Restart { .. } | Goal::RestartWithSecrets => release(current()?)?,
        Goal::Adopt => match &app.current {
            Some(current) => return Target::known(state, app, current, Versions::new()),
            None => found_release(state, app)?,
        },
        Goal::Earlier { to, undo } => {
            let (revision, secrets) = rollback_target(state, app, to.as_ref(), *undo)?;
            return Target::known(state, app, &revision, secrets);
        }
    };
    let runs_spec = |settings: &SettingsId| {
        !app.settings.contains_key(settings)
            || app.deployed_settings(*settings).is_some_and(|known| {
                known.has_settings_of(&app.spec)
                    && app.spec.changed_paths(known).is_none()
                    && !app.spec.adds_packages_to(known)
            })
    };
    let is_drifting = app.instances.values().any(|instance| !instance.differs.is_empty());
    let known = app.current.as_ref().map(|revision| revision.settings).filter(runs_spec);
    let kept = if !is_drifting && !goal.is_restart() { known } else { None };
    let settings = kept.unwrap_or(SettingsId::UNNUMBERED);
    let renews_settings = kept.is_none();
    let unset = app.unset_secrets();
    let applies_spec = renews_settings && !goal.is_restart();
    if applies_spec && !unset.is_empty() {
        return Err(Rejection::SecretsNotSet { app: name(), names: unset });
    }
    Ok(Target { release, settings, renews_settings, secrets: Versions::new(), spec: app.spec.clone() })
}

/// The one version that all nodes run without relupd.
fn found_release<'a>(state: &'a ClusterState, app: &App) -> Result<&'a ReleaseRecord, Rejection> {
    let seen = app.instances.values().filter_map(|instance| instance.observed.as_ref());
    let foreign = seen.filter(|seen| seen.without_relupd().is_some());
    let found: BTreeSet<_> = foreign.filter_map(|seen| Some(&seen.permanent.as_ref()?.version)).collect();
    match Vec::from_iter(found)[..] {
        [version] => state.release(&app.spec.release, version),
        _ => Err(Rejection::NeverRolledOut { app: app.name().clone() }),
    }
}

/// Rejects a plan that changes the version and restarts the app for changed settings, if the policy is `hot`.
fn refuse_settings_by_hot_upgrade(app: &App, goal: &Goal, steps: &[PlanStep]) -> Result<(), Rejection> {
    let Goal::Version(version) = goal else { return Ok(()) };
    let changed = steps.iter().find_map(|step| match &step.because {
        FactOrText::Fact(Because::Settings { names })
            if matches!(step.method, Method::Restart | Method::Overlap)
                && step.from.as_ref().is_some_and(|from| from.version != *version) =>
        {
            Some(names.clone())
        }
        FactOrText::Fact(_) | FactOrText::Text(_) => None,
    });
    match changed {
        Some(names) if app.spec.upgrade.method == MethodPolicy::Hot => {
            Err(Rejection::SettingsNeedRestart { app: app.name().clone(), version: version.clone(), names })
        }
        Some(_) | None => Ok(()),
    }
}

/// The nodes that rollouts of the app change.
fn nodes_by_name(state: &ClusterState, app: &App) -> Vec<NodeId> {
    placed(state, app).filter(|node| node.drain.is_none()).map(|node| node.id).collect()
}

/// The drained nodes, which rollouts of the app skip.
#[must_use]
pub fn drained(state: &ClusterState, app: &App) -> Vec<NodeId> {
    placed(state, app).filter(|node| node.drain.is_some()).map(|node| node.id).collect()
}

fn placed<'a>(state: &'a ClusterState, app: &App) -> impl Iterator<Item = &'a NodeRecord> {
    let selects = app.selection();
    let mut nodes: Vec<_> =
        state.present_nodes().filter(|node| app.instances.contains_key(&node.id) && selects(node)).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    nodes.into_iter()
}

/// Plans a node's step. `None` if it is at the target, or must first end a trial or finish a pending rollback or commit.
fn step_to(state: &ClusterState, app: &App, node: NodeId, target: &Target<'_>) -> Option<PlanStep> {
    let instance = app.instances.get(&node).filter(|instance| is_free(instance))?;
    let from = comes_from(state, app, instance);
    let is_there = instance.settled.as_ref().is_some_and(|settled| settled.is_of(&target.release.id))
        && from.as_ref().is_some_and(|from| from.is_of(&target.release.id));
    let changes = changes(app, instance, from.as_ref(), target);
    let restart = Situation::of_restart(app, from.as_ref().map(|from| from.settings), &target.spec);
    let (mut situation, because) = match (&from, changes) {
        // The policy applies to new code, and not to new settings.
        (Some(_), Some((needed, because))) => {
            (Situation { policy: MethodPolicy::Auto, can_be_hot: needed == Method::Hot, ..restart }, because)
        }
        _ if is_there => return None,
        _ => {
            let (can_be_hot, because) = can_be_hot(state, app, from.as_ref(), target.release);
            (Situation { policy: app.spec.upgrade.method, can_be_hot, ..restart }, because)
        }
    };
    // Both instances would run in the directory whose links change.
    let relinks = from
        .as_ref()
        .is_some_and(|from| from.is_of(&target.release.id) && changed_paths(app, from, target).is_some());
    // No setting is named if those of the running VM are unknown.
    if relinks || matches!(&because, Because::Settings { names } if names.is_empty()) {
        situation.second_instance = SecondInstance::NotAllowed;
    }
    let method = choose(&situation.with_usable_vm(because != Because::Adopted)).method();
    Some(step(app, node, from, method, because))
}

fn restart_of(state: &ClusterState, app: &App, node: NodeId, target: &Target<'_>) -> Option<PlanStep> {
    let instance = app.instances.get(&node).filter(|instance| is_free(instance))?;
    // A node that was left on another version stays there.
    let from = comes_from(state, app, instance).filter(|from| from.is_of(&target.release.id))?;
    // A restart reuses the committed settings, not those in the spec.
    let again = app.spec_with(app.current.as_ref()?.settings);
    let method = choose(&Situation::of_restart(app, Some(from.settings), &again)).method();
    Some(step(app, node, Some(from), method, Because::Ordered))
}

fn step(app: &App, node: NodeId, from: Option<RevisionId>, method: Method, because: Because) -> PlanStep {
    PlanStep {
        node,
        from,
        method,
        because: FactOrText::Fact(because),
        rollback: choose(&Situation::of_rollback(method, app.spec.is_behind_proxy())).rollback_strategies(),
        canary: false,
        skip: None,
    }
}

/// Why the node needs a step even if it has the target version, or needs a restart to change versions.
fn changes(
    app: &App,
    instance: &Instance,
    from: Option<&RevisionId>,
    target: &Target<'_>,
) -> Option<(Method, Because)> {
    let from = from?;
    if instance.observed.as_ref().is_some_and(|seen| seen.without_relupd().is_some()) {
        return Some((Method::Restart, Because::Adopted));
    }
    // Until this app has been deployed to the node, its settings are another app's, even if the number is in use here.
    let known = if instance.settled.is_some() { app.deployed_settings(from.settings) } else { None };
    let Some(known) = known else {
        return Some((Method::Restart, Because::Settings { names: Vec::new() }));
    };
    let of_host = match target.renews_settings {
        true => instance.differs.clone(),
        false => app.variables_to_restore(from.settings, target.settings),
    };
    let of_spec = target.spec.changed_settings(known).into_iter().chain(changed_paths(app, from, target));
    let names: BTreeSet<String> = of_spec.chain(of_host).collect();
    if !names.is_empty() {
        return Some((Method::Restart, Because::Settings { names: names.into_iter().collect() }));
    }
    // Neither requires a restart. A new package gets a step only so that the node checks for it.
    let adds_packages = target.renews_settings && target.spec.adds_packages_to(known);
    let keys = [("health", known.health != target.spec.health), ("packages", adds_packages)];
    let names =
        Vec::from_iter(keys.into_iter().filter(|(_, changed)| *changed).map(|(key, _)| key.to_owned()));
    let has_step = from.is_of(&target.release.id) && !names.is_empty();
    has_step.then_some((Method::Hot, Because::Settings { names }))
}

/// The key of the writable paths, if the target changes them. Settings record their paths, so only other settings can.
fn changed_paths(app: &App, from: &RevisionId, target: &Target<'_>) -> Option<String> {
    let known = app.deployed_settings(from.settings)?;
    if target.renews_settings || from.settings != target.settings {
        target.spec.changed_paths(known)
    } else {
        None
    }
}

fn is_free(instance: &Instance) -> bool {
    !instance.must_revert_or_commit() && !is_on_trial(instance)
}

/// Fails if a node is still on trial after its rollout has ended. Its starting version is ambiguous, so an operator must end
/// the trial first.
fn refuse_trials(state: &ClusterState, app: &App) -> Result<(), Rejection> {
    let mut nodes = nodes_by_name(state, app);
    nodes.retain(|node| {
        app.instances
            .get(node)
            .is_some_and(|instance| !instance.must_revert_or_commit() && is_on_trial(instance))
    });
    if nodes.is_empty() { Ok(()) } else { Err(Rejection::OnTrial { app: app.name().clone(), nodes }) }
}

/// Whether the node runs a version that it would not boot.
fn is_on_trial(instance: &Instance) -> bool {
    instance.observed.as_ref().is_some_and(|observed| match &observed.running {
        Running::Up { version, .. } => observed.permanent.as_ref() != Some(version),
        Running::Down | Running::Unknown { .. } => false,
    })
}

/// The revision that the node would boot or, without an observation, the one it last settled on.
fn comes_from(state: &ClusterState, app: &App, instance: &Instance) -> Option<RevisionId> {
    let Revision { version, settings } = match &instance.observed {
        None => return instance.settled.clone(),
        Some(observed) => observed.permanent.as_ref()?,
    };
    match &instance.settled {
        Some(settled) if settled.version == *version && settled.settings == *settings => {
            Some(settled.clone())
        }
        Some(_) | None => {
            state.release(&app.spec.release, version).ok().map(|record| record.id.with(*settings))
        }
    }
}

/// The catch-up that is due for each app. One per app at a time, and none during another rollout of the app (S1).
pub fn catch_ups(state: &ClusterState, silence: &BTreeMap<NodeId, Duration>) -> impl Iterator<Item = Draft> {
    state.apps.values().filter_map(move |app| draft_for(state, app, silence))
}

/// The committed revision, if this node lacks it and a catch-up will deploy it.
#[must_use]
pub fn missed<'a>(state: &ClusterState, app: &'a App, node: NodeId) -> Option<&'a RevisionId> {
    let (current, instance) = (app.current.as_ref()?, app.instances.get(&node)?);
    // A restored cluster's state can list the app as installed on a host that has never had it.
    let is_lost = instance.observed.as_ref().is_some_and(|seen| seen.condition == Condition::Absent);
    let is_free = |record: &NodeRecord| record.drain.is_none() && app.selection()(record);
    let is_due = (is_lost || !app.is_settled_on(instance, current))
        && !is_held_back(app, instance)
        && app.removal.is_none()
        && app.running
        && state.refuse_quarantined(&current.release()).is_ok()
        && state.present(node).is_ok_and(is_free);
    is_due.then_some(current)
}

/// Whether an earlier failure or skip keeps the instance from catching up. A repair ends that.
#[must_use]
pub fn is_held_back(app: &App, instance: &Instance) -> bool {
    app.current.as_ref().is_some_and(|current| {
        instance.catch_up_failed.as_ref().is_some_and(|failed| app.is_same(failed, current))
            || (instance.catch_up_when_healthy.as_ref() == Some(current) && instance.healthy != Some(true))
    })
}

fn draft_for(state: &ClusterState, app: &App, silence: &BTreeMap<NodeId, Duration>) -> Option<Draft> {
    if app.rollout.is_some() {
        return None;
    }
    let current = app.current.as_ref()?;
    let target = Target::known(state, app, current, Versions::new()).ok()?;
    let heard = |node: &NodeId| silence.get(node).is_some_and(|silent| *silent < UNREACHABLE_AFTER);
    app.instances.iter().find_map(|(node, instance)| {
        if !heard(node) || !observed_without_order(instance) || waits_for_health(app, instance) {
            return None;
        }
        missed(state, app, *node)?;
        let step = step_to(state, app, *node, &target)?;
        if instance.settled.is_none() && !app.may_spread(|node| heard(&node)) {
            return None;
        }
        let runs_tasks = misses_tasks(app, &step, current);
        let step = if runs_tasks { step_with_tasks(app, step) } else { step };
        // Nobody could pass `--allow-downtime`, so it waits until enough instances are healthy.
        if state.foreseen_shortfall(app, [(*node, step.method)], |node| heard(&node)).is_some() {
            return None;
        }
        Some(Draft {
            app: app.name().clone(),
            basis: app.basis,
            to: current.clone(),
            steps: vec![step],
            purpose: Purpose::CatchUp,
            renews_settings: false,
            secrets: Versions::new(),
            leaving: Vec::new(),
            runs_tasks,
            proposal: None,
            exemptions: Exemptions::default(),
        })
    })
}

/// Whether the node has data of its own, on which the tasks of the committed release have not run.
fn misses_tasks(app: &App, step: &PlanStep, to: &RevisionId) -> bool {
    let is_behind =
        step.from.as_ref().is_none_or(|from| app.was_committed_before(&from.version, &to.version));
    !app.spec.programs.tasks.is_empty() && is_behind && app.data_policy().tasks.is_per_host
}

/// An instance that is stopped for its tasks can only be started again.
fn step_with_tasks(app: &App, planned: PlanStep) -> PlanStep {
    if !app.data_policy().tasks.is_offline || !matches!(planned.method, Method::Hot | Method::Overlap) {
        return planned;
    }
    let restart = step(app, planned.node, planned.from, Method::Restart, Because::Tasks);
    let because = if planned.method == Method::Hot { restart.because } else { planned.because };
    PlanStep { because, canary: planned.canary, skip: planned.skip, ..restart }
}

/// Whether a catch-up has to wait. A running app catches up once it is healthy or known to be failing: the missed revision may be its fix. Damage is
/// repaired first, because the catch-up would be refused.
fn waits_for_health(app: &App, instance: &Instance) -> bool {
    let Some(seen) = instance.observed.as_ref().filter(|seen| seen.running != Running::Down) else {
        return false;
    };
    let needs_fix = instance.failing().is_some()
        && !seen.condition.is_contradictory()
        && RolloutKind::CatchUp.puts_failing_first(app);
    instance.healthy != Some(true) && !needs_fix
}

/// Whether the node has an observation, without which its state is unknown, and no order, which would take priority.
const fn observed_without_order(instance: &Instance) -> bool {
    instance.observed.is_some() && instance.assignment.is_none()
}
