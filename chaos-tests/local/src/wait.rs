//! Waits for conditions, never for time to pass.

use anyhow::bail;
use relupd_sys::clock::{Monotonic, monotonic};
use std::ops::RangeInclusive;
use std::thread::available_parallelism;
use std::time::Duration;
use std::{env, fs};

/// Between two polls. Most start a process, so long waits poll less often.
const INTERVAL: RangeInclusive<Duration> = Duration::from_millis(50)..=Duration::from_millis(500);

/// For cheap polls, if the next step must not be late.
const SHORT_INTERVAL: RangeInclusive<Duration> = Duration::from_millis(3)..=Duration::from_millis(3);

/// The pause grows to this fraction of the time waited, which bounds its share of a measured time.
const PAUSE_DIVISOR: u32 = 20;

/// A busy machine makes a wait at most this many times as long.
const MAX_SLOWDOWN: f64 = 8.0;

/// The time that is left of a wait.
///
/// The limit only ends a wait whose condition never comes; a figure judges how long it took. Work takes longer on a busy
/// machine, so time counts only at the rate at which a process gets a core.
#[derive(Debug)]
pub struct Patience {
    left: Duration,
    checked: Monotonic,
}

impl Patience {
    pub fn new(limit: Duration) -> Self {
        Self { left: limit, checked: monotonic() }
    }

    pub fn is_over(&mut self) -> bool {
        let now = monotonic();
        let passed = now.since(self.checked).div_f64(current_slowdown().unwrap_or(1.0));
        (self.left, self.checked) = (self.left.saturating_sub(passed), now);
        self.left.is_zero()
    }
}

/// Whether this is a test, which shares the machine with others, and not a suite that may measure.
pub fn is_under_nextest() -> bool {
    env::var_os("NEXTEST").is_some()
}

fn current_slowdown() -> Option<f64> {
    slowdown(&fs::read_to_string("/proc/loadavg").ok()?, available_parallelism().ok()?.get())
}

/// How many processes have competed for each core in the last minute.
fn slowdown(loadavg: &str, cores: usize) -> Option<f64> {
    let load: f64 = loadavg.split(' ').next()?.parse().ok()?;
    Some((load / cores as f64).clamp(1.0, MAX_SLOWDOWN))
}

/// Waits for `work` to end. Returns `None` after `patience`.
pub async fn within<T>(patience: Duration, mut work: impl Future<Output = T> + Unpin) -> Option<T> {
    let mut patience = Patience::new(patience);
    while !patience.is_over() {
        if let Ok(done) = tokio::time::timeout(*INTERVAL.end(), &mut work).await {
            return Some(done);
        }
    }
    None
}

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

/// For polls that are expensive, but end a measured time: like [`until`] in a test, and like [`closely`] otherwise.
pub async fn closely_if_measured<T>(
    what: &str,
    patience: Duration,
    poll: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let interval = if is_under_nextest() { INTERVAL } else { SHORT_INTERVAL };
    every(interval, what, patience, poll).await
}

/// Polls at a steady pace, for a measured time of several seconds.
pub async fn steadily<T>(
    what: &str,
    patience: Duration,
    poll: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    every(*INTERVAL.start()..=*INTERVAL.start(), what, patience, poll).await
}

async fn every<T>(
    interval: RangeInclusive<Duration>,
    what: &str,
    patience: Duration,
    mut poll: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let (start, mut patience) = (monotonic(), Patience::new(patience));
    loop {
        let last = poll().await;
        if let Ok(Some(found)) = last {
            return Ok(found);
        }
        let waited = monotonic().since(start);
        if patience.is_over() {
            match last {
                Err(error) => return Err(error.context(format!("waited {waited:.0?} for: {what}"))),
                Ok(_) => bail!("waited {waited:.0?} for: {what}"),
            }
        }
        tokio::time::sleep((waited / PAUSE_DIVISOR).clamp(*interval.start(), *interval.end())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_machine_lengthens_a_wait_up_to_a_limit_and_an_idle_one_never_shortens_it() {
        let on_two_cores = |load: &str| slowdown(&format!("{load} 1.00 1.00 3/371 10377\n"), 2);
        assert_eq!(["0.10", "7.00", "90.00"].map(on_two_cores), [1.0, 3.5, MAX_SLOWDOWN].map(Some));
        assert_eq!(slowdown("", 2), None);
    }

    #[tokio::test]
    async fn a_wait_ends_if_its_condition_never_comes() {
        let patience = Duration::from_millis(10);
        let error = closely("the end", patience, async || Ok(None::<()>)).await.unwrap_err();
        assert!(error.to_string().ends_with(" for: the end"), "{error}");
        assert_eq!(within(patience, std::future::pending::<()>()).await, None);
        assert_eq!(within(Duration::from_secs(60), std::future::ready(7)).await, Some(7));
    }
}
