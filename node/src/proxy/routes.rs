//! Passes the apps' routes to every worker. Holds and handovers wait for this, so it does nothing slow.

use super::files::Files;
use super::master::Master;
use relupd_core::Message;
use relupd_core::failover::{Failover, Tier};
use relupd_core::ids::AppName;
use relupd_core::route::{Action, HOLD_FOR_LOAD, HOLD_LEASE, Route};
use relupd_sys::fail_point;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Replaces the route of a removed app in running workers. Without an entry, they would use its boot route.
const REMOVED: &str = "down/a/127.0.0.1/0/0/0";

/// A hold is renewed this often, in seconds.
const RENEWAL: u64 = 5;

pub(super) struct Routes {
    /// Of the apps that have an instance on this host.
    own: BTreeMap<AppName, String>,
    /// Those, and the routes of all other apps, as they were last applied.
    wanted: BTreeMap<AppName, String>,
    /// The routes that each worker is known to have.
    workers: BTreeMap<u32, BTreeMap<AppName, String>>,
    is_applied: bool,
}

impl Routes {
    pub(super) const fn new(own: BTreeMap<AppName, String>) -> Self {
        Self { own, wanted: BTreeMap::new(), workers: BTreeMap::new(), is_applied: false }
    }

    pub(super) fn set(&mut self, app: &AppName, route: Option<String>) {
        if self.own.get(app) != route.as_ref() {
            self.is_applied = false;
        }
        match route {
            Some(route) => self.own.insert(app.clone(), route),
            None => self.own.remove(app),
        };
    }

    pub(super) fn has(&self, app: &AppName) -> bool {
        self.own.contains_key(app)
    }

    /// The address of the app's serving slot.
    pub(super) fn address(&self, app: &AppName) -> Option<SocketAddr> {
        let [_state, _slot, ip, port, ..] = Vec::from_iter(self.own.get(app)?.split('/'))[..] else {
            return None;
        };
        Some(SocketAddr::new(ip.parse().ok()?, port.parse().ok()?))
    }

    pub(super) const fn is_applied(&self) -> bool {
        self.is_applied
    }

    /// The file is written before the workers are listed, so a worker that starts meanwhile is covered by one or the other.
    pub(super) async fn apply(
        &mut self,
        relayed: BTreeMap<AppName, String>,
        files: &Files,
        master: &Master,
    ) -> Result<(), Message> {
        // The caller may give up while this waits.
        self.is_applied = false;
        self.wanted = relayed;
        self.wanted.extend(self.own.clone());
        let mut result = files.write_routes(&self.wanted).await;
        let workers = master.processes().await?.unwrap_or_default().workers;
        self.workers.retain(|worker, _| workers.contains(worker));
        for worker in workers {
            result = result.and(self.send(master, worker).await);
        }
        self.is_applied = result.is_ok();
        result
    }

    async fn send(&mut self, master: &Master, worker: u32) -> Result<(), Message> {
        // If this fails halfway, nothing is known about the worker's routes.
        let known = self.workers.remove(&worker).unwrap_or_default();
        let changed = self.wanted.keys().filter(|app| known.get(*app) != self.wanted.get(*app));
        let removed = known.keys().filter(|app| !self.wanted.contains_key(*app));
        for app in Vec::from_iter(changed.chain(removed)) {
            fail_point::step("proxy", "route").await;
            master
                .set_route(worker, app.as_str(), self.wanted.get(app).map_or(REMOVED, String::as_str))
                .await?;
        }
        self.workers.insert(worker, self.wanted.clone());
        Ok(())
    }
}

/// The last second of a hold that is not renewed. Both are in seconds since 1970.
pub(super) const fn end_of_lease(now: u64, is_for_load: bool) -> u64 {
    if is_for_load {
        return now + HOLD_FOR_LOAD.as_secs() - 1;
    }
    (now + HOLD_LEASE.as_secs()) / RENEWAL * RENEWAL
}

/// A route as the value of a map entry.
pub(super) fn route_entry(route: &Route, is_maintenance: bool, lease: u64) -> String {
    let (state, until) = match route.action {
        _ if is_maintenance => ("maintenance", 0),
        Action::Forward => ("up", 0),
        Action::Hold => ("hold", lease),
        Action::HoldExceptUploads => ("drain", lease),
        Action::Refuse => ("down", 0),
    };
    let ip = route.address.ip();
    let entry =
        format!("{state}/{}/{ip}/{}/{until}/{}", route.slot, route.address.port(), u8::from(route.is_ready));
    // The workers of an older relupd accept no further fields.
    if route.failover == Failover::default() {
        return entry;
    }
    let name = |tier: Option<Tier>| tier.map_or("none", Tier::name);
    format!("{entry}/{}/{}", name(route.failover.offers), name(route.failover.forwards_to))
}

/// The route of an app that has no instance on this host. Unless it `forwards`, its names get the 503 page.
pub(super) fn relay_entry(forwards: bool, is_maintenance: bool, is_ready: bool) -> String {
    if !forwards {
        return REMOVED.to_owned();
    }
    let state = if is_maintenance { "maintenance" } else { "down" };
    format!("{state}/a/127.0.0.1/0/0/{}/none/any", u8::from(is_ready))
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::slots::Slot;

    #[test]
    fn a_hold_outlasts_its_next_renewal() {
        let address = "[::1]:4002".parse().unwrap();
        let route = Route {
            action: Action::Hold,
            slot: Slot::B,
            address,
            is_ready: true,
            failover: Failover::default(),
        };
        let restarting = Route { failover: Failover::RESTARTING, ..route };
        assert_eq!(
            route_entry(&restarting, false, end_of_lease(1004, false)),
            "hold/b/::1/4002/1015/1/none/healthy"
        );
        assert_eq!(route_entry(&route, false, end_of_lease(1004, false)), "hold/b/::1/4002/1015/1");
        assert_eq!(route_entry(&route, false, end_of_lease(1005, false)), "hold/b/::1/4002/1020/1");
        assert_eq!(route_entry(&route, false, end_of_lease(1005, true)), "hold/b/::1/4002/1006/1");
        assert_eq!(route_entry(&route, true, end_of_lease(1005, false)), "maintenance/b/::1/4002/0/1");
    }
}
