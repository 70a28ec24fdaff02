//! The daemon as a systemd unit: its join token, its readiness and the watchdog.

use super::member::RunningMember;
use relupd_release::saved;
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
use sd_notify::NotifyState;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The name of the systemd credential that holds the join token.
const JOIN_TOKEN: &str = "join-token";

/// The value that the unit passes if there is no token. A credential can be neither missing nor empty.
const NO_TOKEN: &str = "none";

/// The join token of the unit, if it has one.
pub(super) fn join_token() -> Option<String> {
    let directory = PathBuf::from(std::env::var_os("CREDENTIALS_DIRECTORY")?);
    let bytes = if_found(std::fs::read(directory.join(JOIN_TOKEN)))
        .ok_or_warn("cannot read the unit's join token")??;
    // Pass on undecodable text, so that the join reports what is wrong with the token.
    let token = saved::lossy_text(&bytes);
    Some(token.trim().to_owned()).filter(|token| !token.is_empty() && token != NO_TOKEN)
}

/// The number of liveness checks per watchdog period, so that one of them may be late.
const CHECKS_PER_PERIOD: u32 = 3;

/// Notifies systemd's watchdog for as long as the consensus loop makes progress. Returns immediately if the unit has no
/// watchdog.
pub(super) async fn feed_watchdog(members: watch::Receiver<Option<Arc<RunningMember>>>) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    let has_failed = AtomicBool::new(false);
    feed(limit / CHECKS_PER_PERIOD, || pulse(members.borrow().clone()), || notify_alive(&has_failed)).await;
}

/// Returns whether the consensus loop makes progress. Outside a cluster there is none, so a responsive runtime is enough.
async fn pulse(member: Option<Arc<RunningMember>>) -> bool {
    match member {
        None => true,
        Some(member) => member.pulse().await.is_ok(),
    }
}

fn notify_alive(has_failed: &AtomicBool) {
    match sd_notify::notify(&[NotifyState::Watchdog]) {
        Ok(()) => has_failed.store(false, Ordering::Relaxed),
        Err(error) => {
            if !has_failed.swap(true, Ordering::Relaxed) {
                tracing::warn!(%error, "cannot notify the systemd watchdog");
            }
        }
    }
}

/// Notifies systemd of a change in the daemon's state.
pub(super) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

/// Calls `check` every `interval`, and `notify` after each success. A check that hangs is not repeated: it may still
/// finish, and until then there is nothing to report.
async fn feed<L: Future<Output = bool>>(interval: Duration, check: impl Fn() -> L, notify: impl Fn()) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if check().await {
            notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    const INTERVAL: Duration = Duration::from_millis(1);

    /// How long to wait to confirm that no notification is sent: many intervals.
    const SILENCE: Duration = Duration::from_millis(100);

    /// How long to wait for a notification, even on a busy machine.
    const TIME_LIMIT: Duration = Duration::from_secs(60);

    async fn is_notified(times: u32, time_limit: Duration, check: impl AsyncFn() -> bool) -> bool {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let count = async {
            for _ in 0..times {
                if tokio::time::timeout(time_limit, receiver.recv()).await.is_err() {
                    return false;
                }
            }
            true
        };
        tokio::select! {
            () = feed(INTERVAL, || check(), || { let _ = sender.send(()); }) => unreachable!("it never returns"),
            counted = count => counted,
        }
    }

    #[tokio::test]
    async fn a_running_loop_is_reported_repeatedly() {
        assert!(is_notified(3, TIME_LIMIT, async || true).await);
    }

    #[tokio::test]
    async fn a_stuck_loop_is_not_reported() {
        assert!(!is_notified(1, SILENCE, async || std::future::pending().await).await);
    }

    #[tokio::test]
    async fn a_stopped_loop_is_not_reported() {
        assert!(!is_notified(1, SILENCE, async || false).await);
    }
}
