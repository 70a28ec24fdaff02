//! Keeps a command from waiting forever for a daemon.

use crate::connection::{Session, answer};
use crate::output::human;
use relupd_core::bail;
use std::time::Duration;
use tonic::{Response, Status};

pub(crate) const DEFAULT: Duration = Duration::from_secs(30);

pub(crate) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result,
        Err(_) => bail!(
            "timed out after {}, but the request may still succeed", human::span(limit);
            hint: "check `relupctl status`, or raise --timeout"
        ),
    }
}

/// Limits one call of a command that has no overall limit, because it asks a question or waits for an app.
pub(crate) async fn call<T>(
    session: &Session,
    request: impl Future<Output = Result<Response<T>, Status>>,
) -> anyhow::Result<T> {
    within(session.timeout.unwrap_or(DEFAULT), async { Ok(answer(request.await)?) }).await
}
