//! Keeps the peer list of an app's Erlang cluster on this host in sync with the state.

use super::open::OpenDrivers;
use super::settings::NodeSettings;
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_core::state::ClusterState;
use relupd_core::state::authority::rotation::Rotation;
use relupd_core::{AnyError, chain};
use relupd_net::identity::identity_number;
use relupd_otp::driver::ErlangDriver;
use relupd_otp::root::peer_list::{AppPeerList, PeerListEntry};
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

/// How often the file is rewritten, in case it was deleted.
const REWRITE_INTERVAL: Duration = Duration::from_secs(60);

/// The minimum time between writes, because a rollout changes the state many times a second.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs while the app is open. A node that loses its node identity keeps its last peer list, but peers reject it.
pub(super) async fn keep_peer_list(node: NodeSettings, app: AppName, driver: Weak<ErlangDriver>) {
    let (mut states, mut written, mut logged) = (node.cluster.states(), None, None);
    loop {
        let peer_list = peer_list_of(&node, &states.borrow_and_update().clone(), &app);
        if let Some(peer_list) = peer_list.filter(|peer_list| Some(peer_list) != written.as_ref()) {
            let failure = write(&node, &peer_list, &driver).await.err().map(|error| chain(&*error));
            if failure.is_some() && failure != logged {
                tracing::warn!(%app, error = failure, "cannot update the app's peer list; retrying");
            }
            (written, logged) = (failure.is_none().then_some(peer_list), failure);
        }
        let pause = if logged.is_some() { 10 * PAUSE } else { REWRITE_INTERVAL };
        match tokio::time::timeout(pause, states.changed()).await {
            Ok(Ok(())) if written.is_some() => tokio::time::sleep(PAUSE).await,
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => written = None,
        }
    }
}

/// For each app that is installed here and has a peer list, whether its file matches this state.
pub(crate) fn written(
    node: &NodeSettings,
    open: &OpenDrivers,
    state: &ClusterState,
) -> BTreeMap<AppName, bool> {
    let me = node.cluster.me();
    let installed =
        state.apps.values().filter(|app| app.instances.get(&me).is_some_and(|own| !own.is_empty()));
    let check = |app: &AppName| {
        let peer_list = peer_list_of(node, state, app)?;
        // If the credentials do not open, the file counts as not written.
        let secrets = node.secrets.open_credentials(&peer_list.credentials).ok();
        let content = secrets.map(|secrets| peer_list.encode(secrets.key(), &secrets.cookie()));
        let both = content.zip(open.erlang(app));
        Some((app.clone(), both.is_some_and(|(content, erlang)| erlang.root.has_peer_list(&content))))
    };
    installed.filter_map(|app| check(app.name())).collect()
}

async fn write(
    node: &NodeSettings,
    peer_list: &AppPeerList,
    driver: &Weak<ErlangDriver>,
) -> Result<(), AnyError> {
    let secrets = node.secrets.open_credentials(&peer_list.credentials)?;
    if let Some(erlang) = driver.upgrade() {
        erlang.root.keep_peer_list(peer_list.encode(secrets.key(), &secrets.cookie())).await?;
    }
    Ok(())
}

fn peer_list_of(node: &NodeSettings, state: &ClusterState, app: &AppName) -> Option<AppPeerList> {
    let me = node.cluster.me();
    let app = state.apps.get(app).filter(|app| !app.ends_on(me) && !state.leaves_root_alone(app, me))?;
    let cluster = app.cluster.as_ref()?;
    let (_, _, own) = state.app_peers(app).find(|(node, ..)| *node == me)?;
    let has_two_instances = app.settings.values().any(|settings| settings.listen.is_some());
    let peers = state.app_peers(app).flat_map(|(node, address, identity)| {
        let first = PeerListEntry {
            name: identity.name.clone(),
            address,
            port: cluster.port,
            identity: identity_number(node),
            is_expected: true,
        };
        [
            PeerListEntry {
                name: Slot::B.node_name(&identity.name),
                port: cluster.port + 1,
                is_expected: has_two_instances,
                ..first.clone()
            },
            first,
        ]
    });
    Some(AppPeerList {
        name: own.name.clone(),
        // After an address change, the state is updated only once there is a quorum again.
        address: node.node.listen.ip(),
        authority: cluster.authority.clone(),
        other_authorities: cluster.other_authorities.clone(),
        expects_forgeries: state.authority.rotation.as_ref().is_some_and(Rotation::is_urgent),
        credentials: own.credentials.clone()?,
        peers: peers.collect(),
    })
}
