//! The only place that reads the clock (`clippy.toml` forbids it elsewhere). Other code takes the time as an argument.

pub use relupd_core::clock::Monotonic;

use jiff::Timestamp;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

static START: LazyLock<Instant> = LazyLock::new(instant);

#[expect(clippy::disallowed_methods, reason = "the one place that reads the monotonic clock")]
fn instant() -> Instant {
    Instant::now()
}

#[must_use]
pub fn monotonic() -> Monotonic {
    let start = *START;
    Monotonic::from_start(instant().saturating_duration_since(start))
}

/// The time since the host booted, including any suspension. Unlike [`monotonic`], all of its processes agree on it.
#[must_use]
pub fn uptime() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::try_from(now).expect("an uptime is not negative")
}

/// Sleeps until `deadline`, or forever if there is none.
pub async fn sleep_until(deadline: Option<Monotonic>) {
    match deadline {
        Some(deadline) => tokio::time::sleep(deadline.since(monotonic())).await,
        None => std::future::pending().await,
    }
}

/// The wall clock, for certificates and for display. Never use it for a deadline.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
pub fn wall() -> Timestamp {
    Timestamp::now()
}
