//! Follows the connections of an app's VM on this host: for gossip, and for the bake after an upgrade.

use super::problems::{HostProblems, change};
use crate::cluster::Cluster;
use relupd_core::driver::Liveness;
use relupd_core::gates::{Rejoin, RejoinWatch};
use relupd_core::ids::{AppName, NodeId};
use relupd_core::slots::Slot;
use relupd_core::spec::GateAction;
use relupd_core::state::ClusterState;
use relupd_core::state::rollout::Rollout;
use relupd_net::membership::{GossipView, MnesiaGossip};
use relupd_otp::queries::app_vm::{AppVm, Connections};
use relupd_sys::clock::monotonic;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const GOSSIP_EVERY: Duration = Duration::from_secs(10);

/// A bake waits for the result.
const POLL_IN_BAKE: Duration = Duration::from_millis(250);
const POLL_IN_ROLLOUT: Duration = Duration::from_secs(1);

/// Limits the size of a gossip message.
const MAX_LISTED: usize = 32;

#[derive(Clone)]
pub(super) struct ConnectionWatcher {
    pub(super) app: AppName,
    pub(super) cluster: Cluster,
    pub(super) gossip: watch::Receiver<Arc<GossipView>>,
    pub(super) vm: AppVm,
    pub(super) liveness: watch::Receiver<Liveness>,
}

/// What a VM lacked at one moment.
#[derive(Default)]
struct Lacks {
    peers: BTreeSet<NodeId>,
    mnesia: Option<MnesiaGossip>,
}

impl ConnectionWatcher {
    /// Runs while the app is open.
    pub(super) async fn run(
        self,
        problems: watch::Sender<HostProblems>,
        rejoin: watch::Sender<Option<Rejoin>>,
    ) {
        tokio::join!(self.follow_for_gossip(&problems), self.follow_rollouts(&rejoin));
    }

    /// Only what two polls in a row have found is gossiped, because a VM that has just started needs a moment.
    async fn follow_for_gossip(&self, problems: &watch::Sender<HostProblems>) {
        let mut earlier = Lacks::default();
        loop {
            sleep(GOSSIP_EVERY).await;
            // Only findings are gossiped. A VM that does not respond has none, and its state is reported separately.
            let now = self.lacks().await.unwrap_or_default();
            let mnesia = earlier.mnesia.zip(now.mnesia.clone());
            change(problems, &self.app, |own| {
                own.missing_peers = &earlier.peers & &now.peers;
                own.mnesia =
                    mnesia.map(|(then, now)| MnesiaGossip { apart: &then.apart & &now.apart, ..now });
            });
            earlier = now;
        }
    }

    /// `None` unless the app has other hosts, and its VM responds.
    async fn lacks(&self) -> Option<Lacks> {
        let state = self.cluster.state();
        state.apps.get(&self.app).filter(|app| app.instances.len() > 1)?;
        let connections = self.vm.connections().await.ok_or_debug("cannot query the VM's connections")?;
        let missing = self.peers(&state, &connections).into_iter().filter(|(_, is_connected)| !is_connected);
        let peers = missing.map(|(node, _)| node).take(MAX_LISTED).collect();
        let mnesia = connections
            .name
            .zip(connections.mnesia_apart)
            .map(|(name, apart)| MnesiaGossip { name, apart: apart.into_iter().take(MAX_LISTED).collect() });
        Some(Lacks { peers, mnesia })
    }

    /// The other members of a cluster that relupd connects, each with whether the VM is connected to it.
    fn peers(&self, state: &ClusterState, connections: &Connections) -> Vec<(NodeId, bool)> {
        if connections.until.is_none() {
            return Vec::new();
        }
        let Some(app) = state.apps.get(&self.app) else {
            return Vec::new();
        };
        let is_connected = |name: &str| {
            connections.peers.iter().any(|(peer, _)| peer == name || *peer == Slot::B.node_name(name))
        };
        let others = state.app_peers(app).filter(|(node, ..)| *node != self.cluster.me());
        others.map(|(node, _, identity)| (node, is_connected(&identity.name))).collect()
    }

    async fn follow_rollouts(&self, rejoin: &watch::Sender<Option<Rejoin>>) {
        let mut watch = RejoinWatch::default();
        let mut states = self.cluster.states();
        let me = self.cluster.me();
        loop {
            let Ok(state) =
                states.wait_for(|state| self.rollout(state).is_some()).await.map(|state| state.clone())
            else {
                return;
            };
            let Some(rollout) = self.rollout(&state) else { continue };
            if !rollout.has_touched(me) {
                self.remember(&mut watch, &state, rollout).await;
                let is_ordered =
                    |state: &Arc<ClusterState>| self.rollout(state).is_some_and(|now| now.has_touched(me));
                let _still_unchanged = timeout(POLL_IN_ROLLOUT, states.wait_for(is_ordered)).await;
                continue;
            }
            let result = self.judge(&mut watch, &state, rollout).await;
            rejoin.send_if_modified(|known| std::mem::replace(known, result.clone()) != result);
            sleep(POLL_IN_BAKE).await;
        }
    }

    /// The app's rollout, if it checks the connections of this node.
    fn rollout<'s>(&self, state: &'s ClusterState) -> Option<&'s Rollout> {
        let rollout = state.rollout(state.apps.get(&self.app)?.rollout?).ok()?;
        let is_checked =
            rollout.rejoin_gate() != GateAction::Ignore && rollout.from_of(self.cluster.me()).is_some();
        is_checked.then_some(rollout)
    }

    async fn remember(&self, watch: &mut RejoinWatch, state: &ClusterState, rollout: &Rollout) {
        let connected = self.connected(state).await;
        // The response may already come from the next VM.
        if self.rollout(&self.cluster.state()).is_some_and(|now| now.has_touched(self.cluster.me())) {
            return;
        }
        watch.remember(rollout.id, connected);
    }

    async fn judge(
        &self,
        watch: &mut RejoinWatch,
        state: &ClusterState,
        rollout: &Rollout,
    ) -> Option<Rejoin> {
        let before = self.liveness.borrow().clone();
        let Liveness::Up { boot_nonce } = &before else { return None };
        let connected = self.connected(state).await;
        if *self.liveness.borrow() != before {
            return None;
        }
        let running = self.gossip.borrow().running_peers(&self.app, self.cluster.me());
        watch.judge((state, rollout), boot_nonce, connected.as_ref(), &running, monotonic())
    }

    /// `None` if the VM does not respond.
    async fn connected(&self, state: &ClusterState) -> Option<BTreeSet<NodeId>> {
        if *self.liveness.borrow() == Liveness::Down {
            return Some(BTreeSet::new());
        }
        let what = "cannot query the VM's connections";
        let answer = timeout(2 * POLL_IN_ROLLOUT, self.vm.connections()).await.ok_or_debug(what)?;
        let connections = answer.ok_or_debug(what)?;
        let connected = self.peers(state, &connections).into_iter().filter(|(_, is_connected)| *is_connected);
        Some(connected.map(|(node, _)| node).collect())
    }
}
