//! Applies the leases of an app with `instances = 1`. Each command names the lease that it changes, because it may be
//! applied long after its proposer has given up.

use crate::driver::Running;
use crate::ids::{AppName, NodeId};
use crate::state::app::App;
use crate::state::app::placement::Lease;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::rejection::{Rejection, Superseded};
use crate::state::{ClusterState, Outcome};
use std::sync::Arc;

const CHANGED: Rejection = Rejection::Superseded(Superseded::Lease);

impl App {
    /// Whether this host may get the lease, which no host has.
    #[must_use]
    pub fn offers_lease_to(&self, node: NodeId) -> bool {
        self.is_singleton()
            && self.placement.leases.is_empty()
            && self.placement.hosts.contains(&node)
            && !self.ends_on(node)
    }

    fn lease_number(&self, node: NodeId) -> Option<u64> {
        self.placement.leases.get(&node).map(|lease| lease.number)
    }
}

impl ClusterState {
    pub(super) const fn next_lease(&mut self, expires: bool) -> Lease {
        self.next.lease += 1;
        Lease { number: self.next.lease, expires }
    }

    /// A host that the app is leaving may renew too, so that its instance has the time to stop.
    pub(in crate::state) fn renew_lease(
        &mut self,
        node: NodeId,
        name: &AppName,
        after: Option<u64>,
        expires: bool,
    ) -> Outcome {
        self.present(node)?;
        let app = self.app(name)?;
        if app.lease_number(node) != after || (after.is_none() && !app.offers_lease_to(node)) {
            return Err(CHANGED);
        }
        let lease = self.next_lease(expires);
        if let Some(app) = self.apps.get_mut(name) {
            Arc::make_mut(&mut app.placement).leases.insert(node, lease);
        }
        DONE
    }

    pub(in crate::state) fn expire_lease(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        name: &AppName,
        number: u64,
    ) -> Outcome {
        self.end_lease(context, node, name, number)?;
        let about = About { app: Some(name), node: Some(node), rollout: None };
        self.add_frequent_event(context, about, EventDetail::LeaseExpired);
        DONE
    }

    pub(in crate::state) fn end_lease(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        name: &AppName,
        number: u64,
    ) -> Outcome {
        let app =
            self.apps.get_mut(name).filter(|app| app.lease_number(node) == Some(number)).ok_or(CHANGED)?;
        Arc::make_mut(&mut app.placement).leases.remove(&node);
        // A host that is out of reach cannot report that its instance has stopped.
        if let Some(instance) = app.instances.get_mut(&node).map(Arc::make_mut) {
            instance.healthy = None;
            instance.observed.iter_mut().for_each(|seen| seen.running = Running::Down);
        }
        self.place_apps();
        self.forget_ended_app(context, name);
        DONE
    }

    /// Takes a node that an operator has removed out of each placement. A lease that expires stays until it does, in case
    /// the host is still running.
    pub(in crate::state) fn unplace_node(&mut self, node: NodeId) {
        for app in self.apps.values_mut().filter(|app| !app.placement.is_empty()) {
            let placement = Arc::make_mut(&mut app.placement);
            placement.hosts.remove(&node);
            if placement.is_held_indefinitely_by(node) {
                placement.leases.remove(&node);
            }
        }
    }
}
