//! Looks into an app's VM for what its health checks cannot tell: a limit that is near, and a process that is stuck.

use super::problems::{HostProblems, change};
use relupd_core::health::Health;
use relupd_core::ids::{AppName, BootNonce};
use relupd_core::stuck::StuckWatch;
use relupd_core::{Message, message};
use relupd_otp::queries::app_vm::{AppVm, TableUse};
use relupd_sys::failure::LogFailure as _;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const LIMITS_INTERVAL: Duration = Duration::from_secs(15);

/// This leaves time to act on a leak, since a VM that runs out of atoms exits at once.
const WARNING_PERCENT: u64 = 80;

/// An inspection looks at every process, so it is not repeated any sooner.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(10);
const WATCH_FOR: Duration = Duration::from_secs(9);

#[derive(Clone)]
pub(super) struct VitalsWatcher {
    pub(super) app: AppName,
    pub(super) vm: AppVm,
    pub(super) health: watch::Receiver<Health>,
    pub(super) problems: watch::Sender<HostProblems>,
}

impl VitalsWatcher {
    /// Runs while the app is open.
    pub(super) async fn run(self) {
        tokio::join!(self.watch_limits(), self.watch_processes());
    }

    async fn watch_limits(&self) {
        let mut asked = None;
        loop {
            sleep(LIMITS_INTERVAL).await;
            let boot = self.health.borrow().boot_nonce.clone();
            // A VM that does not respond is as close to its limits as it was.
            if boot != asked {
                change(&self.problems, &self.app, |own| own.near_limit = None);
            }
            asked = boot;
            if asked.is_some()
                && let Some(tables) = self.vm.table_use().await.ok_or_debug("cannot query the VM's limits")
            {
                change(&self.problems, &self.app, |own| own.near_limit = near_limit(&tables));
            }
        }
    }

    /// Only an unhealthy VM is inspected.
    async fn watch_processes(&self) {
        let mut health = self.health.clone();
        loop {
            let Ok(Some(boot)) =
                health.wait_for(|now| unhealthy_vm(now).is_some()).await.map(|now| unhealthy_vm(&now))
            else {
                return;
            };
            tokio::select! {
                _ = health.wait_for(|now| unhealthy_vm(now).as_ref() != Some(&boot)) => {}
                () = self.keep_inspecting() => {}
            }
            change(&self.problems, &self.app, |own| own.stuck = None);
        }
    }

    async fn keep_inspecting(&self) {
        let mut watch = StuckWatch::default();
        loop {
            let (blocked, ()) =
                tokio::join!(self.vm.blocked_processes(WATCH_FOR), sleep(INSPECTION_INTERVAL));
            // Without an answer there is no evidence.
            let blocked = blocked.ok_or_debug("cannot look for a stuck process").unwrap_or_default();
            let stuck = watch.observe(blocked);
            change(&self.problems, &self.app, |own| own.stuck = stuck);
        }
    }
}

fn unhealthy_vm(health: &Health) -> Option<BootNonce> {
    health.boot_nonce.clone().filter(|_| health.flag() == Some(false))
}

/// It has a share instead of a count, so that gossip does not change with every new process.
fn near_limit(tables: &[TableUse]) -> Option<Message> {
    let percent = |table: &TableUse| table.used.saturating_mul(100) / table.limit.max(1);
    let fullest =
        tables.iter().max_by_key(|table| percent(table)).filter(|table| percent(table) >= WARNING_PERCENT)?;
    let flag = match fullest.table.as_str() {
        "atoms" => "+t",
        "processes" => "+P",
        _ => "+Q",
    };
    Some(message!(
        "its VM uses {}% of its {} {}", percent(fullest), fullest.limit, fullest.table;
        hint: "if they leak, restart the app and fix that; otherwise raise `{flag}` in vm.args"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_table_is_named_once_it_is_four_fifths_full() {
        let table = |table: &str, used| TableUse { table: table.to_owned(), used, limit: 1_000 };
        assert_eq!(near_limit(&[table("atoms", 799), table("ports", 3)]), None);
        let warning = near_limit(&[table("atoms", 800), table("processes", 950)]).unwrap().line();
        assert!(warning.contains("95% of its 1000 processes") && warning.contains("+P"), "{warning}");
    }
}
