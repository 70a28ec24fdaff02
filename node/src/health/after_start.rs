//! An app that relupd has started is healthy only after its `after_start` hook has also succeeded.

use super::monitor::UnknownOnPanic;
use relupd_core::health::{Health, Verdict};
use relupd_core::ids::BootNonce;
use relupd_core::spec::AFTER_START;
use relupd_host::driver::hooks::AppHooks;
use relupd_sys::clock::{Monotonic, monotonic};
use relupd_sys::supervisor::restart_on_panic;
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
    let build = |(hooks, health, publish)| follow(hooks, health, publish);
    tokio::spawn(restart_on_panic("after_start hook", (hooks, health, publish), build));
    admitted
}

async fn follow(hooks: Arc<AppHooks>, mut health: watch::Receiver<Health>, publish: watch::Sender<Health>) {
    let _withdrawal = UnknownOnPanic(publish.clone());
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

#[cfg(test)]
mod tests {
    use super::*;
    use async_trait::async_trait;
    use relupd_core::spec::Hooks;
    use relupd_host::service::job::JobError;
    use relupd_host::service::programs::ProgramRunner;

    /// Counts its starts, and runs until it is released.
    #[derive(Debug, Default)]
    struct SlowHook {
        starts: watch::Sender<u32>,
        is_released: watch::Sender<bool>,
    }

    #[async_trait]
    impl ProgramRunner for SlowHook {
        async fn run(&self, _command: &[String], _timeout: Duration) -> Result<String, JobError> {
            self.starts.send_modify(|starts| *starts += 1);
            self.is_released.subscribe().wait_for(|is_released| *is_released).await.unwrap();
            Ok(String::new())
        }

        async fn mask(&self, text: &str) -> Option<String> {
            Some(text.to_owned())
        }
    }

    #[tokio::test]
    async fn a_change_of_the_health_checks_does_not_run_the_hook_twice() {
        let (directory, hook) = (tempfile::tempdir().unwrap(), Arc::new(SlowHook::default()));
        let spec = Hooks { after_start: vec!["/bin/announce".to_owned()], ..Hooks::default() };
        let hooks = Arc::new(AppHooks::new(spec, hook.clone(), "/".into(), directory.path().join("pending")));
        hooks.mark_pending().await.unwrap();
        let (verdict, boot_nonce) =
            (Verdict::Healthy { since: monotonic() }, Some(BootNonce("a".to_owned())));
        let healthy = Health { verdict, boot_nonce, ..Health::UNKNOWN };
        let checks = watch::Sender::new(healthy.clone());
        let mut published = after_start(hooks, checks.subscribe());
        hook.starts.subscribe().wait_for(|starts| *starts == 1).await.unwrap();

        checks.send_replace(Health::UNKNOWN);
        // The runtime has one thread, so the other task sees each value.
        tokio::task::yield_now().await;
        checks.send_replace(healthy);
        hook.is_released.send_replace(true);
        published.wait_for(|health| health.flag() == Some(true)).await.unwrap();
        assert_eq!(*hook.starts.borrow(), 1);
    }
}
