//! Monitors an app with the health checks of the settings that it runs with. Checks that have changed since then take
//! effect as soon as the running app passes them.

use super::monitor::Monitor;
use relupd_core::health::{Health, Verdict};
use relupd_core::ids::SettingsId;
use relupd_core::slots::Slot;
use relupd_sys::supervisor::fatal_on_panic;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio_util::task::AbortOnDropHandle;

/// The health of an app, whatever settings it runs with.
pub struct RunningHealth {
    verdicts: Arc<Verdicts>,
    judging: watch::Sender<Option<Judging>>,
}

struct Judging {
    judged: (SettingsId, Slot),
    own: Monitor,
    /// The monitor for newer checks, which the app might not pass.
    offered: watch::Sender<Option<Monitor>>,
    _forwarding: AbortOnDropHandle<()>,
}

impl Default for RunningHealth {
    fn default() -> Self {
        let verdicts = Verdicts { published: watch::Sender::new(Health::UNKNOWN), turn: AtomicU64::new(0) };
        Self { verdicts: Arc::new(verdicts), judging: watch::Sender::new(None) }
    }
}

impl RunningHealth {
    /// The health result, updated when it changes.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Health> {
        self.verdicts.published.subscribe()
    }

    /// Waits until the health result has no receivers.
    pub async fn closed(&self) {
        self.verdicts.published.closed().await;
    }

    /// The settings whose checks apply, and the slot that they probe.
    #[must_use]
    pub fn judged(&self) -> Option<(SettingsId, Slot)> {
        self.judging.borrow().as_ref().map(|judging| judging.judged)
    }

    /// The health result, and the settings whose checks it comes from.
    #[must_use]
    pub fn now(&self) -> Option<(SettingsId, Health)> {
        // The result is reset under this lock when the settings change.
        let judging = self.judging.borrow();
        Some((judging.as_ref()?.judged.0, self.verdicts.published.borrow().clone()))
    }

    /// Switches to the checks of these settings for this slot. No result of earlier checks is published afterwards.
    pub fn judge_by(&self, judged: (SettingsId, Slot), monitor: impl FnOnce() -> Option<Monitor>) {
        self.judging.send_if_modified(|judging| {
            if judging.as_ref().is_some_and(|judging| judging.judged == judged) {
                return false;
            }
            let turn = self.verdicts.next_turn();
            *judging = monitor().map(|own| {
                let offered = watch::Sender::new(None);
                let forwarding = forward(own.health(), offered.subscribe(), Arc::clone(&self.verdicts), turn);
                let task = tokio::spawn(fatal_on_panic("health results", forwarding));
                let _forwarding = AbortOnDropHandle::new(task);
                Judging { judged, own, offered, _forwarding }
            });
            true
        });
    }

    /// Switches to this monitor once the app passes its checks.
    pub fn offer(&self, monitor: Option<Monitor>) {
        if let Some(judging) = &*self.judging.borrow() {
            judging.offered.send_replace(monitor);
        }
    }

    /// Requests a round of checks now.
    pub fn prompt(&self) {
        if let Some(judging) = &*self.judging.borrow() {
            judging.own.prompt();
            judging.offered.borrow().iter().for_each(Monitor::prompt);
        }
    }
}

struct Verdicts {
    published: watch::Sender<Health>,
    /// Incremented on each switch of settings, always under the channel's lock.
    turn: AtomicU64,
}

impl Verdicts {
    fn next_turn(&self) -> u64 {
        let mut turn = 0;
        self.published.send_modify(|health| {
            turn = self.turn.fetch_add(1, Ordering::Relaxed) + 1;
            *health = Health::UNKNOWN;
        });
        turn
    }

    fn publish(&self, turn: u64, health: &Health) {
        self.published.send_if_modified(|published| {
            let is_news = self.turn.load(Ordering::Relaxed) == turn && published != health;
            if is_news {
                health.clone_into(published);
            }
            is_news
        });
    }
}

async fn forward(
    mut judged: watch::Receiver<Health>,
    mut offers: watch::Receiver<Option<Monitor>>,
    verdicts: Arc<Verdicts>,
    turn: u64,
) {
    let mut offered: Option<watch::Receiver<Health>> = None;
    loop {
        let passes = |health: &Health| matches!(health.verdict, Verdict::Healthy { .. });
        if offered.as_mut().is_some_and(|offered| passes(&offered.borrow_and_update())) {
            judged = offered.take().unwrap_or(judged);
        }
        verdicts.publish(turn, &judged.borrow_and_update());
        let changed = tokio::select! {
            changed = offers.changed() => {
                offered = offers.borrow_and_update().as_ref().map(Monitor::health);
                changed
            }
            changed = judged.changed() => changed,
            changed = change_of(&mut offered) => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn change_of(offered: &mut Option<watch::Receiver<Health>>) -> Result<(), RecvError> {
    match offered {
        Some(offered) => offered.changed().await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::Metrics;
    use relupd_core::driver::Liveness;
    use relupd_core::ids::BootNonce;
    use relupd_core::spec::{HealthCheck, HealthPolicy, Probe};
    use relupd_host::service::programs::{ProgramContext, ProgramRunner};
    use std::path::Path;
    use std::time::Duration;

    /// Passes as long as the file exists.
    fn monitor(file: &Path, liveness: &watch::Sender<Liveness>) -> Monitor {
        let command = vec!["/bin/ls".to_owned(), file.display().to_string()];
        let timeout = Duration::from_secs(20);
        let check = HealthCheck { name: "file".to_owned(), timeout, probe: Probe::Exec { command } };
        let policy = HealthPolicy {
            interval: Duration::from_millis(5),
            healthy_after: 1,
            unhealthy_after: 1,
            start_grace: Duration::ZERO,
            checks: vec![check],
        };
        let runner: Arc<dyn ProgramRunner> =
            Arc::new(ProgramContext { environment: Default::default(), directory: "/".into(), user: None });
        let app = "shop".parse().expect("a name");
        Monitor::start(app, None, policy, &runner, liveness.subscribe(), Metrics::new()).expect("a monitor")
    }

    #[tokio::test]
    async fn new_checks_apply_once_the_app_has_passed_them() {
        let directory = tempfile::tempdir().expect("a directory");
        let [old, new] = ["old", "new"].map(|name| directory.path().join(name));
        let liveness = watch::Sender::new(Liveness::Up { boot_nonce: BootNonce("a".to_owned()) });
        let running = RunningHealth::default();
        let mut health = running.health();
        let mut until = async |healthy: bool| {
            health.wait_for(|health| health.flag() == Some(healthy)).await.expect("the monitor runs").clone()
        };
        std::fs::write(&old, "").expect("written");
        running.judge_by((SettingsId(1), Slot::A), || Some(monitor(&old, &liveness)));
        until(true).await;
        running.offer(Some(monitor(&new, &liveness)));
        std::fs::remove_file(&old).expect("removed");
        until(false).await;
        std::fs::write(&new, "").expect("written");
        until(true).await;
        running.judge_by((SettingsId(2), Slot::A), || None);
        assert_eq!(*running.health().borrow(), Health::UNKNOWN, "the checks of s1 must not apply");
    }
}
