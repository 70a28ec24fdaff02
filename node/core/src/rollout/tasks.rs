//! Runs each task on one node, after every node is prepared and before any node is changed.

use super::assessment::{Assessment, UNREACHABLE_AFTER, View, Waiting, no_nodes_left, paused, refusal};
use super::{forward, quorum};
use crate::ids::NodeId;
use crate::spec::{IfUnknown, Task};
use crate::state::command::Decision;
use crate::state::rollout::task::{TaskEnd, TaskRun};
use crate::state::rollout::{NotReady, Rollout, Step};

impl Rollout {
    /// The first task that is not done yet.
    pub(crate) fn next_task(&self) -> Option<&Task> {
        let tasks = if self.plan.runs_tasks { &self.spec.programs.tasks[..] } else { &[] };
        tasks.iter().find(|task| self.run_of(task).is_none_or(|run| run.end != Some(TaskEnd::Done)))
    }

    fn run_of(&self, task: &Task) -> Option<&TaskRun> {
        self.tasks.iter().find(|run| run.name == task.name)
    }

    /// Whether the rollout is waiting only for `rollout task`.
    pub(super) fn has_open_task(&self) -> bool {
        let run = self.next_task().and_then(|task| Some((task.if_unknown, self.run_of(task)?.end.as_ref()?)));
        matches!(run, Some((IfUnknown::Ask, TaskEnd::Unknown) | (_, TaskEnd::NodeRemoved)))
    }
}

/// Runs the remaining tasks, then starts rolling. Node health is not checked again, because a migration may slow down
/// the running version.
pub(super) fn step(view: &View<'_>) -> Assessment {
    let rollout = view.rollout;
    let next = rollout.next_task().map(|task| (task, rollout.run_of(task)));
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
        Some((task, None)) => order(view, task, &mut assessment),
        Some((task, Some(TaskRun { node, end, .. }))) => match end {
            Some(TaskEnd::Failed { reason }) => {
                let reason = reason.clone();
                return refuse(Some(*node), &format!("task {}", task.name), NotReady::TaskFailed { reason });
            }
            Some(_) if rollout.has_open_task() => {
                let (rollout, node, task) = (rollout.id, *node, task.name.clone());
                assessment.wait(Waiting::TaskUnknown { rollout, node, task });
            }
            Some(_) => order(view, task, &mut assessment),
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

/// Assigns the task to the first reachable node in the plan.
fn order(view: &View<'_>, task: &Task, assessment: &mut Assessment) {
    if let Some(earlier) = &view.app.task {
        // A task left over from a finished rollout has to be stopped first.
        let (node, silent_for) = (earlier.node, view.silent_for(earlier.node));
        return assessment.wait(match view.is_unreachable(node) {
            true => Waiting::TaskNodeUnreachable { node, silent_for },
            false => Waiting::EarlierTask { node, rollout: earlier.rollout },
        });
    }
    let prepared = view.in_order().into_iter().filter(|(_, node)| matches!(node.step, Step::Prepared { .. }));
    // A new leader has not heard from any other node yet, and might choose a dead one.
    let mut candidates = prepared
        .filter(|(node, _)| view.silent_for(*node).is_zero() || view.stalled_for(*node) >= UNREACHABLE_AFTER);
    match candidates.find(|(node, _)| !view.is_unreachable(*node)) {
        Some((node, _)) => assessment.push(Decision::RunTask { task: task.name.clone(), node }),
        None => assessment.wait(Waiting::NoNodeForTask { task: task.name.clone() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::CommandId;
    use crate::rollout::reconciler::{Review, Timers};
    use crate::samples::{cluster_with, node, rollout};
    use crate::spec::Programs;
    use crate::state::rollout::Phase;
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
        let order = running.map(|run| TaskOrder { id: run.id, rollout: preparing.id, node: run.node });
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
