//! Applies the commands of schedules. A firing is ordered once, a run is claimed once, and no run is ordered while
//! another one of its schedule is open (S24).

use crate::ids::{AppName, CommandId, NodeId};
use crate::state::app::App;
use crate::state::app::schedule::{
    Firing, Handled, LATE_AFTER, Run, ScheduleChange, ScheduleRecord, Trouble,
};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::rejection::{Rejection, Superseded};
use crate::state::release::RevisionId;
use crate::state::rollout::task::{Output, TaskEnd};
use crate::state::{ClusterState, Outcome};
use jiff::Timestamp;
use std::sync::Arc;

const CHANGED: Rejection = Rejection::Superseded(Superseded::Schedule);

impl ClusterState {
    pub(in crate::state) fn change_schedule(
        &mut self,
        context: Context<'_>,
        app: &AppName,
        name: &str,
        change: &ScheduleChange,
    ) -> Outcome {
        let changed = self.apps.get_mut(app).ok_or_else(|| Rejection::NoSuchApp(app.clone()))?;
        let trouble = changed.change_schedule(context, name, change)?;
        let record = changed.schedules.get_mut(name).map(Arc::make_mut);
        let alert = record.zip(trouble).and_then(|(record, it)| record.note(&it, context.at).then_some(it));
        let node = match change {
            ScheduleChange::Order { node, .. } | ScheduleChange::Report { node, .. } => Some(*node),
            _ => None,
        };
        let (about, name) = (About { app: Some(app), node, rollout: None }, name.to_owned());
        if let Some(trouble) = alert {
            self.add_frequent_event(context, about, EventDetail::ScheduleTrouble { name, trouble });
        } else if matches!(change, ScheduleChange::Order { firing: None, .. }) {
            self.add_frequent_event(context, about, EventDetail::ScheduleStarted { name });
        }
        DONE
    }
}

impl App {
    /// The committed revision, if this host has it and is keeping it.
    #[must_use]
    pub fn revision_for_run_on(&self, node: NodeId) -> Option<&RevisionId> {
        let instance = self.instances.get(&node).filter(|instance| !instance.leaves)?;
        instance
            .settled
            .as_ref()
            .filter(|_| self.current.as_ref().is_some_and(|current| self.is_settled_on(instance, current)))
    }

    /// Returns the trouble that the change shows.
    fn change_schedule(
        &mut self,
        context: Context<'_>,
        name: &str,
        change: &ScheduleChange,
    ) -> Result<Option<Trouble>, Rejection> {
        match change {
            ScheduleChange::FollowSpec => self.follow_spec(name, context.at),
            ScheduleChange::Order { node, firing } => return self.order_run(context, name, *node, *firing),
            ScheduleChange::Reassign { id, node } => {
                let revision = self.revision_for_run_on(*node).cloned().ok_or(CHANGED)?;
                let run = self.open_run_if(name, *id, |run| run.claim.is_none())?;
                (run.node, run.revision) = (*node, revision);
            }
            ScheduleChange::Claim { id, node, claim } => {
                let run = self.open_run_if(name, *id, |run| run.node == *node && run.claim.is_none())?;
                (run.claim, run.started_at) = (Some(*claim), context.at);
            }
            ScheduleChange::Report { id, node, printed, end } => {
                self.open_run_if(name, *id, |run| run.node == *node && run.claim.is_some())?
                    .output
                    .push(printed);
                return Ok(end.clone().and_then(|end| self.end_run(name, end, context.at)));
            }
            ScheduleChange::Abandon { id, claim } => {
                self.open_run_if(name, *id, |run| run.claim == *claim)?;
                let end = if claim.is_some() { TaskEnd::Unknown } else { TaskEnd::NotBegun };
                return Ok(self.end_run(name, end, context.at));
            }
            ScheduleChange::Alert(trouble) => return Ok(Some(trouble.clone())),
        }
        Ok(None)
    }

    fn follow_spec(&mut self, name: &str, now: Timestamp) {
        let active = self.active_schedules().iter().find(|schedule| schedule.name == name);
        match (active.map(|schedule| schedule.times.clone()), self.schedules.get_mut(name)) {
            (Some(times), Some(record)) if record.times != times => {
                let record = Arc::make_mut(record);
                record.times = times;
                record.handled.add_all_until(now);
                record.troubles.retain(|(trouble, _)| trouble.is_failure());
            }
            (Some(times), None) => {
                let mut handled = Handled::default();
                handled.add_all_until(now);
                let record = ScheduleRecord { times, handled, runs: Vec::new(), troubles: Vec::new() };
                self.schedules.insert(name.to_owned(), Arc::new(record));
            }
            (None, Some(record)) if record.open_run().is_none() => drop(self.schedules.remove(name)),
            _ => {}
        }
    }

    fn order_run(
        &mut self,
        context: Context<'_>,
        name: &str,
        node: NodeId,
        firing: Option<Firing>,
    ) -> Result<Option<Trouble>, Rejection> {
        let schedule =
            self.active_schedules().iter().find(|schedule| schedule.name == name).ok_or(CHANGED)?;
        let run = Run {
            id: context.id,
            due: firing.map(|firing| firing.due),
            node,
            revision: self.revision_for_run_on(node).ok_or(CHANGED)?.clone(),
            command: schedule.run.clone(),
            timeout: schedule.timeout,
            started_at: context.at,
            claim: None,
            end: None,
            output: Output::default(),
        };
        let record = self.schedules.get_mut(name).ok_or(CHANGED)?;
        if record.open_run().is_some() || run.due.is_some_and(|due| record.handled.contains(due)) {
            return Err(CHANGED);
        }
        let record = Arc::make_mut(record);
        record.push(run);
        let Some(firing) = firing else { return Ok(None) };
        record.handled.add(firing);
        if firing.first < firing.due || context.at.duration_since(firing.due) >= LATE_AFTER {
            return Ok(Some(Trouble::Missed(firing)));
        }
        record.troubles.retain(|(trouble, _)| trouble.is_failure());
        Ok(None)
    }

    fn open_run_if(
        &mut self,
        name: &str,
        id: CommandId,
        is_so: impl Fn(&Run) -> bool,
    ) -> Result<&mut Run, Rejection> {
        let record = self.schedules.get_mut(name);
        let record = record.filter(|record| record.open_run().is_some_and(|run| run.id == id && is_so(run)));
        record.and_then(|record| Arc::make_mut(record).runs.last_mut()).map(Arc::make_mut).ok_or(CHANGED)
    }

    fn end_run(&mut self, name: &str, end: TaskEnd, now: Timestamp) -> Option<Trouble> {
        let record = Arc::make_mut(self.schedules.get_mut(name)?);
        let trouble = match &end {
            TaskEnd::Done => {
                record.troubles.retain(|(trouble, _)| !trouble.is_failure());
                None
            }
            TaskEnd::Failed { reason } => Some(Trouble::Failed { reason: reason.clone() }),
            TaskEnd::Unknown | TaskEnd::NodeRemoved => Some(Trouble::Lost),
            TaskEnd::NotBegun | TaskEnd::ToRepeat => None,
        };
        Arc::make_mut(record.runs.last_mut()?).end = Some((end, now));
        trouble
    }

    /// A backup does not show what has run since it was made, so nothing before the restore runs again.
    pub(in crate::state) fn restore_schedules(&mut self, now: Timestamp) {
        for name in Vec::from_iter(self.open_runs().map(|(name, _)| name.to_owned())) {
            self.end_run(&name, TaskEnd::Unknown, now);
        }
        self.schedules.values_mut().for_each(|record| Arc::make_mut(record).handled.add_all_until(now));
    }
}
