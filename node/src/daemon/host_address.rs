//! This host's own address. If `listen` names an interface, the daemon waits for the interface's address,
//! and restarts when it changes. Apps that were started with the former address are then restarted, once
//! each.

use super::DaemonError;
use super::member::RunningMember;
use super::preflight_responder::OpenDrivers;
use crate::clock::{monotonic, wall};
use crate::cluster::Cluster;
use crate::config::Settings;
use crate::driver::{DriverError, ReleaseDriver};
use crate::transport::addresses_on;
use jiff::Timestamp;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::app::{App, Instance};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const INTERFACE_INTERVAL: Duration = Duration::from_millis(500);

/// Time to wait for an IPv4 address. An interface with both gets its IPv6 address first, which needs no
/// lease.
const IPV4_TIMEOUT: Duration = Duration::from_secs(10);

/// Time to wait for the interface itself. A network card or a VLAN may come up late; a typing error in
/// `listen` never does.
const INTERFACE_TIMEOUT: Duration = Duration::from_secs(30);

/// If `listen` follows an interface, waits for its address and sets it.
///
/// # Errors
/// When there is no such interface.
pub(super) async fn find_address(settings: &mut Settings) -> Result<(), DaemonError> {
    let Some(interface) = settings.interface.clone().filter(|_| settings.follows_interface) else {
        return Ok(());
    };
    let (began, present) = (monotonic(), settings.listen.ip());
    let mut is_logged = false;
    loop {
        if let Some(address) = choose(present, &usable(&interface), monotonic().since(began)) {
            settings.listen.set_ip(address);
            return Ok(());
        }
        let exists = Path::new("/sys/class/net").join(&interface).exists();
        if !exists && monotonic().since(began) >= INTERFACE_TIMEOUT {
            return Err(DaemonError::NoInterface(interface));
        }
        if !is_logged {
            tracing::warn!(interface, exists, "waiting for the interface to get an address");
            is_logged = true;
        }
        sleep(INTERFACE_INTERVAL).await;
    }
}

/// Returns the new address when the interface that `listen` follows has another one.
pub(super) async fn address_changed(
    settings: &Settings,
    members: watch::Receiver<Option<Arc<RunningMember>>>,
) -> IpAddr {
    let Some(interface) = settings.interface.as_ref().filter(|_| settings.follows_interface) else {
        return std::future::pending().await;
    };
    let mut before = None;
    loop {
        sleep(INTERFACE_INTERVAL).await;
        let stated = members.borrow().as_ref().and_then(|member| member.stated_address());
        let found = successor(settings.listen.ip(), stated, &usable(interface));
        // While addresses change, a third one may be there for a moment, so the result has to repeat.
        if let Some(address) = found.filter(|_| found == before) {
            tracing::info!(interface, %address, "the address of the interface has changed");
            return address;
        }
        before = found;
    }
}

/// Addresses that can be used. An IPv6 address is listed some time before that.
fn usable(interface: &str) -> Vec<IpAddr> {
    let mut carried = addresses_on(interface).unwrap_or_default();
    carried.retain(|address| UdpSocket::bind((*address, 0)).is_ok());
    carried
}

/// PURE. The present address while it exists, else another one of its family, because the other nodes use
/// that. Before there is any address, IPv4 is preferred.
fn choose(present: IpAddr, carried: &[IpAddr], waited: Duration) -> Option<IpAddr> {
    let may_be_ipv6 = present.is_unspecified() && waited >= IPV4_TIMEOUT;
    let is_of_family = |ip: &&IpAddr| may_be_ipv6 || ip.is_ipv4() == present.is_ipv4();
    carried.iter().find(|ip| **ip == present).or_else(|| carried.iter().find(is_of_family)).copied()
}

/// PURE. The address that replaces the present one, if that is gone or not of the family by which the
/// cluster knows this node. An address without a successor may come back.
fn successor(present: IpAddr, stated: Option<IpAddr>, carried: &[IpAddr]) -> Option<IpAddr> {
    let is_v4 = stated.unwrap_or(present).is_ipv4();
    let stays = present.is_ipv4() == is_v4 && carried.contains(&present);
    carried.iter().find(|ip| ip.is_ipv4() == is_v4).filter(|_| !stays).copied()
}

/// Interval for checking which apps may be restarted.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// Each node has its own time slot, because all hosts may have moved: long enough for a start with its first
/// health checks. The slots need clocks that agree, and so do certificates.
const SLOT: Duration = Duration::from_secs(5);

/// A restart begins only in the first part of the slot. Otherwise it would run into the next one.
const SLOT_START: Duration = Duration::from_secs(2);

