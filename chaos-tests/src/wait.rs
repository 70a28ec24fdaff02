//! Waits for conditions, never for time to pass.

use anyhow::bail;
use relupd_sys::clock::monotonic;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Between two polls. Most start a process, so long waits poll less often.
const INTERVAL: RangeInclusive<Duration> = Duration::from_millis(50)..=Duration::from_millis(200);

/// For cheap polls, if the next step must not be late.
const SHORT_INTERVAL: RangeInclusive<Duration> = Duration::from_millis(3)..=Duration::from_millis(3);

/// The pause grows to this fraction of the time waited, which bounds its share of a measured time.
const PAUSE_DIVISOR: u32 = 20;

/// Waits until `poll` returns something. After `patience` it fails with `what`, and with the error of the last poll.
pub async fn until<T>(
    what: &str,
    patience: Duration,
    poll: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    every(INTERVAL, what, patience, poll).await
}

/// Like [`until`], with more frequent polls.
pub async fn closely<T>(
    what: &str,
    patience: Duration,
    poll: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    every(SHORT_INTERVAL, what, patience, poll).await
}

async fn every<T>(
    interval: RangeInclusive<Duration>,
    what: &str,
    patience: Duration,
    mut poll: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let start = monotonic();
    loop {
        let last = poll().await;
        if let Ok(Some(found)) = last {
            return Ok(found);
        }
        let waited = monotonic().since(start);
        if waited > patience {
            match last {
                Err(error) => return Err(error.context(format!("waited {patience:?} for: {what}"))),
                Ok(_) => bail!("waited {patience:?} for: {what}"),
            }
        }
        tokio::time::sleep((waited / PAUSE_DIVISOR).clamp(*interval.start(), *interval.end())).await;
    }
}
