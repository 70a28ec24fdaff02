//! What the cluster remembers of a schedule: which firings it has handled, its last runs, and its troubles.

use crate::ids::{CommandId, NodeId};
use crate::spec::Times;
use crate::state::release::RevisionId;
use crate::state::rollout::task::{Output, Printed, TaskEnd};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

/// A firing that has not started after this time counts as missed.
pub const LATE_AFTER: SignedDuration = SignedDuration::from_secs(60);
/// How often a trouble that persists becomes an alert.
const ALERT_EVERY: SignedDuration = SignedDuration::from_hours(1);
/// The number of runs to keep, in addition to the newest one that did not succeed.
const RUNS: usize = 5;
const PERIODS: usize = 8;

/// Its size is bounded, however often the schedule fires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRecord {
    pub times: Times,
    pub handled: Handled,
    /// Oldest first. Only the last one can be open.
    pub runs: Vec<Arc<Run>>,
    /// The latest unresolved trouble of each kind, and when it last raised an alert.
    pub troubles: Vec<(Trouble, Timestamp)>,
}

/// The periods whose firings must not run again, as first and last times, in order.
///
/// One time would not do. A clock that is a year ahead for a minute would then stop the schedule for a year.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handled(Vec<(Timestamp, Timestamp)>);

/// The firings that one run stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Firing {
    /// The first that had not been handled. Those before `due` were missed.
    pub first: Timestamp,
    pub due: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The command that ordered it.
    pub id: CommandId,
    /// `None` if an operator started it.
    pub due: Option<Timestamp>,
    pub node: NodeId,
    pub revision: RevisionId,
    /// As in the spec when it was ordered.
    pub command: Vec<String>,
    pub timeout: Duration,
    /// When it was claimed or, until then, ordered.
    pub started_at: Timestamp,
    /// Only the daemon that drew this number starts the run, and only once.
    pub claim: Option<u64>,
    pub end: Option<(TaskEnd, Timestamp)>,
    pub output: Output,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trouble {
    Failed {
        reason: String,
    },
    /// It is unknown how a run ended.
    Lost,
    /// A firing is late, and still cannot start.
    Overdue {
        due: Timestamp,
        obstacle: Obstacle,
    },
    /// A run has started late, and may stand for several firings.
    Missed(Firing),
    /// The leader's clock is in a period that has been handled, so nothing fires before this time.
    ClockBehind {
        until: Timestamp,
    },
    /// The leader has no rules for the time zone.
    UnknownZone,
}

/// Why a run cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Obstacle {
    NoHost,
    PreviousRun,
}

/// A command for one schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleChange {
    /// Follows the spec: records a new schedule or new times, which apply from now on, or forgets a removed schedule.
    FollowSpec,
    /// Orders a host to start a run. Without a firing, that is an operator's request.
    Order {
        node: NodeId,
        firing: Option<Firing>,
    },
    /// Gives a run that has not been claimed to another host.
    Reassign {
        id: CommandId,
        node: NodeId,
    },
    /// A host is about to start the run.
    Claim {
        id: CommandId,
        node: NodeId,
        claim: u64,
    },
    Report {
        id: CommandId,
        node: NodeId,
        printed: Printed,
        end: Option<TaskEnd>,
    },
    /// Ends a run that is known not to be running, if it still has this claim.
    Abandon {
        id: CommandId,
        claim: Option<u64>,
    },
    Alert(Trouble),
}

impl Handled {
    /// The end of the last period that has begun by this time. It is not earlier than `time` if that has been handled.
    #[must_use]
    pub fn end_at(&self, time: Timestamp) -> Option<Timestamp> {
        self.0.iter().rfind(|(first, _)| *first <= time).map(|(_, last)| *last)
    }

    #[must_use]
    pub fn contains(&self, time: Timestamp) -> bool {
        self.end_at(time).is_some_and(|last| time <= last)
    }

    pub(crate) fn add_all_until(&mut self, time: Timestamp) {
        let last = self.end_at(time).map_or(time, |last| last.max(time));
        self.0.retain(|(first, _)| *first > time);
        self.0.insert(0, (Timestamp::MIN, last));
    }

    /// Adds a firing that has not been handled. The missed ones before it stay open, in case the clock is ahead.
    pub(crate) fn add(&mut self, Firing { first, due }: Firing) {
        let before = self.0.partition_point(|(first, _)| *first <= due);
        match self.0[..before].last_mut() {
            Some((_, last)) if first == due => *last = due,
            Some(_) | None => self.0.insert(before, (due, due)),
        }
        let gap_before = |at: &usize| self.0[*at].0.duration_since(self.0[at - 1].1);
        if self.0.len() > PERIODS
            && let Some(at) = (1..self.0.len()).min_by_key(gap_before)
        {
            self.0[at - 1].1 = self.0.remove(at).1;
        }
    }
}

impl Run {
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        matches!(self.end, Some((TaskEnd::Failed { .. } | TaskEnd::Unknown, _)))
    }
}

impl Trouble {
    /// Whether it is about how a run ended, rather than about when it started.
    #[must_use]
    pub const fn is_failure(&self) -> bool {
        matches!(self, Self::Failed { .. } | Self::Lost)
    }
}

impl ScheduleRecord {
    /// The run that is ordered, and may be running.
    #[must_use]
    pub fn open_run(&self) -> Option<&Run> {
        self.runs.last().map(Arc::as_ref).filter(|run| run.end.is_none())
    }

    /// Whether this trouble would be an alert now. A schedule that fails every minute must not send one every minute.
    #[must_use]
    pub fn is_news(&self, trouble: &Trouble, now: Timestamp) -> bool {
        let known = self.troubles.iter().find(|(known, _)| discriminant(known) == discriminant(trouble));
        known.is_none_or(|(_, alerted)| now.duration_since(*alerted).abs() >= ALERT_EVERY)
    }

    /// Records a trouble. Returns whether it is an alert.
    pub(crate) fn note(&mut self, trouble: &Trouble, now: Timestamp) -> bool {
        let is_news = self.is_news(trouble, now);
        match self.troubles.iter_mut().find(|(known, _)| discriminant(known) == discriminant(trouble)) {
            Some(known) => *known = (trouble.clone(), if is_news { now } else { known.1 }),
            None => self.troubles.push((trouble.clone(), now)),
        }
        is_news
    }

    pub(crate) fn push(&mut self, run: Run) {
        self.runs.push(Arc::new(run));
        let last_failure = self.runs.iter().rfind(|run| run.has_failed()).map(|run| run.id);
        let old = self.runs.len().saturating_sub(RUNS);
        self.runs.extract_if(..old, |run| Some(run.id) != last_failure).for_each(drop);
    }
}
