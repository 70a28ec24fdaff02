//! Schedules, their runs, and the status notes on their troubles.

use super::{node_name, time};
use crate::window::time_zone;
use jiff::Timestamp;
use relupd_core::scheduler::runs::next_firing;
use relupd_core::spec::{Calendar, Schedule};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app::schedule::{Obstacle, Run, Trouble};
use relupd_core::state::rollout::task::TaskEnd;
use relupd_core::{Message, words};
use relupd_proto::api::v1;

pub(crate) fn schedules(state: &ClusterState, app: &App, now: Timestamp) -> Vec<v1::Schedule> {
    let view = |schedule: &Schedule| {
        let runs = app.schedules.get(&schedule.name).into_iter().flat_map(|record| record.runs.iter().rev());
        v1::Schedule {
            app: app.name().to_string(),
            name: schedule.name.clone(),
            cron: schedule.times.cron.clone(),
            time_zone: schedule.times.time_zone.clone(),
            next_at: next(app, schedule, now).map(time),
            runs: runs.map(|one| run(state, one)).collect(),
            troubles: troubles(app, &schedule.name).map(|note| note.line()).collect(),
        }
    };
    app.active_schedules().iter().map(view).collect()
}

fn next(app: &App, Schedule { name, times, .. }: &Schedule, now: Timestamp) -> Option<Timestamp> {
    match app.schedules.get(name).filter(|record| record.times == *times) {
        Some(record) => next_firing(record, &|zone| time_zone(zone).ok(), now),
        None => Calendar::new(&times.cron, time_zone(&times.time_zone).ok()?).ok()?.next(now),
    }
}

pub(crate) fn run(state: &ClusterState, run: &Run) -> v1::Run {
    let end = run.end.as_ref().map(|(end, _)| end);
    let result = match end {
        None if run.claim.is_none() => v1::RunResult::Starting,
        None => v1::RunResult::Running,
        Some(TaskEnd::Done) => v1::RunResult::Succeeded,
        Some(TaskEnd::Failed { .. }) => v1::RunResult::Failed,
        Some(TaskEnd::Unknown | TaskEnd::NodeRemoved) => v1::RunResult::Lost,
        Some(TaskEnd::NotBegun | TaskEnd::ToRepeat) => v1::RunResult::Cancelled,
    };
    v1::Run {
        id: run.id.to_string(),
        result: result.into(),
        due_at: run.due.map(time),
        started_at: Some(time(run.started_at)),
        ended_at: run.end.as_ref().map(|(_, at)| time(*at)),
        node_name: node_name(state, run.node),
        version: run.revision.version.to_string(),
        failure: end.map(words::run_failure).unwrap_or_default(),
    }
}

pub(super) fn notes(app: &App) -> impl Iterator<Item = Message> {
    app.active_schedules().iter().flat_map(|schedule| troubles(app, &schedule.name))
}

fn troubles(app: &App, name: &str) -> impl Iterator<Item = Message> {
    let known = app.schedules.get(name).into_iter().flat_map(|record| &record.troubles);
    known.map(move |(trouble, _)| {
        let app = app.name();
        let hint = match trouble {
            Trouble::Overdue { obstacle: Obstacle::NoHost, .. } => format!("see `relupctl app show {app}`"),
            Trouble::ClockBehind { .. } => "check the clocks of the hosts".to_owned(),
            Trouble::UnknownZone => "install tzdata on every host".to_owned(),
            Trouble::Failed { .. } | Trouble::Lost | Trouble::Overdue { .. } | Trouble::Missed(_) => {
                format!("see `relupctl schedule show {app} {name}`")
            }
        };
        Message::from(words::schedule_trouble(app.as_str(), name, trouble)).with_hint(hint)
    })
}
