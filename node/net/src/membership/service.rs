//! Runs gossip: gives chitchat this node's facts and the peers to contact, and turns what it observes into
//! views. The decisions are in `rounds` and `view`.

use super::link::{Contacts, GossipLink, LinkTransport};
use super::rounds::{self, Heartbeats, SHORTEST_ROUND};
use super::settings::{GossipSettings, configuration};
use super::view::{Announcement, GossipView, NodeAddresses, NodeFacts, PeerLiveness};
use chitchat::{Chitchat, ChitchatHandle, ChitchatId, NodeState, spawn_chitchat};
use rand::RngExt as _;
use relupd_core::ids::NodeId;
use relupd_sys::clock;
use relupd_sys::supervisor::{TaskFailure, end_daemon, fatal_on_panic};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

/// A node with this key tolerates the long rounds of a large cluster. relupd 0.1.0 does not set it, and gossips
/// with this version while its cluster is upgraded.
const LONG_ROUNDS: &str = "gossip.long-rounds";

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
#[error("cannot start gossip on {address}")]
pub struct GossipError {
    address: SocketAddr,
    #[source]
    source: Box<dyn std::error::Error + Send + Sync>,
}

/// The running gossip service. Dropping it stops gossip.
pub struct Gossip {
    views: watch::Receiver<Arc<GossipView>>,
    facts: watch::Sender<NodeFacts>,
    task: JoinHandle<()>,
    stop: DropGuard,
}

impl Gossip {
    /// Starts gossip with the nodes in `peer_list`, and follows changes to the list. `leader` returns raft's leader.
    pub async fn start(
        settings: GossipSettings,
        link: GossipLink,
        facts: NodeFacts,
        peer_list: watch::Receiver<Arc<NodeAddresses>>,
        leader: impl Fn() -> Option<NodeId> + Send + 'static,
    ) -> Result<Self, GossipError> {
        let contacts = watch::Sender::default();
        let transport = LinkTransport::new(link, contacts.clone());
        let values = key_values(&facts).into_iter().collect();
        let chitchat = spawn_chitchat(configuration(&settings), values, &transport)
            .await
            .map_err(|error| GossipError { address: settings.address, source: error.into() })?;
        let stop = CancellationToken::new();
        let (facts_sender, facts) = watch::channel(facts);
        let (views_sender, views) = watch::channel(Arc::new(GossipView::default()));
        let mut service = Service {
            me: settings.me,
            chitchat,
            contacts,
            asked: 0,
            leader: None,
            find_leader: Box::new(leader),
            live: LiveNodes::default(),
            peer_list,
            facts,
            views: views_sender,
        };
        service.observe(Duration::ZERO).await;
        let task = tokio::spawn(fatal_on_panic("gossip", service.run(stop.clone())));
        Ok(Self { views, facts: facts_sender, task, stop: stop.drop_guard() })
    }

    /// The cluster according to gossip. A hint, never authoritative.
    #[must_use]
    pub fn views(&self) -> watch::Receiver<Arc<GossipView>> {
        self.views.clone()
    }

    /// Replaces the facts about this node.
    pub fn publish(&self, facts: NodeFacts) {
        self.facts.send_if_modified(|published| {
            let changed = *published != facts;
            *published = facts;
            changed
        });
    }

    /// Stops gossip and waits for it to finish.
    pub async fn shutdown(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "gossip did not stop cleanly");
        }
    }
}

struct Service {
    me: NodeId,
    chitchat: ChitchatHandle,
    contacts: watch::Sender<Contacts>,
    /// The number of nodes contacted in the last round, not counting a dead one.
    asked: usize,
    /// The last known leader, so that an election does not move the hubs twice.
    leader: Option<NodeId>,
    find_leader: Box<dyn Fn() -> Option<NodeId> + Send>,
    live: LiveNodes,
    peer_list: watch::Receiver<Arc<NodeAddresses>>,
    facts: watch::Receiver<NodeFacts>,
    views: watch::Sender<Arc<GossipView>>,
}

impl Service {
    async fn run(mut self, stop: CancellationToken) {
        let mut round = self.ask();
        let (ended, over) = (self.chitchat.termination_watcher(), sleep(round));
        tokio::pin!(ended, over);
        loop {
            // A closed channel means that the daemon is shutting down.
            tokio::select! {
                () = stop.cancelled() => break,
                end = &mut ended => return self.ended_unexpectedly(end),
                change = self.peer_list.changed() => {
                    if change.is_err() { break }
                    self.refresh();
                }
                change = self.facts.changed() => {
                    if change.is_err() { break }
                    self.publish_facts().await;
                }
                () = &mut over => {
                    self.observe(round).await;
                    round = self.ask();
                    over.set(sleep(round));
                }
            }
        }
        if let Err(error) = self.chitchat.shutdown().await {
            tracing::debug!(%error, "gossip stopped with its link");
        }
    }

    /// Processes the results of a round of this length.
    async fn observe(&mut self, round: Duration) {
        let horizon = rounds::horizon(self.peer_list.borrow().len());
        if self.chitchat.with_chitchat(|chitchat| self.live.observe(chitchat, round, horizon)).await {
            self.refresh();
        }
    }

