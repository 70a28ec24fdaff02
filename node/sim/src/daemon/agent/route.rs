//! Passes the cluster's state and the app's health on to its route, like the daemon's `AppRoute`.

use crate::daemon::context::Context;
use crate::host::RouteInputs;
use crate::promises::should_run;
use relupd_core::health::Health;
use relupd_core::ids::AppName;
use relupd_core::route::hold_limit;
use relupd_core::spec::{ListenBy, Listening};
use relupd_core::state::ClusterState;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct RouteKeeper {
    seen: Option<(Arc<ClusterState>, Health)>,
}

impl RouteKeeper {
    pub(super) fn step(
        &mut self,
        name: &AppName,
        state: &Arc<ClusterState>,
        health: &Health,
        context: &mut Context<'_>,
    ) {
        if self.seen.as_ref().is_some_and(|(seen, was)| Arc::ptr_eq(seen, state) && was == health) {
            return;
        }
        self.seen = Some((Arc::clone(state), health.clone()));
        let Some(app) = state.apps.get(name) else { return };
        let (Some(listen), Some(host)) = (&app.spec.listen, context.apps.get_mut(name)) else { return };
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, listen.ports[0]));
        // The host runs on true time.
        let judged_at = Monotonic::from_start(context.at) - context.now.since(health.judged_at);
        let inputs = RouteInputs {
            health: Health { judged_at, ..health.clone() },
            listening: Listening { address, by: ListenBy::Proxy, ports: listen.ports, of_b: BTreeMap::new() },
            should_run: should_run(state, app, context.me),
            limit: hold_limit(&app.spec),
            may_overlap: app.spec.upgrade.overlap.is_some(),
        };
        host.route_by(context.at, inputs);
    }
}
