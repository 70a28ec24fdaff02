//! The leader's loop for webhooks. It is separate from the reconciler, so a slow receiver delays no rollout.

pub(crate) mod receiver;

use crate::cluster::Cluster;
use crate::cluster::signer::CertificateSigner;
use receiver::{Receiver, Refusal};
use relupd_core::chain;
use relupd_core::notify::alerts::{self, Debounce, HostReport};
use relupd_core::notify::message;
use relupd_core::notify::schedule::{self, Due};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::webhook::{Delivery, Webhook};
use relupd_net::membership::{GossipPeer, GossipView};
use relupd_sys::clock::wall;
use std::collections::BTreeSet;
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
    /// Runs until the member stops. It sleeps unless this node leads a cluster that has webhooks.
    pub(crate) async fn run(self) {
        let (mut states, mut leadership) = (self.cluster.states(), self.cluster.leadership());
        while leadership.wait_for(|leadership| leadership.is_self).await.is_ok()
            && states.wait_for(|state| !state.webhooks.is_empty()).await.is_ok()
        {
            self.lead().await;
        }
    }

    async fn lead(&self) {
        let (mut debounce, mut deliveries, mut busy) = (Debounce::default(), JoinSet::new(), BTreeSet::new());
        while self.cluster.leadership().borrow().is_self {
            // Before the state is read, so that it includes what these tasks have reported.
            while let Some(ended) = deliveries.try_join_next() {
                let Ok(name) = ended else { return };
                busy.remove(&name);
            }
            let (state, now) = (self.cluster.state(), wall());
            if state.webhooks.is_empty() {
                return;
            }
            for (name, webhook) in &state.webhooks {
                if schedule::due(webhook, now) != Due::Nothing && busy.insert(name.clone()) {
                    deliveries.spawn(self.clone().deliver(name.clone()));
                }
            }
            let reachable = self.gossip.borrow().alive().map(|(node, peer)| (*node, report(peer))).collect();
            if let Some(alerts) = debounce.next(&state.alerts, &alerts::current(&state, &reachable, now), now)
            {
                self.propose(Command::SetAlerts { alerts }).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Does whatever is due, and returns the name.
    async fn deliver(self, name: String) -> String {
        loop {
            let state = self.cluster.state();
            let Some(webhook) = state.webhooks.get(&name) else { return name };
            let delivery = match (schedule::due(webhook, wall()), webhook.message) {
                (Due::NewMessage, _) => Delivery::Begun,
                (Due::Attempt, Some(sending)) => match self.attempt(&state, &name, webhook).await {
                    Ok(()) => Delivery::Accepted { through: sending.through },
                    Err(Refusal { reason, retry_after }) => {
                        tracing::warn!(webhook = name, reason, "cannot deliver a notification");
                        let failure = schedule::failure(
                            webhook.failure.as_ref(),
                            reason,
                            retry_after.as_deref(),
                            wall(),
                        );
                        Delivery::Failed { through: sending.through, failure }
                    }
                },
                (Due::Nothing | Due::Attempt, _) => return name,
            };
            if !self.propose(Command::ReportDelivery { name: name.clone(), delivery }).await {
                // Otherwise a cluster that cannot commit would repeat the message without a pause.
                tokio::time::sleep(receiver::TIMEOUT).await;
                return name;
            }
        }
    }

    async fn attempt(&self, state: &ClusterState, name: &str, webhook: &Webhook) -> Result<(), Refusal> {
        let sealing = self.signer.shared_sealing(state).map_err(|error| chain(&error))?;
        let receiver = Receiver::open(&webhook.settings.sealed, &sealing)
            .ok_or_else(|| "cannot decrypt its URL".to_owned())?;
        receiver.post(&message::id(state, name, webhook), message::body(state, name, webhook), wall()).await
    }

    async fn propose(&self, command: Command) -> bool {
        let proposed = self.cluster.propose(Actor::Reconciler(self.cluster.me()), command).await;
        proposed
            .inspect_err(|error| tracing::debug!(%error, "cannot record the progress of a webhook"))
            .is_ok()
    }
}

fn report(peer: &GossipPeer) -> HostReport {
    let looping = peer.apps.iter().filter(|(_, app)| app.is_crash_looping);
    HostReport {
        is_low_on_space: peer.is_low_on_space,
        crash_loops: looping.map(|(name, _)| name.clone()).collect(),
    }
}
