//! Decides when a schedule gets a run, and when the leader gives up on one.

use super::hosts::{self, FreeMemory};
use super::stopwatches::Stopwatches;
use crate::ids::{CommandId, NodeId};
use crate::spec::Calendar;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::app::schedule::{
    Firing, LATE_AFTER, Obstacle, Run, ScheduleChange, ScheduleRecord, Trouble,
};
use crate::state::command::Command;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;
use std::iter::successors;
use std::time::Duration;

/// How long a host has to claim a run, before another one gets it.
const CLAIMED_WITHIN: Duration = Duration::from_secs(15);
/// How long after its time limit a run is certain to have been killed.
const KILLED_WITHIN: Duration = Duration::from_secs(30);
/// The periods in which to look for the latest firing, so that a long outage does not mean counting every minute of it.
const LOOK_BACK: [SignedDuration; 4] = [
    SignedDuration::from_hours(1),
    SignedDuration::from_hours(24),
    SignedDuration::from_hours(32 * 24),
    SignedDuration::from_hours(367 * 24),
];

/// Looks up a time zone by its name.
pub type Zones<'a> = &'a dyn Fn(&str) -> Option<TimeZone>;

#[derive(Debug, Default)]
pub(super) struct RunPlanner {
    /// The open runs, with their host and claim.
    open: Stopwatches<(CommandId, NodeId, Option<u64>)>,
}

/// One schedule at one moment.
struct Moment<'a> {
    state: &'a ClusterState,
    app: &'a App,
    record: &'a ScheduleRecord,
    free: &'a FreeMemory,
    wall: Timestamp,
}

impl RunPlanner {
    pub(super) fn review(
        &mut self,
        state: &ClusterState,
        free: &FreeMemory,
        zones: Zones<'_>,
        wall: Timestamp,
        step: Duration,
    ) -> Vec<Command> {
        let open = state.apps.values().flat_map(App::open_runs);
        self.open.advance(open.map(|(_, run)| (run.id, run.node, run.claim)), step);
        let mut commands = Vec::new();
        for app in state.apps.values() {
            let active = app.active_schedules();
            for name in BTreeSet::from_iter(active.iter().map(|one| &one.name).chain(app.schedules.keys())) {
                let times = active.iter().find(|one| one.name == *name).map(|one| &one.times);
                let change = match app.schedules.get(name) {
                    Some(record)
                        if times.map_or(record.open_run().is_some(), |times| *times == record.times) =>
                    {
                        let moment = Moment { state, app, record, free, wall };
                        let of_run =
                            record.open_run().and_then(|run| self.follow(&moment, run, times.is_some()));
                        of_run.or_else(|| times.and_then(|_| moment.fire(zones)))
                    }
                    Some(_) | None => Some(ScheduleChange::FollowSpec),
                };
                commands.extend(change.map(|change| Command::ChangeSchedule {
                    app: app.name().clone(),
                    name: name.clone(),
                    change: Box::new(change),
                }));
            }
        }
        commands
    }

    /// A claimed run stays open for as long as it could be running, even if its host is dead or removed.
    fn follow(&self, moment: &Moment<'_>, run: &Run, is_active: bool) -> Option<ScheduleChange> {
        let Run { id, node, claim, timeout, .. } = *run;
        let waited = self.open.of(&(id, node, claim));
        if claim.is_some() {
            // A tenth covers clocks that run at different rates.
            return (waited >= timeout + timeout / 10 + KILLED_WITHIN)
                .then_some(ScheduleChange::Abandon { id, claim });
        }
        if !is_active {
            return Some(ScheduleChange::Abandon { id, claim });
        }
        if waited < CLAIMED_WITHIN {
            return None;
        }
        let mut others = moment.free.clone();
        others.remove(&node);
        let overdue = moment.overdue(run.due.unwrap_or(run.started_at), Obstacle::NoHost);
        overdue.or_else(|| {
            Some(ScheduleChange::Reassign { id, node: hosts::for_run(moment.state, moment.app, &others)? })
        })
    }
}

impl Moment<'_> {
    fn fire(&self, zones: Zones<'_>) -> Option<ScheduleChange> {
        let Some(calendar) = calendar(self.record, zones) else { return self.alert(Trouble::UnknownZone) };
        let handled = self.record.handled.end_at(self.wall)?;
        // The clocks of two leaders may differ a little.
        if handled.duration_since(self.wall) > LATE_AFTER && calendar.next(self.wall)? <= handled {
            return self.alert(Trouble::ClockBehind { until: handled });
        }
        let first = calendar.next(handled).filter(|first| *first <= self.wall)?;
        if self.record.open_run().is_some() {
            return self.overdue(first, Obstacle::PreviousRun);
        }
        let Some(node) = hosts::for_run(self.state, self.app, self.free) else {
            return self.overdue(first, Obstacle::NoHost);
        };
        let due = latest(&calendar, first, self.wall);
        Some(ScheduleChange::Order { node, firing: Some(Firing { first, due }) })
    }

    fn overdue(&self, due: Timestamp, obstacle: Obstacle) -> Option<ScheduleChange> {
        self.alert(Trouble::Overdue { due, obstacle }).filter(|_| self.wall.duration_since(due) >= LATE_AFTER)
    }

    fn alert(&self, trouble: Trouble) -> Option<ScheduleChange> {
        self.record.is_news(&trouble, self.wall).then_some(ScheduleChange::Alert(trouble))
    }
}

fn calendar(record: &ScheduleRecord, zones: Zones<'_>) -> Option<Calendar> {
    Calendar::new(&record.times.cron, zones(&record.times.time_zone)?).ok()
}

/// The last firing from `first` up to `now`.
fn latest(calendar: &Calendar, first: Timestamp, now: Timestamp) -> Timestamp {
    let last_from = |start: Option<Timestamp>| {
        successors(start, |firing| calendar.next(*firing)).take_while(|firing| *firing <= now).last()
    };
    let recent =
        LOOK_BACK.iter().filter_map(|period| now.checked_sub(*period).ok()).filter(|start| *start > first);
    let mut found = recent.map(|start| last_from(calendar.next(start)));
    found.find_map(|firing| firing).or_else(|| last_from(Some(first))).unwrap_or(first)
}

/// The next firing that has not been handled. It is in the past while the schedule is overdue.
#[must_use]
pub fn next_firing(record: &ScheduleRecord, zones: Zones<'_>, now: Timestamp) -> Option<Timestamp> {
    let calendar = calendar(record, zones)?;
    let after = |time: &Timestamp| calendar.next(record.handled.end_at(*time)?);
    successors(after(&now), after).find(|firing| !record.handled.contains(*firing))
}
