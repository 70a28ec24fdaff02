//! The leader's loop for apps with `instances` or schedules. It proposes what [`Scheduler`] decides.

use crate::cluster::Cluster;
use crate::window::time_zone;
use futures::future::join_all;
use relupd_core::rollout::UNREACHABLE_AFTER;
use relupd_core::scheduler::hosts::FreeMemory;
use relupd_core::scheduler::{Outlook, REVIEW_EVERY, Scheduler, has_work};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_net::membership::{GossipView, NodeFacts, PeerLiveness};
use relupd_sys::clock::{monotonic, wall};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The least time between two reviews. A rollout changes the state far more often.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs until the member stops.
pub(crate) async fn run(cluster: Cluster, gossip: watch::Receiver<Arc<GossipView>>) {
    let mut leadership = cluster.leadership();
    while leadership.wait_for(|leadership| leadership.is_self).await.is_ok() {
        tokio::select! {
            () = lead(&cluster, &gossip) => return,
            _ = leadership.wait_for(|leadership| !leadership.is_self) => {}
        }
    }
}

async fn lead(cluster: &Cluster, gossip: &watch::Receiver<Arc<GossipView>>) {
    let (mut scheduler, mut states) = (Scheduler::default(), cluster.states());
    while let Ok(state) = states.wait_for(|state| has_work(state)).await.map(|state| Arc::clone(&state)) {
        let now = monotonic();
        let silence = cluster.silence(&state, now);
        let mut free = free_memory(&state, &gossip.borrow());
        free.retain(|node, _| silence.get(node).is_some_and(|silent| *silent < UNREACHABLE_AFTER));
        let commands = {
            let zones = |name: &str| time_zone(name).ok();
            let outlook = Outlook { silence: &silence, free_memory: &free, zones: &zones, now, wall: wall() };
            scheduler.review(&state, &outlook)
        };
        drop(state);
        let proposals =
            commands.into_iter().map(|command| cluster.propose(Actor::Reconciler(cluster.me()), command));
        if join_all(proposals).await.iter().all(|outcome| matches!(outcome, Ok(Ok(_)))) {
            sleep(PAUSE).await;
            let _unchanged = timeout(REVIEW_EVERY.saturating_sub(PAUSE), states.changed()).await;
        } else {
            sleep(REVIEW_EVERY).await;
        }
    }
}

/// The free memory of the nodes that gossip does not consider dead.
pub(crate) fn free_memory(state: &ClusterState, gossip: &GossipView) -> FreeMemory {
    let free = |facts: &NodeFacts| {
        Some(
            facts.memory? / 100 * u64::from(100_u32.saturating_sub(facts.load.as_ref()?.used_memory_percent)),
        )
    };
    let reachable = state.present_nodes().filter_map(|node| match gossip.members.get(&node.id) {
        Some(peer) if matches!(peer.liveness, PeerLiveness::Dead { .. }) => None,
        peer => Some((node.id, peer.and_then(|peer| free(&peer.facts)).unwrap_or(0))),
    });
    reachable.collect()
}
