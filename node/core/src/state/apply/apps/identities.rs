//! Assigns node identities in an app's Erlang cluster.

use crate::ids::{AppName, NodeId};
use crate::spec::AppSpec;
use crate::spec::distribution::is_node_name;
use crate::spec::resolve::text_on;
use crate::state::app::App;
use crate::state::app::cluster::{AppCluster, AppCredentials, AppIdentity, FIRST_PORT};
use crate::state::apply::DONE;
use crate::state::node::NodeRecord;
use crate::state::rejection::Rejection;
use crate::state::{ClusterState, Outcome};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node name that contains one of these is a long name.
const LONG: [char; 2] = ['.', ':'];

impl ClusterState {
    /// The app's cluster once this spec is applied. Names and port can change only while no VM uses them.
    pub(in crate::state) fn cluster_for(&self, spec: &AppSpec) -> Result<Option<Arc<AppCluster>>, Rejection> {
        let (app, wanted) = (self.apps.get(&spec.name), &spec.distribution);
        let known = app.and_then(|app| app.cluster.clone());
        if !wanted.mode.has_tls() {
            return Ok(known);
        }
        if app.is_some_and(uses_tls)
            && let Some(cluster) = known.as_ref()
        {
            let is_renamed = wanted.name.as_ref().is_some_and(|name| *name != cluster.naming);
            if is_renamed || wanted.port.is_some_and(|port| port != cluster.port) {
                let (app, naming, port) = (spec.name.clone(), cluster.naming.clone(), cluster.port);
                return Err(Rejection::IdentitiesInUse { app, naming, port });
            }
            return Ok(known);
        }
        let holder = |port: u16| {
            let mut others = self.apps.values().filter(|other| *other.name() != spec.name);
            others.find(|other| other.cluster.as_ref().is_some_and(|cluster| cluster.port.abs_diff(port) < 2))
        };
        let free = || (FIRST_PORT..u16::MAX).step_by(2).find(|port| holder(*port).is_none());
        let port =
            wanted.port.or(known.as_ref().map(|cluster| cluster.port)).or_else(free).unwrap_or(FIRST_PORT);
        if let Some(other) = holder(port) {
            return Err(Rejection::PortTaken { port, app: other.name().clone() });
        }
        let naming = spec.node_name().unwrap_or(spec.release.as_str()).to_owned();
        Ok(Some(Arc::new(match known.filter(|cluster| cluster.naming == naming) {
            Some(cluster) => AppCluster { port, ..Arc::unwrap_or_clone(cluster) },
            None => AppCluster { number: self.next.event, naming, port, ..AppCluster::default() },
        })))
    }

    /// Ignores identities that were removed or belong to an earlier cluster.
    pub(in crate::state) fn certify(
        &mut self,
        name: &AppName,
        number: u64,
        authority: &[u8],
        credentials: &BTreeMap<NodeId, AppCredentials>,
    ) -> Outcome {
        let cluster = self.apps.get_mut(name).and_then(|app| app.cluster.as_mut());
        let Some(cluster) = cluster.filter(|cluster| cluster.number == number).map(Arc::make_mut) else {
            return DONE;
        };
        if cluster.authority.is_empty() {
            cluster.authority = authority.to_vec();
        }
        for (node, credentials) in credentials {
            if let Some(identity) = cluster.identities.get_mut(node) {
                Arc::make_mut(identity).credentials = Some(credentials.clone());
                cluster.outdated.remove(node);
            }
        }
        DONE
    }
}

/// Whether any node runs with TLS, even as a trial, or would start with it.
fn uses_tls(app: &App) -> bool {
    app.instances.values().any(|instance| {
        let runs =
            instance.observed.as_ref().and_then(|seen| seen.revision()).map(|revision| revision.settings);
        let settings = instance.settled.iter().map(|revision| revision.settings).chain(runs);
        settings.filter_map(|id| app.settings.get(&id)).any(|spec| spec.distribution.mode.has_tls())
    })
}

/// A node keeps its identity as long as it is in the relupd cluster, even while the app is not placed on it.
pub(in crate::state) fn identity(app: &mut App, nodes: &[Arc<NodeRecord>]) {
    let Some(cluster) = &mut app.cluster else { return };
    for node in nodes {
        let is_app_peer = cluster.identities.contains_key(&node.id);
        if is_app_peer && !node.is_present() {
            Arc::make_mut(cluster).identities.remove(&node.id);
        } else if !is_app_peer && app.instances.contains_key(&node.id) {
            let name = free_name(cluster, node, &app.spec.name);
            Arc::make_mut(cluster)
                .identities
                .insert(node.id, Arc::new(AppIdentity { name, credentials: None }));
        }
    }
}

/// A name without a host part gets the one that `-sname` would add.
fn free_name(cluster: &AppCluster, node: &NodeRecord, app: &AppName) -> String {
    let wanted =
        text_on(&cluster.naming, node).filter(|name| is_node_name(name)).unwrap_or_else(|| app.to_string());
    let short = node.name.split('.').next().unwrap_or_default();
    let short = short.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
    let (name, host) = wanted.split_once('@').unwrap_or((&wanted, &short));

    // OTP cannot connect long names to short ones, so the first identity determines the kind.
    let host = match cluster.identities.values().next().map(|identity| identity.name.contains(LONG)) {
        Some(true) if !host.contains(LONG) => format!("{host}.internal"),
        Some(false) => host.replace(LONG, "-"),
        Some(true) | None => host.to_owned(),
    };
    let first = format!("{name}@{host}");
    if cluster.identities.values().any(|identity| identity.name == first) {
        format!("{name}-{}@{host}", node.raft_id.0)
    } else {
        first
    }
}
