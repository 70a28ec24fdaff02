//! A member's routine maintenance: it reports its settings, raises an old format, looks after its own keys, signs and
//! seals for other nodes, and ends expired drains.

mod context;
mod identity;
mod rejoin;
mod renewal;
mod signing;

pub(super) use context::Upkeep;
pub(super) use identity::OwnIdentity;
pub(super) use rejoin::{Rejoiner, RequestedBy};

use crate::cluster::{Cluster, description};
use crate::upgrade::Progress;
use context::{INTERVAL, RETRY};
use relupd_core::chain;
use relupd_core::format::Format;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::authority::Authority;
use relupd_core::state::command::Command;
use relupd_core::state::node::NodeRecord;
use relupd_raft::Leadership;
use relupd_sys::clock::{Monotonic, monotonic, wall};
use relupd_sys::program::program;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

impl Upkeep {
    /// Runs the member's upkeep until it stops. Following the state never waits for a proposal, so that trust ends promptly.
    pub(super) async fn run(self) {
        let follow = async {
            let mut states = States::of(&self.cluster);
            while let Some(state) = states.next_trust().await {
                self.identity.follow(&state).await;
            }
        };
        let renew = async {
            let (mut states, mut progress, mut pause) =
                (States::of(&self.cluster), renewal::Progress::default(), INTERVAL);
            while let Some(state) = states.next(pause).await {
                pause = self.renew(&state, &mut progress).await;
            }
        };
        let serve = async {
            let (mut states, mut failures) =
                (States::of(&self.cluster), signing::Failures::new(Duration::ZERO));
            while let Some(state) = states.next(INTERVAL).await {
                self.sign_and_seal(&state, &mut failures).await;
                self.end_drains(&state).await;
            }
        };
        tokio::join!(self.describe(), self.raise_old_format(), follow, renew, serve);
    }

    /// Reports this node's settings to the cluster once, retrying until it succeeds.
    async fn describe(&self) {
        let me = self.cluster.me();
        let mut states = self.cluster.states();
        if states.wait_for(|state| state.nodes.contains_key(&me)).await.is_err() {
            return;
        }
        if let Some(record) = self.cluster.state().nodes.get(&me)
            && record.name != self.node.node.node_name
        {
            let (node, host) = (&record.name, &self.node.node.node_name);
            tracing::warn!(
                node,
                host,
                "the host was renamed, but the node keeps its name; see `relupctl status`"
            );
        }
        if let Some(record) = self.cluster.state().nodes.get(&me) {
            for (label, value) in &self.node.node.labels {
                if record.label_changes.get(label).is_some_and(|set| set.as_ref() != Some(value)) {
                    tracing::warn!(%label, "an operator's change overrides this label in relupd.toml");
                }
            }
        }
        loop {
            // The local state may predate this node's last report.
            if self.cluster.read_barrier().await.is_err() {
                tokio::time::sleep(RETRY).await;
                continue;
            }
            let state = self.cluster.state();
            let Some(record) = state.nodes.get(&me) else { return };
            let settings = &self.node.node;
            // A host on trial may be put back to its previous relupd, so the automatic raise must wait for it.
            let is_on_trial = !state.is_live()
                && Progress::read(&settings.upgrade.directory).is_some_and(|last| last.phase.is_unfinished());
            let reads = if is_on_trial { record.reads } else { Format::NEWEST };
            let is_known = record.address == settings.listen
                && record.labels == record.labels_from(&settings.labels)
                && record.daemon_version == program().version
                && record.reads == reads;
            let is_reported = is_known || self.propose(description(settings, me, reads)).await.is_ok();
            if is_reported && !is_on_trial {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Raises a cluster that is not live, as soon as every node reads the oldest live format.
    async fn raise_old_format(&self) {
        let (mut states, node) = (self.cluster.states(), self.cluster.me());
        let is_decided = |state: &Arc<ClusterState>| state.is_live() || state.automatic_raise().is_some();
        while states.wait_for(is_decided).await.is_ok() {
            if self.cluster.state().is_live() {
                return;
            }
            // The local state may predate another node's raise.
            if self.cluster.read_barrier().await.is_ok()
                && let Some(raise) = self.cluster.state().automatic_raise()
            {
                let actor = Actor::Local { node, uid: rustix::process::geteuid().as_raw() };
                if let Ok(Ok(_)) = self.cluster.propose(actor, raise).await {
                    tracing::info!(format = %Format::OLDEST_LIVE, "raised the cluster's format");
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Undrains nodes whose drain has expired. A host that is still down catches up when it returns.
    async fn end_drains(&self, state: &ClusterState) {
        let now = wall();
        for node in state.present_nodes() {
            if !self.leads() || !state.is_live() {
                continue;
            }
            let due = node.drain.as_ref().and_then(|drain| drain.until).filter(|until| *until <= now);
            if due.is_some()
                && let Err(error) = self.propose(Command::UndrainNode { node: node.id, due }).await
            {
                tracing::warn!(node = node.name, error = chain(&error), "cannot end the node's drain");
            }
        }
    }
}

struct States {
    states: watch::Receiver<Arc<ClusterState>>,
    leadership: watch::Receiver<Leadership>,
    /// It is short after a change, because the voters may change a moment later.
    pause: Duration,
    /// When `next` last returned.
    returned: Monotonic,
    /// The parts of the state that `next_trust` last returned.
    trust: Option<(Arc<Authority>, Nodes)>,
}

type Nodes = BTreeMap<NodeId, Arc<NodeRecord>>;

impl States {
    fn of(cluster: &Cluster) -> Self {
        let mut states = cluster.states();
        states.mark_changed();
        Self { states, leadership: cluster.leadership(), pause: INTERVAL, returned: monotonic(), trust: None }
    }

    /// The state as soon as its CA or its nodes have changed, and otherwise after [`INTERVAL`].
    async fn next_trust(&mut self) -> Option<Arc<ClusterState>> {
        let is_new = |state: &Arc<ClusterState>| {
            self.trust
                .as_ref()
                .is_none_or(|(authority, nodes)| *authority != state.authority || *nodes != state.nodes)
        };
        if let Ok(Err(_)) = tokio::time::timeout(INTERVAL, self.states.wait_for(is_new)).await {
            return None;
        }
        let state = self.states.borrow().clone();
        self.trust = Some((Arc::clone(&state.authority), state.nodes.clone()));
        Some(state)
    }

    /// The state: the first time, then when it or the leader has changed, or after at most `limit`.
    async fn next(&mut self, limit: Duration) -> Option<Arc<ClusterState>> {
        const FIRST_PAUSE: Duration = Duration::from_millis(500);
        // A rollout changes the state every millisecond, and rarely in a way that matters here.
        const SHORTEST_PAUSE: Duration = Duration::from_millis(50);
        tokio::time::sleep(SHORTEST_PAUSE.saturating_sub(monotonic().since(self.returned))).await;
        self.pause = tokio::select! {
            () = tokio::time::sleep(self.pause.min(limit)) => INTERVAL.min(2 * self.pause),
            changed = self.states.changed() => changed.ok().map(|()| FIRST_PAUSE)?,
            changed = self.leadership.changed() => changed.ok().map(|()| FIRST_PAUSE)?,
        };
        self.returned = monotonic();
        Some(self.states.borrow_and_update().clone())
    }
}
