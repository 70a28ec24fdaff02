//! The leader's loop for webhooks and alerts. It is separate from the reconciler, so a slow receiver delays no rollout.

pub(crate) mod receiver;

use crate::cluster::Cluster;
use crate::cluster::signer::CertificateSigner;
use receiver::Receiver;
use relupd_core::ids::NodeId;
use relupd_core::notify::alerts::{self, HostReport, InstanceReport};
use relupd_core::notify::debounce::Debounce;
use relupd_core::notify::message::WebhookMessage;
use relupd_core::notify::progress::{DeliveryProgress, Post, PostFailure};
use relupd_core::notify::schedule::{self, Due};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::webhook::{Delivery, Webhook};
use relupd_core::{Message, chain};
use relupd_net::membership::{GossipPeer, GossipView};
use relupd_sys::clock::wall;
use relupd_sys::fail_point;
use relupd_sys::supervisor::propagate_panic;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct Notifier {
    pub(crate) cluster: Cluster,
    pub(crate) signer: CertificateSigner,
    pub(crate) gossip: watch::Receiver<Arc<GossipView>>,
}

impl Notifier {
    /// Sends notifications until the member stops. Sleeps unless this node leads a cluster with webhooks or a split Mnesia.
    pub(crate) async fn run(mut self) {
        let (mut states, mut leadership) = (self.cluster.states(), self.cluster.leadership());
        while leadership.wait_for(|leadership| leadership.is_self).await.is_ok() {
            if self.has_work(&self.cluster.state()) {
                self.lead().await;
            }
            let changed = tokio::select! {
                changed = states.changed() => changed,
                changed = self.gossip.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    fn has_work(&self, state: &ClusterState) -> bool {
        if !state.webhooks.is_empty() || !state.alerts.is_empty() {
            return true;
        }
        let gossip = self.gossip.borrow();
        let is_split = |(node, peer): (&NodeId, &GossipPeer)| {
            peer.facts.apps.keys().any(|app| !gossip.split_mnesia(app, *node).is_empty())
        };
        gossip.alive().any(is_split)
    }

    async fn lead(&self) {
        let (mut debounce, mut deliveries, mut busy) = (Debounce::default(), JoinSet::new(), BTreeSet::new());
        let mut paused: BTreeMap<String, DeliveryProgress> = BTreeMap::new();
        while self.cluster.leadership().borrow().is_self {
            fail_point::panic_in("notifier");
            // Before the state is read, so that it includes what these tasks have reported.
            while let Some(ended) = deliveries.try_join_next() {
                let Some((name, progress)) = propagate_panic(ended) else { return };
                busy.remove(&name);
                paused.insert(name, progress);
            }
            let (state, now) = (self.cluster.state(), wall());
            if !self.has_work(&state) {
                return;
            }
            paused.retain(|name, _| state.webhooks.contains_key(name));
            for (name, webhook) in &state.webhooks {
                if schedule::due(webhook, now) != Due::Nothing && busy.insert(name.clone()) {
                    let progress = paused.remove(name).unwrap_or_default();
                    deliveries.spawn(self.clone().deliver(name.clone(), progress));
                }
            }
            let gossip = self.gossip.borrow().clone();
            let reachable =
                gossip.alive().map(|(node, peer)| (*node, report(&gossip, *node, peer))).collect();
            if let Some(command) = debounce.next(&state, &alerts::current(&state, &reachable, now), now) {
                self.propose(command).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Delivers a webhook's messages that are due, and returns its arguments for the next time.
    async fn deliver(self, name: String, mut progress: DeliveryProgress) -> (String, DeliveryProgress) {
        loop {
            let state = self.cluster.state();
            let Some(webhook) = state.webhooks.get(&name) else { break };
            let delivery = match (schedule::due(webhook, wall()), webhook.message) {
                (Due::NewMessage, _) => Delivery::Begun,
                (Due::Attempt, Some(sending)) => {
                    let (message, through) = (WebhookMessage::new(&state, &name, webhook), sending.through);
                    if let Some(post) = progress.next_post(&message) {
                        let result = self.attempt(&state, &name, webhook, post).await;
                        let Some(failure) = progress.record(&message, result, wall()) else { continue };
                        tracing::warn!(
                            webhook = name,
                            reason = failure.reason,
                            "cannot deliver a notification"
                        );
                        Delivery::Failed { through, failure }
                    } else {
                        Delivery::Accepted { through }
                    }
                }
                (Due::Nothing | Due::Attempt, _) => break,
            };
            if !self.propose(Command::ReportDelivery { name: name.clone(), delivery }).await {
                // Otherwise a cluster that cannot commit would repeat the message without a pause.
                tokio::time::sleep(receiver::TIMEOUT).await;
                break;
            }
        }
        (name, progress)
    }

    async fn attempt(
        &self,
        state: &ClusterState,
        name: &str,
        webhook: &Webhook,
        post: Post,
    ) -> Result<(), PostFailure> {
        let sealing = self.signer.shared_sealing(state).map_err(|error| chain(&error))?;
        let receiver = Receiver::open(&webhook.settings.sealed, &sealing)
            .ok_or_else(|| "cannot decrypt its URL".to_owned())?;
        receiver.post(&post.id, post.body, wall()).await?;
        if let Some(event) = post.drops {
            tracing::warn!(webhook = name, event, "dropped an event that the receiver refuses");
        }
        Ok(())
    }

    async fn propose(&self, command: Command) -> bool {
        let proposed = self.cluster.propose(Actor::Reconciler(self.cluster.me()), command).await;
        proposed
            .inspect_err(|error| tracing::debug!(%error, "cannot record the progress of a webhook"))
            .is_ok()
    }
}

fn report(gossip: &GossipView, node: NodeId, peer: &GossipPeer) -> HostReport {
    let mut report = HostReport::default();
    if peer.facts.is_low_on_space {
        report.full_disk =
            Some(peer.facts.fullest_disk.as_ref().map(ToString::to_string).unwrap_or_default());
    }
    for (name, app) in &peer.facts.apps {
        let instance = InstanceReport {
            cause: app.cause.clone(),
            is_crash_looping: app.is_crash_looping,
            is_hung: app.state.as_ref().is_some_and(|state| state.is_hung()),
            is_starting: app.is_starting,
            proxy: app.proxy.clone(),
            near_limit: app.near_limit.as_deref().map(|line| Message::from_line(line).text),
            is_unconnected: !gossip.unconnected(name, node).is_empty(),
            has_split_mnesia: !gossip.split_mnesia(name, node).is_empty(),
        };
        report.apps.insert(name.clone(), instance);
    }
    report
}
