//! Applies task orders and reports.

use crate::ids::{CommandId, NodeId, RolloutId};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::rejection::{Rejection, RolloutAction, Superseded};
use crate::state::rollout::task::{Output, Printed, TaskEnd, TaskOrder, TaskReport, TaskRun};
use crate::state::{ClusterState, Outcome};

impl ClusterState {
    /// Orders a task, unless another task of the app may still be running.
    pub(in crate::state) fn run_task(
        &mut self,
        context: Context<'_>,
        id: RolloutId,
        name: &str,
        node: NodeId,
    ) -> Outcome {
        let (app_name, mode) =
            self.rollout(id).map(|rollout| (rollout.plan.app.clone(), rollout.task_mode))?;
        let app = self.apps.get_mut(&app_name).ok_or_else(|| Rejection::NoSuchApp(app_name.clone()))?;
        if app.task.is_some() {
            return Err(Rejection::Superseded(Superseded::Task));
        }
        app.task = Some(TaskOrder { id: context.id, rollout: id, node, is_offline: mode.is_offline });
        let run = TaskRun {
            id: context.id,
            name: name.to_owned(),
            node,
            at: context.at,
            end: None,
            output: Output::default(),
        };
        let rollout = self.rollout_mut(id)?;
        rollout.tasks.retain(|earlier| earlier.name != name || (mode.is_per_host && earlier.node != node));
        rollout.tasks.push(run);
        self.add_event(
            context,
            About::step(&app_name, id, node),
            EventDetail::TaskOrdered { name: name.to_owned() },
        );
        DONE
    }

    /// A report is accepted only for the current order, so each run finishes once.
    pub(in crate::state) fn report_task(&mut self, context: Context<'_>, report: &TaskReport) -> Outcome {
        let TaskReport { node, app: name, id, printed, end } = report;
        let app = self.apps.get_mut(name).ok_or_else(|| Rejection::NoSuchApp(name.clone()))?;
        let order = app.task.clone().filter(|order| order.id == *id && order.node == *node);
        let Some(TaskOrder { rollout, .. }) = order else {
            return Err(Rejection::Superseded(Superseded::Task));
        };
        if end.is_some() {
            app.task = None;
        }
        let rollout = self.rollout_mut(rollout).ok();
        let run = rollout.and_then(|rollout| {
            let run = rollout.tasks.iter_mut().find(|run| run.id == *id)?;
            run.output.push(printed);
            run.end.clone_from(end);
            rollout.sequence += u64::from(end.is_some());
            Some((rollout.id, run.name.clone()))
        });
        if let Some(end) = end {
            if let Some((id, task)) = run {
                let ended = EventDetail::TaskEnded { name: task, end: end.clone() };
                self.add_event(context, About::step(name, id, *node), ended);
            }
            self.forget_ended_app(context, name);
        }
        DONE
    }

    /// An operator marks a task with an unknown outcome as done, or runs it again.
    pub(in crate::state) fn settle_task(
        &mut self,
        context: Context<'_>,
        id: RolloutId,
        task: CommandId,
        again: bool,
    ) -> Outcome {
        let rollout = self.running_rollout(id, RolloutAction::SettleTask)?;
        let is_it = |run: &&mut TaskRun| run.id == task && run.end.as_ref().is_some_and(TaskEnd::is_open);
        let run = rollout.tasks.iter_mut().find(is_it).ok_or(Rejection::NoOpenTask { rollout: id })?;
        run.end = Some(if again { TaskEnd::ToRepeat } else { TaskEnd::Done });
        let name = run.name.clone();
        rollout.sequence += 1;
        let app = rollout.plan.app.clone();
        self.add_event(context, About::rollout(&app, id), EventDetail::TaskSettled { name, again });
        DONE
    }

    /// Ends the tasks on a removed node, so that nothing waits for it.
    pub(in crate::state) fn end_tasks_on(&mut self, context: Context<'_>, node: NodeId) {
        let orders = self.apps.values().filter_map(|app| Some((app.name().clone(), app.task.clone()?)));
        let ended: Vec<_> = orders.filter(|(_, order)| order.node == node).collect();
        for (app, TaskOrder { id, .. }) in ended {
            let (printed, end) = (Printed::default(), Some(TaskEnd::NodeRemoved));
            // The order was just found.
            let _reported = self.report_task(context, &TaskReport { node, app, id, printed, end });
        }
    }
}