/// After this time an unhealthy node no longer delays the others, whose apps use an address that does not
/// exist.
const UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(600);

/// Apps that still have to be restarted, with the former address that each of them uses.
pub(super) type OutdatedApps = BTreeMap<AppName, IpAddr>;

/// Stops each app that uses a former address of this host. The agent starts it again with the present one,
/// as after a crash. Runs until dropped. The address changes only between two runs of the daemon, so each
/// app is checked once.
pub(super) async fn restart_outdated_apps(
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
            if let Ok(former) = former_address(&*driver, address).await {
                outdated.send_modify(|outdated| outdated.extend(former.map(|former| (name.clone(), former))));
                seen.insert(name);
            }
        }
        let (state, now) = (cluster.state(), since_epoch());
        let names: Vec<AppName> = outdated.borrow().keys().cloned().collect();
        for name in names {
            let Some(app) = state.apps.get(&name) else { continue };
            let Some(driver) =
                open.get(&name).filter(|_| may_restart(app, cluster.me(), now, monotonic().since(began)))
            else {
                continue;
            };
            match driver.stop().await {
                Ok(()) => {
                    tracing::info!(app = %name, "restarting the app: this host's address has changed");
                    outdated.send_modify(|outdated| outdated.retain(|app, _| *app != name));
                }
                Err(error) => {
                    if logged.insert(name.clone()) {
                        tracing::warn!(app = %name, %error, "cannot restart the app, which still uses this host's former address");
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

/// Under TLS distribution a VM listens on the address that its host had when it started.
async fn former_address(driver: &dyn ReleaseDriver, address: IpAddr) -> Result<Option<IpAddr>, DriverError> {
    let bound = match driver.erlang() {
        Some(erlang) => erlang.app_vm().tls_address().await?,
        None => None,
    };
    Ok(driver.former_address().await?.or(bound.filter(|bound| *bound != address)))
}

fn since_epoch() -> Duration {
    Duration::try_from(wall().duration_since(Timestamp::UNIX_EPOCH)).unwrap_or_default()
}

/// PURE. Whether the app may be restarted here now. A failed one may at once. A healthy one waits for its
/// node's time slot, and until it is healthy on all nodes.
fn may_restart(app: &App, me: NodeId, now: Duration, waited: Duration) -> bool {
    let Some(own) = app.instances.get(&me) else { return false };
    if app.rollout.is_some() || own.assignment.as_ref().is_some_and(|_| own.must_revert_or_commit()) {
        return false;
    }
    let (before, all) = (app.instances.range(..me).count() as u64, app.instances.len() as u64);
    let (slot, into_slot) = (now.as_secs() / SLOT.as_secs() % all, now.as_secs() % SLOT.as_secs());
    let is_mine = slot == before && into_slot < SLOT_START.as_secs();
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

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_lease_is_awaited_for_a_while_and_an_address_is_kept() {
        let (v4, v6, none) = (ip("10.0.0.7"), ip("fd00::7"), ip("0.0.0.0"));
        assert_eq!(choose(none, &[v6], Duration::ZERO), None);
        assert_eq!(choose(none, &[v6], IPV4_TIMEOUT), Some(v6));
        assert_eq!(choose(none, &[v6, v4], Duration::ZERO), Some(v4));
        assert_eq!(choose(v6, &[v4, v6], Duration::ZERO), Some(v6));
        assert_eq!(choose(v4, &[v6], IPV4_TIMEOUT), None, "the others listen on IPv4");
    }

    #[test]
    fn a_node_follows_its_interface_and_keeps_to_the_clusters_address_family() {
        let (v4, new, v6) = (ip("10.0.0.7"), ip("10.0.0.8"), ip("fd00::7"));
        assert_eq!(successor(v4, Some(v4), &[new, v4]), None);
        assert_eq!(successor(v4, Some(v4), &[new, v6]), Some(new));
        assert_eq!(successor(v4, Some(v4), &[v6]), None, "its lease may come back");
        assert_eq!(successor(v6, Some(v4), &[v6]), None);
        assert_eq!(successor(v6, Some(v4), &[v6, v4]), Some(v4), "the lease came late");
        assert_eq!(successor(v4, Some(v6), &[v4, v6]), Some(v6));
        assert_eq!(successor(v4, None, &[v4, v6]), None);
    }

    #[test]
    fn nodes_restart_apps_in_turn_and_failed_ones_at_once() {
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
            committed: Vec::new(),
            removal: None,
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
        assert!(!begins(&app, second, 5), "a rollout judges what it sees");
    }
}
