//! The section of an app's page with its schedules.

use crate::connection::answer;
use crate::dashboard::feed::Feed;
use crate::dashboard::widgets;
use crate::output::{human, printable};
use crate::view::schedule::{next, times};
use askama::Template;
use relupd_proto::api::v1;

#[derive(Template)]
#[template(path = "schedules.html")]
struct Schedules {
    /// Each with the output of its newest run, if the viewer may read logs.
    schedules: Vec<(v1::Schedule, String)>,
}

/// Empty for an app without schedules.
pub(super) async fn section(feed: &Feed, app: &str) -> anyhow::Result<String> {
    let request = v1::ListSchedulesRequest { app: app.to_owned() };
    let mut schedules = Vec::new();
    let listed = match feed.session.schedules().list_schedules(request).await {
        // A 0.6.0 daemon has no schedules.
        Err(status) if status.code() == tonic::Code::Unimplemented => return Ok(String::new()),
        listed => answer(listed)?,
    };
    for schedule in listed.schedules {
        let mut output = String::new();
        if feed.may(v1::Role::Operator) && !schedule.runs.is_empty() {
            let request =
                v1::GetRunRequest { app: app.to_owned(), schedule: schedule.name.clone(), id: String::new() };
            output = printable(&answer(feed.session.schedules().get_run(request).await)?.output);
        }
        schedules.push((schedule, output));
    }
    Ok(if schedules.is_empty() { String::new() } else { Schedules { schedules }.render()? })
}

fn tone(run: &v1::Run) -> &'static str {
    match run.result() {
        v1::RunResult::Succeeded => "good",
        v1::RunResult::Failed | v1::RunResult::Lost => "bad",
        _ => "",
    }
}
