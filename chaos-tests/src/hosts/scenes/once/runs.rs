//! Compares the runs that relupd has recorded with the clock, its alerts and the witness.

use super::witness::Witness;
use crate::ctl::Ctl;
use crate::report::Figure;
use anyhow::ensure;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The schedule that fires every minute.
pub(super) const TICK: &str = "tick";

#[derive(Deserialize)]
struct ScheduleJson {
    name: String,
    runs: Vec<RunJson>,
}

#[derive(Deserialize)]
struct RunJson {
    id: String,
    result: String,
    due_at: Option<Timestamp>,
}

/// Every run of [`TICK`], by its id. The cluster keeps only the last few.
#[derive(Default)]
pub(super) struct Runs(BTreeMap<String, RunJson>);

impl Runs {
    pub(super) async fn collect(&mut self, ctl: &Ctl) -> anyhow::Result<()> {
        let schedules: Vec<ScheduleJson> = ctl.json(&["schedule"]).await?;
        let runs =
            schedules.into_iter().filter(|schedule| schedule.name == TICK).flat_map(|schedule| schedule.runs);
        self.0.extend(runs.map(|run| (run.id.clone(), run)));
        Ok(())
    }

    /// `events` is the cluster's history, which has the alerts.
    pub(super) fn figures(&self, witness: &Witness, events: &str) -> anyhow::Result<Vec<Figure>> {
        let minute = SignedDuration::from_mins(1);
        let due = BTreeSet::from_iter(self.0.values().filter_map(|run| run.due_at));
        let seen = witness.lives(TICK).len();
        let succeeded = self.0.values().filter(|run| run.result == "succeeded").count();
        ensure!(
            succeeded > 0 && seen >= succeeded,
            "{succeeded} runs have succeeded, but the witness saw {seen}"
        );
        let repeated =
            (self.0.len() - due.len() + seen.saturating_sub(self.0.len())) as u64 + witness.overlaps(TICK);

        let left_out =
            due.iter().map(|due| *due + minute).filter(|next| !due.contains(next) && Some(next) < due.last());
        let is_reported = |time: &Timestamp| events.contains(&time.strftime("%F %R UTC").to_string());
        let is_lost_silently = |run: &&RunJson| run.result == "lost" && !events.contains("has lost a run");
        let silent = left_out.filter(|time| !is_reported(time)).count()
            + self.0.values().filter(is_lost_silently).count();
        Ok(vec![
            Figure::counted("schedule_runs", seen as u64),
            Figure::exactly("schedule_runs_repeated", repeated, 0),
            Figure::exactly("schedule_runs_missed_silently", silent as u64, 0),
        ])
    }
}
