//! Text about a site that fails its visitors.

use super::names::Names;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::app::failing::Failing;
use crate::state::app::site::SiteFailure;
use crate::state::rollout::purpose::Purpose;
use crate::{Message, message};

/// The hint for a crash that a failed connection has caused.
pub const LOST_CONNECTION: &str =
    "a connection has failed, so first check the database or service that the app connects to";

/// More hosts are only counted.
const NAMED_HOSTS: usize = 5;

pub(super) fn failing(app: &str, failure: &SiteFailure, names: &dyn Names) -> String {
    let SiteFailure { failed, requests, since, .. } = failure;
    let percent = failed.saturating_mul(100) / requests.max(&1);
    let since = since.strftime("%T UTC");
    let place = place(failure, names);
    format!(
        "app {app} is failing: {failed} of {requests} requests ({percent}%) have failed since {since}{place}"
    )
}

fn place(failure: &SiteFailure, names: &dyn Names) -> String {
    let mut hosts = Vec::from_iter(failure.only_on.iter().map(|node| names.of(*node)));
    hosts.sort();
    let hosts = match hosts.len() {
        0 => String::new(),
        1..=NAMED_HOSTS => format!(", on {}", hosts.join(", ")),
        count => format!(", on {count} hosts"),
    };
    match failure.after {
        Some(rollout) => format!("{hosts}, starting around rollout {rollout}"),
        None => hosts,
    }
}

/// The note in `status`.
#[must_use]
pub fn site_failure(state: &ClusterState, app: &App, failure: &SiteFailure) -> Message {
    let name = app.name();
    let note = message!(
        "app {name} has been failing requests since {}{}",
        failure.since.strftime("%F %T UTC"),
        place(failure, state)
    );
    let logs = format!("see `relupctl logs {name}`");
    let deployed_by = app.history.last().and_then(|entry| entry.rollout);
    let deployed_by = deployed_by
        .filter(|id| state.rollout(*id).is_ok_and(|rollout| rollout.plan.purpose == Purpose::Roll));
    let began_with_deploy = failure.after.is_some() && failure.after == deployed_by && app.history.len() > 1;
    let has_lost_instance = app.instances.iter().any(|(node, instance)| {
        let should_run = state.present(*node).is_ok_and(|node| !node.stops_apps());
        should_run && matches!(instance.failing(), Some(Failing::Down | Failing::Unresponsive))
    });
    if let Some(rollout) = app.rollout {
        note.with_hint(format!("{logs} and `relupctl rollout show {rollout}`"))
    } else if !failure.only_on.is_empty() {
        note.with_hint(format!("the other hosts serve their requests; {logs} and `relupctl app show {name}`"))
    } else if failure.is_external() && has_lost_instance {
        note.with_hint(format!("an instance is down or hangs; {logs} and `relupctl app show {name}`"))
    } else if failure.is_external() {
        note.with_hint(format!(
            "it did not start with a deploy, so check what the app depends on, such as its database; {logs}"
        ))
    } else if app.crashes_since(failure.since).any(|report| report.crash.is_lost_connection()) {
        let note = note.with_hint(format!("{LOST_CONNECTION}; {logs}"));
        if began_with_deploy {
            note.with_hint(format!("if that is up, undo the deploy with `relupctl rollback {name}`"))
        } else {
            note
        }
    } else if began_with_deploy {
        note.with_hint(format!("{logs}; to undo the deploy, run `relupctl rollback {name}`"))
    } else {
        note.with_hint(format!("{logs} and `relupctl app errors {name}`"))
    }
}
