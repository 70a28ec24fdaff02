//! The sections of an app's page that show what its visitors have got.

use crate::connection::answer;
use crate::dashboard::feed::Feed;
use crate::dashboard::hours::LastHours;
use crate::dashboard::widgets;
use crate::output::human;
use askama::Template;
use relupd_proto::api::v1;
use std::time::Duration;
use tokio::time::timeout;

/// The time limit for listing rollouts. That needs a quorum, and the charts must not wait for one.
const ROLLOUTS_TIMEOUT: Duration = Duration::from_secs(3);

/// How many failures are shown. Further ones are folded away.
const SHOWN_FAILURES: usize = 5;

#[derive(Template)]
#[template(path = "failures.html")]
struct FailedRequests {
    /// `None` if the caller's role does not allow it.
    found: Option<v1::ListFailedRequestsResponse>,
}

pub(super) async fn charts(feed: &Feed, app: &str) -> anyhow::Result<String> {
    let request = v1::GetUsageHistoryRequest { app: app.to_owned() };
    let history = answer(feed.session.usage().get_usage_history(request).await)?;
    let request = v1::ListRolloutsRequest { app: app.to_owned() };
    let rollouts = match timeout(ROLLOUTS_TIMEOUT, feed.session.rollouts().list_rollouts(request)).await {
        Ok(Ok(listed)) => listed.into_inner().rollouts,
        Ok(Err(_)) | Err(_) => Vec::new(),
    };
    Ok(LastHours::new(history, &rollouts, human::now()).render()?)
}

pub(super) async fn failures(feed: &Feed, app: &str) -> anyhow::Result<String> {
    let mut found = None;
    if feed.may(v1::Role::Operator) {
        let request = v1::ListFailedRequestsRequest { app: app.to_owned() };
        found = Some(answer(feed.session.usage().list_failed_requests(request).await)?);
    }
    Ok(FailedRequests { found }.render()?)
}
