//! Runs each task on one node or on each, after every node is prepared and before any node is changed.

use super::assessment::{Assessment, UNREACHABLE_AFTER, View, Waiting, no_nodes_left, paused, refusal};
use super::{forward, quorum};
use crate::ids::NodeId;
use crate::spec::{IfUnknown, Task};
use crate::state::app::App;
use crate::state::command::Decision;
use crate::state::rollout::Phase;
use crate::state::rollout::task::{TaskEnd, TaskRun};
use crate::state::rollout::{NotReady, Rollout, Step};

/// A task that is not done yet.
pub(crate) struct PendingTask<'r> {
    pub(crate) task: &'r Task,
    /// `None` if any node may run it.
    pub(crate) node: Option<NodeId>,
    run: Option<&'r TaskRun>,
}

impl Rollout {
    /// With a run on each host, one host finishes all tasks before the next begins. The canary is the last, so that an
    /// instance that was stopped for its tasks starts with the new release.
    pub(crate) fn next_task(&self) -> Option<PendingTask<'_>> {
        let tasks = if self.plan.runs_tasks { &self.spec.programs.tasks[..] } else { &[] };
        let takes_part = |node: &NodeId| {
            self.nodes.get(node).is_some_and(|progress| !matches!(progress.step, Step::Skipped { .. }))
        };
        let nodes = match self.task_mode.is_per_host {
            true => self.plan.steps.iter().rev().map(|step| step.node).filter(takes_part).map(Some).collect(),
            false => vec![None],
        };
        let pending = nodes.into_iter().flat_map(|node| {
            tasks.iter().map(move |task| {
                let is_it =
                    |run: &&TaskRun| run.name == task.name && node.is_none_or(|node| node == run.node);
                PendingTask { task, node, run: self.tasks.iter().find(is_it) }
            })
        });
        pending.into_iter().find(|next| next.run.is_none_or(|run| run.end != Some(TaskEnd::Done)))
    }

    /// Whether the rollout is waiting only for `rollout task`.
    pub(super) fn has_open_task(&self) -> bool {
        let run = self.next_task().and_then(|next| Some((next.task.if_unknown, next.run?.end.as_ref()?)));
        matches!(run, Some((IfUnknown::Ask, TaskEnd::Unknown) | (_, TaskEnd::NodeRemoved)))
    }

    /// Whether the rollout has stopped this node's instance to run a task, so that it is down for a reason.
    #[must_use]
    pub fn has_stopped_for_task(&self, node: NodeId) -> bool {
        self.task_mode.is_offline && self.tasks.iter().any(|run| run.node == node)
    }
}

impl App {
    /// Whether the instance on this node must stay stopped, because a task has its data or is about to. `rollout` is the
    /// one of the node's order.
    #[must_use]
    pub fn is_stopped_for_task(&self, rollout: Option<&Rollout>, node: NodeId) -> bool {
        let is_between_tasks = rollout.is_some_and(|rollout| {
            let is_last = rollout.tasks.last().is_some_and(|run| run.node == node);
            let is_next = || rollout.next_task().and_then(|next| next.node).is_none_or(|next| next == node);
            // The app does not stay down while the rollout waits for an operator.
            let goes_on = || rollout.paused.is_none() && !rollout.has_open_task();
            rollout.phase == Phase::Preparing
                && rollout.task_mode.is_offline
                && is_last
                && is_next()
                && goes_on()
        });
        is_between_tasks || self.task.as_ref().is_some_and(|order| order.is_offline && order.node == node)
    }
}

/// Runs the remaining tasks, then starts rolling. Node health is not checked again, because a migration may slow down
/// the running version.
pub(super) fn step(view: &View<'_>) -> Assessment {
    let rollout = view.rollout;
    let pending = rollout.next_task();
    let (next, host) =
        (pending.as_ref().map(|next| (next.task, next.run)), pending.as_ref().and_then(|next| next.node));
    if view.elapsed.rollout >= rollout.spec.upgrade.rollout_deadline {
        let why = match next {
            Some((task, Some(_))) => NotReady::TaskTooLong { task: task.name.clone() },
            Some((_, None)) | None => NotReady::RolloutDeadline,
        };
        return refuse(None, "rollout_deadline", why);
    }
    if !rollout.has_participants() {
        return Assessment::decide(no_nodes_left());
    }
    let mut assessment = Assessment::default();
    match next {
        None => {
            assessment.push(Decision::BeginRolling);
            quorum::start_together(view, &mut assessment);
            forward::order_canary(view, &mut assessment);
        }
        Some((task, None)) => order(view, task, host, &mut assessment),
        Some((task, Some(TaskRun { node, end, .. }))) => match end {
            Some(TaskEnd::Failed { reason }) => {
                let reason = reason.clone();
                return refuse(Some(*node), &format!("task {}", task.name), NotReady::TaskFailed { reason });
            }
            Some(_) if rollout.has_open_task() => {
                let (rollout, node, task) = (rollout.id, *node, task.name.clone());
                assessment.wait(Waiting::TaskUnknown { rollout, node, task });
            }
            Some(_) => order(view, task, host, &mut assessment),
            None if view.is_unreachable(*node) => {
                assessment
                    .wait(Waiting::TaskNodeUnreachable { node: *node, silent_for: view.silent_for(*node) });
            }
            None => assessment.wait(Waiting::Task {
                node: *node,
                task: task.name.clone(),
                waited: view.elapsed.rollout,
                deadline: rollout.spec.upgrade.rollout_deadline,
            }),
        },
    }
    if let Some(pause) = paused(view) {
        assessment.decisions.clear();
        assessment.waiting.insert(0, pause);
    }
    assessment
}

