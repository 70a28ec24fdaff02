//! Formats schedules and their runs.

use crate::output::{fields, human, table};
use jiff::Timestamp;
use relupd_proto::api::v1;

pub(crate) fn schedules_text(schedules: &[v1::Schedule], now: Timestamp) -> String {
    if schedules.is_empty() {
        return "no schedules; add a [[schedule]] to an app's spec, and deploy".to_owned();
    }
    let mut rows = table(&["app", "schedule", "times", "last run", "next run"]);
    for schedule in schedules {
        let last = schedule.runs.first().map(|run| {
            format!("{} {}", human::label(run.result()), human::ago(run.started_at.as_ref(), now))
        });
        rows.add_row([
            schedule.app.clone(),
            schedule.name.clone(),
            times(schedule),
            human::or_dash(&last.unwrap_or_default()),
            next(schedule, now),
        ]);
    }
    rows.text()
}

pub(crate) fn times(schedule: &v1::Schedule) -> String {
    format!("{} ({})", schedule.cron, schedule.time_zone)
}

pub(crate) fn next(schedule: &v1::Schedule, now: Timestamp) -> String {
    match &schedule.next_at {
        Some(at) if at.seconds < now.as_second() => format!("due {}", human::ago(Some(at), now)),
        at => human::ago(at.as_ref(), now),
    }
}

pub(crate) fn runs_text(schedule: &v1::Schedule, now: Timestamp) -> String {
    let head = fields(&[
        ("schedule", schedule.name.clone()),
        ("times", times(schedule)),
        ("next run", format!("{}, {}", human::clock_time(schedule.next_at.as_ref()), next(schedule, now))),
    ]);
    if schedule.runs.is_empty() {
        return format!("{head}\n\nno runs yet");
    }
    let mut rows = table(&["run", "started", "took", "node", "version", "result"]);
    for run in &schedule.runs {
        let by_hand = if run.due_at.is_none() { " (by hand)" } else { "" };
        rows.add_row([
            run.id.clone(),
            human::clock_time(run.started_at.as_ref()) + by_hand,
            human::took(run.started_at.as_ref(), run.ended_at.as_ref(), now),
            run.node_name.clone(),
            run.version.clone(),
            human::label(run.result()),
        ]);
    }
    format!("{head}\n\n{}", rows.text())
}

pub(crate) fn output_text(v1::GetRunResponse { run, output, dropped }: &v1::GetRunResponse) -> String {
    let Some(run) = run else { return String::new() };
    let head = match (output.is_empty(), *dropped) {
        (true, 0) => format!("run {} has printed nothing", run.id),
        (_, 0) => format!("output of run {}:", run.id),
        (_, dropped) => format!("output of run {}, without the first {}:", run.id, human::size(dropped)),
    };
    head + &human::prefixed("\n", output.trim_end())
        + &human::prefixed("\n\nit did not succeed: ", &run.failure)
}