    /// Starts a round, and returns its length.
    fn ask(&mut self) -> Duration {
        let (peer_list, view) = (self.peer_list.borrow(), self.views.borrow());
        self.leader = (self.find_leader)().or(self.leader);
        let (mut live, mut dead) = (Vec::new(), Vec::new());
        for (node, address) in peer_list.iter() {
            match view.members.get(node).map(|peer| peer.liveness) {
                Some(PeerLiveness::Dead { .. }) if *node != self.me => dead.push(*address),
                Some(PeerLiveness::Dead { .. } | PeerLiveness::Alive | PeerLiveness::Unknown) | None => {
                    live.push(*node)
                }
            }
        }
        let place = peer_list.range(..self.me).count();
        let candidates = rounds::candidates(live, &self.me, self.leader.as_ref(), place, peer_list.len());
        let candidates = Vec::from_iter(candidates.iter().map(|node| peer_list[node]));
        let mut wanted = rounds::partners(&candidates, self.asked, &self.contacts.borrow().answered).to_vec();
        self.asked = wanted.len();
        // Between them, the live nodes contact each dead node about once per round, so a partitioned cluster heals.
        wanted.extend(dead.get(rand::rng().random_range(0..dead.len().max(candidates.len() + 1))));
        self.contacts
            .send_replace(Contacts { wanted: wanted.iter().copied().collect(), ..Contacts::default() });
        for address in wanted {
            if self.chitchat.gossip(address).is_err() {
                tracing::debug!(%address, "gossip has stopped");
            }
        }
        if self.live.needs_short_rounds { SHORTEST_ROUND } else { rounds::round(peer_list.len()) }
    }

    fn refresh(&self) {
        let peer_list = self.peer_list.borrow();
        let now = clock::monotonic();
        self.views.send_if_modified(|view| {
            let next = view.next(&peer_list, &self.live.announced, now);
            let changed = next != **view;
            if changed {
                log_liveness(view, &next);
                *view = Arc::new(next);
            }
            changed
        });
    }

    async fn publish_facts(&mut self) {
        let values = key_values(&self.facts.borrow_and_update());
        self.chitchat.with_chitchat(|chitchat| replace_key_values(chitchat, &values)).await;
    }

    /// Ends the daemon, because chitchat has consumed the link. Until then all peers are unknown, since the last view
    /// would soon be wrong.
    fn ended_unexpectedly(self, end: anyhow::Result<()>) {
        let reason = end.err().map_or_else(|| "its loop returned".to_owned(), |error| error.to_string());
        tracing::error!(reason, "gossip stopped, so peer liveness is unknown");
        end_daemon("gossip", TaskFailure::Returned);
        self.views.send_modify(|view| *view = Arc::new(view.with_all_unknown()));
    }
}

/// The nodes whose heartbeat is advancing, including this one, and what they announce.
#[derive(Default)]
struct LiveNodes {
    heartbeats: Heartbeats<ChitchatId>,
    /// Each with the version of its facts.
    versions: Vec<(ChitchatId, u64)>,
    announced: BTreeMap<NodeId, Announcement>,
    needs_short_rounds: bool,
}

impl LiveNodes {
    /// Returns whether anything has changed.
    fn observe(&mut self, chitchat: &Chitchat, round: Duration, horizon: Duration) -> bool {
        let states = chitchat.node_states();
        self.heartbeats
            .observe(states.iter().map(|(id, state)| (id.clone(), state.heartbeat().into())), round);
        self.heartbeats.expire(horizon);
        let is_alive = |id: &ChitchatId| id == chitchat.self_chitchat_id() || self.heartbeats.is_alive(id);
        let alive: Vec<_> = states.iter().filter(|(id, _)| is_alive(id)).collect();
        let versions: Vec<_> = alive.iter().map(|(id, state)| ((*id).clone(), state.max_version())).collect();
        if versions == self.versions {
            return false;
        }
        self.versions = versions;
        self.needs_short_rounds = alive.iter().any(|(_, state)| !state.contains_key(LONG_ROUNDS));
        // A node that has just restarted appears twice. The later generation comes last, and overwrites the other.
        self.announced = alive.into_iter().filter_map(announcement).collect();
        true
    }
}

fn announcement((id, state): (&ChitchatId, &NodeState)) -> Option<(NodeId, Announcement)> {
    let facts = NodeFacts::from_key_values(state.key_values());
    Some((id.node_id.parse().ok()?, Announcement { address: id.gossip_advertise_addr, facts }))
}

fn key_values(facts: &NodeFacts) -> BTreeMap<String, String> {
    let mut values = facts.to_key_values();
    values.insert(LONG_ROUNDS.to_owned(), String::new());
    values
}

fn replace_key_values(chitchat: &mut Chitchat, values: &BTreeMap<String, String>) {
    let state = chitchat.self_node_state();
    let gone = state.key_values().filter(|(key, _)| !values.contains_key(*key));
    let gone: Vec<_> = gone.map(|(key, _)| key.to_owned()).collect();
    for key in gone {
        state.delete(&key);
    }
    for (key, value) in values {
        state.set(key, value);
    }
}

fn log_liveness(before: &GossipView, after: &GossipView) {
    for (node, peer) in &after.members {
        let (address, liveness) = (peer.address, peer.liveness);
        if before.members.get(node).map(|peer| peer.liveness) == Some(liveness) {
            continue;
        }
        // All peers are unknown when the daemon starts.
        if liveness == PeerLiveness::Unknown {
            tracing::debug!(%node, %address, %liveness, "liveness by gossip");
        } else {
            tracing::info!(%node, %address, %liveness, "liveness by gossip");
        }
    }
}