fn refuse(node: Option<NodeId>, check: &str, why: NotReady) -> Assessment {
    Assessment::decide(Decision::Refuse { reasons: vec![refusal(node, check, why)] })
}

/// Assigns the task to `host`, or else to the first reachable node in the plan.
fn order(view: &View<'_>, task: &Task, host: Option<NodeId>, assessment: &mut Assessment) {
    if let Some(earlier) = &view.app.task {
        // A task left over from a finished rollout has to be stopped first.
        let (node, silent_for) = (earlier.node, view.silent_for(earlier.node));
        return assessment.wait(match view.is_unreachable(node) {
            true => Waiting::TaskNodeUnreachable { node, silent_for },
            false => Waiting::EarlierTask { node, rollout: earlier.rollout },
        });
    }
    if let Some(waiting) = wait_for_earlier_host(view, host) {
        return assessment.wait(waiting);
    }
    let prepared = view.in_order().into_iter().filter(|(node, progress)| {
        matches!(progress.step, Step::Prepared { .. }) && host.is_none_or(|host| host == *node)
    });
    // A new leader has not heard from any other node yet, and might choose a dead one.
    let mut candidates = prepared
        .filter(|(node, _)| view.silent_for(*node).is_zero() || view.stalled_for(*node) >= UNREACHABLE_AFTER);
    match candidates.find(|(node, _)| !view.is_unreachable(*node)) {
        Some((node, _)) => assessment.push(Decision::RunTask { task: task.name.clone(), node }),
        None => assessment.wait(Waiting::NoNodeForTask { task: task.name.clone() }),
    }
}

