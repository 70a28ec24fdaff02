//! Describes a crash that began after a deploy, and what to do about it.

use super::event::late_crash;
use super::names::Names as _;
use super::site::LOST_CONNECTION;
use crate::Message;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::app::late_crash::CrashReport;

/// The report with its remedies.
#[must_use]
pub fn late_crash_note(state: &ClusterState, app: &App, report: &CrashReport) -> Message {
    let (name, commit) = (app.name(), app.current.as_ref().and_then(|current| state.commit_of(current)));
    let text = late_crash(name.as_str(), &report.crash, commit, &state.of(report.node));
    let note = Message::from(text).with_hint(format!("see `relupctl app errors {name}`"));
    let can_roll_back = app.history.len() > 1 && app.rollout.is_none();
    if report.crash.is_lost_connection() {
        let note = note.with_hint(LOST_CONNECTION);
        if can_roll_back && !report.in_outage && report.crash.since.is_none() {
            note.with_hint(format!("if that is up, undo the deploy with `relupctl rollback {name}`"))
        } else {
            note
        }
    } else if report.crash.since.is_some() {
        note.with_hint(format!(
            "that rollout may have left a value that the running code cannot handle; if the crash continues, run \
             `relupctl restart {name}`"
        ))
    } else if report.in_outage {
        note.with_hint(
            "it began when the whole site failed, well after the deploy, so the release is an unlikely cause",
        )
    } else if can_roll_back {
        note.with_hint(format!("to undo the deploy, run `relupctl rollback {name}`"))
    } else {
        note
    }
}
