//! Repeats the health checks of one app, and publishes the result.

use super::probe::{Listener, PreparedCheck};
use crate::telemetry::Metrics;
use futures::future::join_all;
use relupd_core::driver::Liveness;
use relupd_core::health::{CheckFailure, Health, Judge, Round, Verdict};
use relupd_core::ids::{AppName, BootNonce};
use relupd_core::slots::Slot;
use relupd_core::spec::HealthPolicy;
use relupd_core::{Message, chain};
use relupd_host::service::programs::ProgramRunner;
use relupd_sys::clock::monotonic;
use relupd_sys::fail_point;
use relupd_sys::supervisor::restart_on_panic;
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// For the built-in check of a spec that has no others.
const LISTENER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Monitors the health of one app on this host. Its task ends when the last receiver is dropped.
#[derive(Clone, Debug)]
pub struct Monitor {
    health: watch::Receiver<Health>,
    prompt: Arc<Notify>,
}

impl Monitor {
    /// Starts monitoring. The variables in `policy` must already be resolved. An app with `[listen]` has a
    /// `listener`.
    pub fn start(
        app: AppName,
        listener: Option<Listener>,
        mut policy: HealthPolicy,
        runner: &Arc<dyn ProgramRunner>,
        liveness: watch::Receiver<Liveness>,
        metrics: Metrics,
    ) -> Result<Self, Message> {
        let mut checks: Vec<_> =
            policy.checks.iter().map(|check| PreparedCheck::new(check, runner)).collect::<Result<_, _>>()?;
        let slot = listener.as_ref().map(|listener| listener.slot);
        if let Some(listener) = listener {
            // A round lasts as long as its slowest check, so this one gets no more time than the spec's.
            let timeout = policy.checks.iter().map(|check| check.timeout).max().unwrap_or(LISTENER_TIMEOUT);
            // The judge must wait for rounds even if the spec has no checks.
            policy.checks.push(listener.as_check(timeout));
            checks.push(PreparedCheck::of_listener(listener, timeout));
        }
        let (publish, health) = watch::channel(Health::UNKNOWN);
        let prompt = Arc::new(Notify::new());
        let name = format!("health checks of {app}");
        let checks = checks.into();
        let watcher =
            Watcher { app, slot, policy, checks, liveness, publish, prompt: Arc::clone(&prompt), metrics };
        tokio::spawn(restart_on_panic(&name, watcher, Watcher::run));
        Ok(Self { health, prompt })
    }

    /// The health result, updated when it changes.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Health> {
        self.health.clone()
    }

    /// Requests a round of checks before the interval ends, e.g. after an installation. It starts now, or right after
    /// the current one.
    pub fn prompt(&self) {
        self.prompt.notify_one();
    }
}

/// Withdraws a health result if its loop panics. The agent would otherwise act on it until the loop has restarted.
pub(super) struct UnknownOnPanic(pub(super) watch::Sender<Health>);

impl Drop for UnknownOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.send_replace(Health::UNKNOWN);
        }
    }
}

#[derive(Clone)]
struct Watcher {
    app: AppName,
    slot: Option<Slot>,
    policy: HealthPolicy,
    checks: Arc<[PreparedCheck]>,
    liveness: watch::Receiver<Liveness>,
    publish: watch::Sender<Health>,
    prompt: Arc<Notify>,
    metrics: Metrics,
}

impl Watcher {
    /// Runs until the last receiver or the driver is gone.
    async fn run(mut self) {
        let _withdrawal = UnknownOnPanic(self.publish.clone());
        loop {
            let liveness = self.liveness.borrow_and_update().clone();
            match &liveness {
                Liveness::Unknown => self.announce(&Health::UNKNOWN),
                Liveness::Down => self.announce(&down()),
                Liveness::Up { boot_nonce } => {
                    if self.watch_vm(boot_nonce).await.is_none() {
                        return;
                    }
                    continue;
                }
            }
            tokio::select! {
                changed = self.liveness.changed() => if changed.is_err() { return },
                () = self.publish.closed() => return,
            }
        }
    }

    /// Monitors one VM boot until it ends. Returns `None` if nothing is left to monitor.
    async fn watch_vm(&mut self, boot_nonce: &BootNonce) -> Option<()> {
        let mut judge = Judge::new(&self.policy, boot_nonce.clone(), monotonic());
        self.announce(judge.health());
        let mut liveness = self.liveness.clone();
        let ended =
            liveness.wait_for(|now| !matches!(now, Liveness::Up { boot_nonce: now } if now == boot_nonce));
        tokio::select! {
            ended = ended => ended.ok().map(drop),
            () = self.publish.closed() => None,
            () = self.rounds(&mut judge), if !self.checks.is_empty() => Some(()),
        }
    }

    async fn rounds(&self, judge: &mut Judge) {
        loop {
            fail_point::panic_in("health-checks");
            let round = self.ask().await;
            judge.observe(&round);
            self.announce(judge.health());
            let rest = self.policy.interval.saturating_sub(monotonic().since(round.began));
            tokio::select! {
                () = tokio::time::sleep(rest) => {}
                () = self.prompt.notified() => {}
            }
        }
    }

    async fn ask(&self) -> Round {
        let began = monotonic();
        let answers = join_all(self.checks.iter().map(PreparedCheck::ask)).await;
        let failures: Vec<_> = self
            .checks
            .iter()
            .zip(answers)
            .filter_map(|(check, answer)| {
                let failure = answer.err()?;
                let is_unanswered = failure.is_unanswered();
                Some(CheckFailure { check: check.name().to_owned(), reason: chain(&failure), is_unanswered })
            })
            .collect();
        for CheckFailure { check, reason, .. } in &failures {
            tracing::debug!(app = %self.app, check, reason, "health check failed");
            self.metrics.probe_failed(&self.app, self.slot, check);
        }
        Round { began, failures }
    }