/// Keeps tasks from stopping an instance while the one that they stopped before is still starting. The old version may
/// never become healthy with migrated data, so the wait has a deadline.
fn wait_for_earlier_host(view: &View<'_>, host: Option<NodeId>) -> Option<Waiting> {
    let rollout = view.rollout;
    let node = rollout.tasks.last()?.node;
    let is_restarting = rollout.task_mode.is_offline && host? != node && rollout.from_of(node).is_some();
    let (waited, deadline) = (view.stalled_for(node), rollout.spec.health.start_grace);
    (is_restarting && waited < deadline && !view.healthy_nodes().contains(&node))
        .then_some(Waiting::Recovery { node, waited, deadline })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::{Condition, Observation, Running};
    use crate::ids::{BootNonce, CommandId};
    use crate::rollout::reconciler::{Review, Timers};
    use crate::samples::{cluster_with, node, revision, rollout};
    use crate::spec::Programs;
    use crate::state::app::data::TaskMode;
    use crate::state::rollout::task::{Output, TaskOrder};
    use jiff::Timestamp;
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::Duration;

    fn run(name: &str, end: Option<TaskEnd>) -> TaskRun {
        let id = CommandId::from_parts(1, 1);
        TaskRun {
            id,
            name: name.to_owned(),
            node: node(1),
            at: Timestamp::UNIX_EPOCH,
            end,
            output: Output::default(),
        }
    }

    /// The next step of a rollout with tasks `a` and `b`. `runs` lists those that have started.
    fn next(if_unknown: IfUnknown, runs: Vec<TaskRun>, away: &[u64]) -> (Vec<Decision>, Vec<Waiting>) {
        let prepared = || Step::Prepared { checks: vec![] };
        let mut preparing = rollout(Phase::Preparing, [prepared(), prepared()]);
        let task = |name: &str| Task { name: name.to_owned(), run: vec!["bin/x".to_owned()], if_unknown };
        preparing.spec.programs =
            Box::new(Programs { tasks: vec![task("a"), task("b")], ..Programs::default() });
        Arc::make_mut(&mut preparing.plan).runs_tasks = true;
        for progress in preparing.nodes.values_mut() {
            Arc::make_mut(progress).touched = None;
        }
        let running = runs.iter().find(|run| run.end.is_none());
        let order = running.map(|run| TaskOrder {
            id: run.id,
            rollout: preparing.id,
            node: run.node,
            is_offline: false,
        });
        preparing.tasks = runs;
        let mut state = cluster_with(preparing);
        let app = state.apps.values_mut().next().expect("an app");
        app.task = order;
        app.instances.values_mut().for_each(|instance| Arc::make_mut(instance).healthy = Some(true));
        let silence: BTreeMap<_, _> =
            away.iter().map(|away| (node(*away), Duration::from_secs(60))).collect();
        let mut timers = Timers::default();
        for at in [Duration::ZERO, UNREACHABLE_AFTER] {
            timers.advance(&state, crate::clock::Monotonic::default() + at);
        }
        let review = Review::of(&state, &silence, &timers);
        let decisions = review.decisions.into_iter().flat_map(|(_, decisions)| decisions).collect();
        (decisions, review.waits.into_values().flatten().collect())
    }

    fn ordered(task: &str, at: u64) -> Vec<Decision> {
        vec![Decision::RunTask { task: task.to_owned(), node: node(at) }]
    }

    #[test]
    fn tasks_run_one_after_the_other_before_any_node_changes() {
        let ask = |runs| next(IfUnknown::Ask, runs, &[]);
        assert_eq!(ask(vec![]), (ordered("a", 1), vec![]));
        let (decisions, waits) = ask(vec![run("a", None)]);
        assert!(decisions.is_empty() && matches!(waits[..], [Waiting::Task { .. }]), "{waits:?}");
        assert_eq!(ask(vec![run("a", Some(TaskEnd::Done))]), (ordered("b", 1), vec![]));
        let (decisions, _) = ask(vec![run("a", Some(TaskEnd::Done)), run("b", Some(TaskEnd::Done))]);
        assert_eq!(decisions.first(), Some(&Decision::BeginRolling));
    }

    #[test]
    fn an_instance_that_was_stopped_for_its_tasks_is_back_before_the_next_is_stopped() {
        let prepared = || Step::Prepared { checks: vec![] };
        let mut preparing = rollout(Phase::Preparing, [prepared(), prepared()]);
        let task = Task { name: "a".to_owned(), run: vec!["bin/x".to_owned()], if_unknown: IfUnknown::Ask };
        preparing.spec.programs.tasks = vec![task];
        preparing.spec.health.start_grace = Duration::from_secs(30);
        Arc::make_mut(&mut preparing.plan).runs_tasks = true;
        preparing.task_mode = TaskMode { is_per_host: true, is_offline: true };
        preparing.tasks = vec![TaskRun { node: node(2), ..run("a", Some(TaskEnd::Done)) }];
        let mut state = cluster_with(preparing.clone());
        let mut second = Arc::clone(state.nodes.values().next().expect("a node"));
        Arc::make_mut(&mut second).id = node(2);
        state.nodes.insert(node(2), second);
        let running =
            Running::Up { version: revision("1.0.0").revision(), boot_nonce: BootNonce("a".to_owned()) };
        let seen = Observation { permanent: None, running, condition: Condition::Clean, old_instance: None };
        for (is_back, expected) in [(false, vec![]), (true, ordered("a", 1))] {
            let app = state.apps.values_mut().next().expect("an app");
            assert!(!app.is_stopped_for_task(Some(&preparing), node(2)));
            for (id, instance) in &mut app.instances {
                Arc::make_mut(instance).observed = Some(seen.clone());
                Arc::make_mut(instance).healthy = Some(is_back || *id != node(2));
            }
            let mut timers = Timers::default();
            timers.advance(&state, crate::clock::Monotonic::default());
            let review = Review::of(&state, &BTreeMap::new(), &timers);
            assert_eq!(Vec::from_iter(review.decisions.into_iter().flat_map(|(_, due)| due)), expected);
        }
    }

    #[test]
    fn a_failed_task_refuses_the_rollout() {
        let failed = Some(TaskEnd::Failed { reason: "exit status 1".to_owned() });
        let (decisions, _) = next(IfUnknown::Again, vec![run("a", failed)], &[]);
        let [Decision::Refuse { reasons }] = &decisions[..] else { panic!("{decisions:?}") };
        assert_eq!(reasons[0].check, "task a");
    }

    #[test]
    fn a_task_runs_on_a_reachable_node_and_never_twice_at_once() {
        assert_eq!(next(IfUnknown::Again, vec![], &[1]).0, ordered("a", 2));
        let (decisions, waits) = next(IfUnknown::Again, vec![run("a", None)], &[1]);
        assert!(decisions.is_empty(), "it may still be running: {decisions:?}");
        assert!(matches!(waits[..], [Waiting::TaskNodeUnreachable { .. }]), "{waits:?}");
    }

    #[test]
    fn the_policy_handles_a_task_whose_result_is_unknown() {
        let unknown = || vec![run("a", Some(TaskEnd::Unknown))];
        assert_eq!(next(IfUnknown::Again, unknown(), &[]).0, ordered("a", 1));
        let (decisions, waits) = next(IfUnknown::Ask, unknown(), &[]);
        assert!(decisions.is_empty() && matches!(waits[..], [Waiting::TaskUnknown { .. }]), "{waits:?}");
        assert_eq!(next(IfUnknown::Ask, vec![run("a", Some(TaskEnd::ToRepeat))], &[]).0, ordered("a", 1));
        // A node that has left the cluster may still be running it.
        let (decisions, _) = next(IfUnknown::Again, vec![run("a", Some(TaskEnd::NodeRemoved))], &[]);
        assert!(decisions.is_empty(), "{decisions:?}");
    }
}
