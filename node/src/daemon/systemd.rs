//! The daemon as a systemd unit: its join token, its readiness and the watchdog.

use super::member::RunningMember;
use relupd_release::saved;
use sd_notify::NotifyState;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Name of the credential with the join token.
const JOIN_TOKEN: &str = "join-token";

/// The unit passes this if there is no token: a credential can be neither missing nor empty.
const NO_TOKEN: &str = "none";

/// The join token of the unit, if it has one.
pub(super) fn join_token() -> Option<String> {
    let directory = PathBuf::from(std::env::var_os("CREDENTIALS_DIRECTORY")?);
    let bytes = std::fs::read(directory.join(JOIN_TOKEN)).ok()?;
    // Text that cannot be read is passed on: joining then explains what is wrong with the token.
    let token = saved::text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
    Some(token.trim().to_owned()).filter(|token| !token.is_empty() && token != NO_TOKEN)
}

/// Looks within the watchdog's time limit. One of them may be late.
const LOOKS_PER_LIMIT: u32 = 3;

/// Tells systemd that the daemon is alive, as long as the consensus loop comes round: a daemon whose loop is
/// stuck is not alive. Returns at once if the unit has no watchdog.
pub(super) async fn feed_watchdog(members: watch::Receiver<Option<Arc<RunningMember>>>) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    let has_failed = AtomicBool::new(false);
    feed(limit / LOOKS_PER_LIMIT, || pulse(members.borrow().clone()), || tell_alive(&has_failed)).await;
}

/// Outside a cluster there is no consensus loop, and a runtime that gets here is alive.
async fn pulse(member: Option<Arc<RunningMember>>) -> bool {
    match member {
        None => true,
        Some(member) => member.pulse().await.is_ok(),
    }
}

fn tell_alive(has_failed: &AtomicBool) {
    match sd_notify::notify(&[NotifyState::Watchdog]) {
        Ok(()) => has_failed.store(false, Ordering::Relaxed),
        Err(error) => {
            if !has_failed.swap(true, Ordering::Relaxed) {
                tracing::warn!(%error, "cannot tell systemd that the daemon is alive");
            }
        }
    }
}

/// Tells systemd about a change of the daemon's state.
pub(super) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

/// Looks once every `interval`, and tells after each look that saw life. A look that hangs is not repeated:
/// it may still end, and until then there is nothing to tell.
async fn feed<L: Future<Output = bool>>(interval: Duration, look: impl Fn() -> L, tell: impl Fn()) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if look().await {
            tell();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    const INTERVAL: Duration = Duration::from_millis(1);

    /// Time in which nothing must be told: many intervals.
    const SILENCE: Duration = Duration::from_millis(100);

    /// Time in which something must be told, however busy the machine is.
    const PATIENCE: Duration = Duration::from_secs(60);

    async fn is_told(times: u32, patience: Duration, look: impl AsyncFn() -> bool) -> bool {
        let (tell, mut told) = mpsc::unbounded_channel();
        let count = async {
            for _ in 0..times {
                if tokio::time::timeout(patience, told.recv()).await.is_err() {
                    return false;
                }
            }
            true
        };
        tokio::select! {
            () = feed(INTERVAL, || look(), || { let _ = tell.send(()); }) => unreachable!("it feeds for ever"),
            counted = count => counted,
        }
    }

    #[tokio::test]
    async fn a_running_loop_is_reported_again_and_again() {
        assert!(is_told(3, PATIENCE, async || true).await);
    }

    #[tokio::test]
    async fn a_stuck_loop_is_not_reported() {
        assert!(!is_told(1, SILENCE, async || std::future::pending().await).await);
    }

    #[tokio::test]
    async fn a_loop_that_has_ended_is_not_reported() {
        assert!(!is_told(1, SILENCE, async || false).await);
    }
}