    fn announce(&self, health: &Health) {
        let before = self.publish.borrow().flag();
        if before != health.flag() && health.boot_nonce.is_some() {
            let slot = self.slot.map(tracing::field::display);
            match &health.verdict {
                Verdict::Unknown => {}
                Verdict::Healthy { .. } => tracing::info!(app = %self.app, life = slot, "healthy"),
                Verdict::Unhealthy { check, reason } => {
                    tracing::warn!(app = %self.app, life = slot, check, reason, "unhealthy");
                }
            }
        }
        self.publish.send_if_modified(|published| {
            let changed = published != health;
            health.clone_into(published);
            changed
        });
    }
}

/// Without a VM the app is unhealthy, and no check needs to run.
fn down() -> Health {
    Health {
        boot_nonce: None,
        judged_at: monotonic(),
        failing_since: None,
        is_unanswered: false,
        verdict: Verdict::Unhealthy { check: "vm".to_owned(), reason: "the VM is not running".to_owned() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::spec::{HealthCheck, Probe};
    use relupd_host::service::programs::ProgramContext;
    use std::time::Duration;
    use tempfile::TempDir;

    /// An app that is healthy as long as a file exists.
    struct App {
        directory: TempDir,
        liveness: watch::Sender<Liveness>,
        monitor: Monitor,
    }

    impl App {
        fn new(interval: Duration) -> Self {
            let directory = tempfile::tempdir().expect("a directory");
            let file = directory.path().join("healthy").display().to_string();
            let command = vec!["/bin/ls".to_owned(), file];
            let check = HealthCheck {
                name: "file".to_owned(),
                timeout: Duration::from_secs(20),
                probe: Probe::Exec { command },
            };
            Self::with(directory, interval, vec![check])
        }

        fn with(directory: TempDir, interval: Duration, checks: Vec<HealthCheck>) -> Self {
            let policy = HealthPolicy {
                interval,
                healthy_after: 1,
                unhealthy_after: 1,
                start_grace: Duration::ZERO,
                checks,
            };
            let runner: Arc<dyn ProgramRunner> = Arc::new(ProgramContext {
                environment: Default::default(),
                directory: "/".into(),
                user: None,
            });
            let (liveness, receiver) = watch::channel(Liveness::Unknown);
            let name = "shop".parse().expect("a name");
            let monitor =
                Monitor::start(name, None, policy, &runner, receiver, Metrics::new()).expect("a monitor");
            Self { directory, liveness, monitor }
        }

        fn set_healthy(&self, healthy: bool) {
            let file = self.directory.path().join("healthy");
            if healthy {
                std::fs::write(file, "").expect("written");
            } else {
                std::fs::remove_file(file).expect("removed");
            }
        }

        fn is_up(&self, nonce: &str) {
            self.liveness.send_replace(Liveness::Up { boot_nonce: BootNonce(nonce.to_owned()) });
        }

        /// Waits for this result on this VM boot.
        async fn until(&self, nonce: &str, healthy: bool) -> Health {
            let mut health = self.monitor.health();
            let nonce = Some(BootNonce(nonce.to_owned()));
            health
                .wait_for(|health| health.boot_nonce == nonce && health.flag() == Some(healthy))
                .await
                .expect("the monitor runs")
                .clone()
        }
    }

    #[tokio::test]
    async fn health_follows_the_check_results() {
        let app = App::new(Duration::from_millis(5));
        app.set_healthy(true);
        app.is_up("a");
        app.until("a", true).await;
        app.set_healthy(false);
        let health = app.until("a", false).await;
        assert!(
            matches!(&health.verdict, Verdict::Unhealthy { check, reason }
            if check == "file" && reason.contains("No such file")),
            "{health:?}"
        );
    }

    #[tokio::test]
    async fn the_first_round_and_a_prompted_one_do_not_wait_for_the_interval() {
        let app = App::new(Duration::from_secs(24 * 3600));
        app.set_healthy(true);
        app.is_up("a");
        app.until("a", true).await;
        app.set_healthy(false);
        app.monitor.prompt();
        app.until("a", false).await;
    }

    #[tokio::test]
    async fn a_new_vm_boot_is_checked_from_scratch() {
        let app = App::new(Duration::from_secs(24 * 3600));
        app.set_healthy(true);
        app.is_up("a");
        let first = app.until("a", true).await;
        app.is_up("b");
        let second = app.until("b", true).await;
        assert!(second.judged_at > first.judged_at);
    }

    #[tokio::test]
    async fn the_death_of_the_vm_needs_no_round() {
        let app = App::new(Duration::from_secs(24 * 3600));
        app.set_healthy(true);
        app.is_up("a");
        app.until("a", true).await;
        app.liveness.send_replace(Liveness::Down);
        let mut health = app.monitor.health();
        let down =
            health.wait_for(|health| health.flag() == Some(false)).await.expect("the monitor runs").clone();
        assert_eq!(down.boot_nonce, None);
        app.liveness.send_replace(Liveness::Unknown);
        health.wait_for(|health| health.flag().is_none()).await.expect("the monitor runs");
    }

    #[tokio::test]
    async fn without_checks_a_running_vm_is_healthy() {
        let app = App::with(tempfile::tempdir().expect("a directory"), Duration::from_secs(1), Vec::new());
        app.is_up("a");
        app.until("a", true).await;
        let App { liveness, mut monitor, .. } = app;
        drop(liveness);
        while monitor.health.changed().await.is_ok() {}
    }
}
