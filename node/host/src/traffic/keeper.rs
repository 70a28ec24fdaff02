//! Keeps an app's redirect pointing at the serving instance. Overlap steps update it themselves. This covers all other
//! cases: a start, settings that add or remove the redirect, and rules that were deleted externally.

use super::restart::Traffic;
use relupd_core::chain;
use relupd_core::driver::Liveness;
use relupd_core::ids::AppName;
use std::sync::Weak;
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs as long as the app's driver is open.
pub async fn keep_redirect(app: AppName, traffic: Weak<Traffic>, mut liveness: watch::Receiver<Liveness>) {
    let (mut steered_for, mut logged) = (None, None);
    loop {
        let vm = liveness.borrow_and_update().clone();
        // Hold it only briefly: it keeps the link open, which the next driver has to open again.
        let Some(traffic) = traffic.upgrade() else { return };
        let has_redirect = traffic.kernel.has_redirect();
        let is_up = matches!(vm, Liveness::Up { .. });
        if has_redirect && is_up && (steered_for.as_ref() != Some(&vm) || traffic.has_lost_redirect().await) {
            let failure = traffic.force_steer().await.err().map(|error| chain(&error));
            if failure.is_some() && failure != logged {
                tracing::warn!(%app, error = failure, "cannot redirect the app's address; retrying");
            }
            (steered_for, logged) = (failure.is_none().then_some(vm), failure);
        }
        drop(traffic);
        tokio::select! {
            changed = liveness.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(POLL_INTERVAL), if has_redirect => {}
        }
    }
}
