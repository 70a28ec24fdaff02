//! An app that relupd has started is healthy only after its `after_start` hook has also succeeded.

use relupd_core::health::{Health, Verdict};
use relupd_core::ids::BootNonce;
use relupd_core::spec::AFTER_START;
use relupd_host::driver::hooks::AppHooks;
use relupd_sys::clock::{Monotonic, monotonic};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The number of consecutive failures that make the app unhealthy. A service that the hook calls may be restarting.
const FAILURES: u32 = 3;

/// The delay after a failed hook.
const RETRY: Duration = Duration::from_secs(3);

/// Runs a pending hook once the app is healthy, and publishes the app's health combined with the hook's result.
#[must_use]
pub fn after_start(hooks: Arc<AppHooks>, health: watch::Receiver<Health>) -> watch::Receiver<Health> {
    let (publish, admitted) = watch::channel(Health::UNKNOWN);
    tokio::spawn(follow(hooks, health, publish));
    admitted
}

async fn follow(hooks: Arc<AppHooks>, mut health: watch::Receiver<Health>, publish: watch::Sender<Health>) {
    // When the hook succeeded, and for which VM boot.
    let mut admitted: Option<(BootNonce, Monotonic)> = None;
    let (mut steps, mut failures) = (hooks.steps(), 0);
    loop {
        steps.mark_unchanged();
        let now = health.borrow_and_update().clone();
        let mut pause = None;
        let shown = match (&now.verdict, &now.boot_nonce) {
            (Verdict::Healthy { since }, Some(boot)) => {
                let ran = if hooks.is_pending() {
                    tokio::select! {
                        ran = run(&hooks) => match ran {
                            // The health may have changed meanwhile.
                            Ok(()) => {
                                admitted = Some((boot.clone(), monotonic()));
                                continue;
                            }
                            failed => failed,
                        },
                        () = has_ended(health.clone(), boot) => continue,
                        () = publish.closed() => return,
                    }
                } else {
                    Ok(())
                };
                let verdict = match ran {
                    // The bake starts when the host is receiving traffic again.
                    Ok(()) => {
                        failures = 0;
                        let at = admitted.as_ref().filter(|(known, _)| known == boot).map(|(_, at)| *at);
                        Verdict::Healthy { since: at.map_or(*since, |at| at.max(*since)) }
                    }
                    Err(reason) => {
                        failures += 1;
                        pause = Some(RETRY);
                        tracing::warn!(reason, "the after_start hook failed; retrying");
                        match failures {
                            FAILURES.. => Verdict::Unhealthy { check: AFTER_START.to_owned(), reason },
                            _ => Verdict::Unknown,
                        }
                    }
                };
                Health { verdict, ..now }
            }
            _ => now,
        };
        publish.send_if_modified(|published| {
            let is_news = *published != shown;
            *published = shown;
            is_news
        });
        tokio::select! {
            changed = health.changed(), if pause.is_none() => if changed.is_err() { return },
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            // A step may finish without starting the app, and still leave the hook pending.
            _ = steps.changed(), if pause.is_none() => {}
            () = publish.closed() => return,
        }
    }
}

/// Runs the hook between steps. A new step cancels it, because the app is about to stop again.
async fn run(hooks: &AppHooks) -> Result<(), String> {
    loop {
        hooks.wait_for_step(false).await;
        tokio::select! {
            ran = hooks.after_start() => return ran,
            () = hooks.wait_for_step(true) => {}
        }
    }
}

/// Waits until this VM has exited or is unhealthy. Unknown health does not interrupt the hook: changing the health
/// checks also causes it, and the hook would then run twice.
async fn has_ended(mut health: watch::Receiver<Health>, boot: &BootNonce) {
    let is_over =
        |now: &Health| now.flag() == Some(false) || now.boot_nonce.as_ref().is_some_and(|now| now != boot);
    let _gone = health.wait_for(is_over).await;
}
