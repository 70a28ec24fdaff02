//! Restarts each app that was started with a previous address of this host, once.

use super::open::OpenDrivers;
use crate::cluster::Cluster;
use jiff::Timestamp;
use relupd_core::chain;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::app::{App, Instance};
use relupd_host::driver::hooks::HookTrigger;
use relupd_sys::clock::{monotonic, wall};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Interval for checking which apps may be restarted.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// Each node gets its own time window, because all hosts may have moved. A window is long enough for a start and the
/// first health checks. This relies on synchronized clocks, as certificates do.
const WINDOW: Duration = Duration::from_secs(5);

/// A restart may start only this early in the window, so that it does not run into the next one.
const WINDOW_START: Duration = Duration::from_secs(2);

/// After this time an unhealthy node stops blocking the others, whose apps use an address that does not exist.
const UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(600);

/// Apps that still need a restart, with the previous address that each one uses.
pub(crate) type OutdatedApps = BTreeMap<AppName, IpAddr>;

/// Stops each app that uses a previous address of this host; the agent then restarts it with the current one, as after
/// a crash. The address changes only between runs of the daemon, so each app is checked once. Runs until dropped.
pub(crate) async fn restart_outdated_apps(
    cluster: Cluster,
    address: IpAddr,
    open: OpenDrivers,
    outdated: watch::Sender<OutdatedApps>,
) {
    let (mut opened, mut seen, began) = (open.changes(), BTreeSet::new(), monotonic());
    let mut logged = BTreeSet::new();
    loop {
        opened.borrow_and_update();
        for name in open.names().into_iter().filter(|name| !seen.contains(name)).collect::<Vec<_>>() {
            let Some(driver) = open.get(&name) else { continue };
            if let Ok(former) = driver.former_address(address).await {
                outdated.send_modify(|outdated| outdated.extend(former.map(|former| (name.clone(), former))));
                seen.insert(name);
            }
        }
        let (state, now) = (cluster.state(), since_epoch());
        let names: Vec<AppName> = outdated.borrow().keys().cloned().collect();
        for name in names {
            let Some(app) = state.apps.get(&name) else { continue };
            if !may_restart(app, cluster.me(), now, monotonic().since(began)) {
                continue;
            }
            let Some(driver) = open.get(&name) else {
                continue;
            };
            let stopped = driver.steps_for(HookTrigger::Stop).await.stop().await;
            match stopped {
                Ok(()) => {
                    tracing::info!(app = %name, "restarting the app: this host's address has changed");
                    outdated.send_modify(|outdated| outdated.retain(|app, _| *app != name));
                }
                Err(error) => {
                    if logged.insert(name.clone()) {
                        tracing::warn!(app = %name, error = chain(&error), "cannot restart the app, which still uses this host's previous address");
                    }
                }
            }
        }
        let is_done = outdated.borrow().is_empty();
        if is_done {
            if opened.changed().await.is_err() {
                return;
            }
        } else {
            sleep(RESTART_INTERVAL).await;
        }
    }
}

fn since_epoch() -> Duration {
    Duration::try_from(wall().duration_since(Timestamp::UNIX_EPOCH)).unwrap_or_default()
}

/// Whether the app may be restarted on this node now. An unhealthy one may restart immediately. A healthy one waits for
/// its node's time window, and until it is healthy on all nodes.
pub(crate) fn may_restart(app: &App, me: NodeId, now: Duration, waited: Duration) -> bool {
    let Some(own) = app.instances.get(&me) else { return false };
    if app.rollout.is_some() || own.assignment.as_ref().is_some_and(|_| own.must_revert_or_commit()) {
        return false;
    }
    let (before, all) = (app.instances.range(..me).count() as u64, app.instances.len() as u64);
    let (window, elapsed) = (now.as_secs() / WINDOW.as_secs() % all, now.as_secs() % WINDOW.as_secs());
    let is_mine = window == before && elapsed < WINDOW_START.as_secs();
    let is_checked = !app.spec.health.checks.is_empty();
    let is_healthy = |instance: &Arc<Instance>| instance.healthy.unwrap_or(!is_checked);
    own.healthy == Some(false)
        || (is_mine && (waited >= UNHEALTHY_TIMEOUT || app.instances.values().all(is_healthy)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::ids::RolloutId;
    use relupd_core::samples;

    #[test]
    fn nodes_restart_apps_in_turn_and_unhealthy_ones_immediately() {
        let [first, second] = [1, 2].map(|number| NodeId::from_parts(number, 0));
        let mut app = App {
            spec: samples::spec(),
            basis: 1,
            current: None,
            running: true,
            rollout: None,
            instances: [first, second].map(|node| (node, Arc::default())).into(),
            settings: BTreeMap::new(),
            variables: BTreeMap::new(),
            history: Vec::new(),
            committed: Arc::default(),
            removal: None,
            freeze: None,
            late_crashes: Vec::new(),
            site_failure: None,
            stuck_replacement: None,
            learned: Default::default(),
            placement: Arc::default(),
            schedules: BTreeMap::new(),
            spec_trial: None,
            maintenance: None,
            https: Default::default(),
            listed: Default::default(),
            cluster: None,
            secrets: BTreeMap::new(),
            task: None,
        };
        let begins =
            |app: &App, node, second| may_restart(app, node, Duration::from_secs(second), Duration::ZERO);
        let turns = |node| (0..10).filter(|second| begins(&app, node, *second)).collect::<Vec<u64>>();
        assert_eq!((turns(first), turns(second)), (vec![0, 1], vec![5, 6]));
        app.instances.entry(second).and_modify(|one| Arc::make_mut(one).healthy = Some(false));
        assert!(begins(&app, second, 0) && !begins(&app, first, 0));
        app.rollout = Some(RolloutId(1));
        assert!(!begins(&app, second, 5), "not during a rollout");
    }
}
