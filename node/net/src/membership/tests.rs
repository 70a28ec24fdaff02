//! Whole clusters over an in-memory network. They run in real time, because chitchat reads the clock itself.

use super::*;
use arc_swap::ArcSwap;
use bytes::Bytes;
use relupd_core::ids::{ClusterId, NodeId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

type Inboxes = BTreeMap<SocketAddr, mpsc::Sender<(SocketAddr, Bytes)>>;

/// Delivers messages immediately. Messages to unknown addresses are dropped.
#[derive(Clone, Default)]
struct Network(Arc<ArcSwap<Inboxes>>);

struct Port {
    network: Network,
    address: SocketAddr,
}

impl GossipSender for Port {
    fn send(&self, to: SocketAddr, message: Bytes) {
        let inboxes = self.network.0.load();
        // A killed host does not send either.
        if inboxes.contains_key(&self.address)
            && let Some(inbox) = inboxes.get(&to)
        {
            let _ = inbox.try_send((self.address, message));
        }
    }
}

impl Network {
    fn plug(&self, address: SocketAddr) -> GossipLink {
        let (inbox, incoming) = mpsc::channel(256);
        self.0.rcu(|inboxes| {
            let mut inboxes = Inboxes::clone(inboxes);
            inboxes.insert(address, inbox.clone());
            inboxes
        });
        GossipLink { sender: Arc::new(Port { network: self.clone(), address }), incoming }
    }

    /// Like kill -9: the node sends and receives nothing more.
    fn unplug(&self, address: SocketAddr) {
        self.0.rcu(|inboxes| {
            let mut inboxes = Inboxes::clone(inboxes);
            inboxes.remove(&address);
            inboxes
        });
    }
}

fn node(number: u16) -> NodeId {
    NodeId::from_parts(number.into(), 0)
}

fn address(number: u16) -> SocketAddr {
    ([127, 0, 0, 1], number).into()
}

fn peer_list(nodes: impl IntoIterator<Item = u16>) -> Arc<NodeAddresses> {
    Arc::new(nodes.into_iter().map(|number| (node(number), address(number))).collect())
}

fn facts(version: &str) -> NodeFacts {
    NodeFacts { daemon_version: Some(version.to_owned()), ..NodeFacts::default() }
}

async fn start(
    network: &Network,
    number: u16,
    generation: u64,
    peer_list: &watch::Sender<Arc<NodeAddresses>>,
) -> Gossip {
    let settings = GossipSettings {
        cluster: ClusterId::from_parts(1, 1),
        me: node(number),
        address: address(number),
        generation,
    };
    let link = network.plug(address(number));
    Gossip::start(settings, link, facts(&format!("0.1.{number}")), peer_list.subscribe(), || None)
        .await
        .unwrap()
}

async fn cluster(network: &Network, peer_list: &watch::Sender<Arc<NodeAddresses>>) -> Vec<Gossip> {
    let mut handles = Vec::new();
    for number in 1..=3 {
        handles.push(start(network, number, 1, peer_list).await);
    }
    handles
}

async fn until(handle: &Gossip, what: &str, condition: impl Fn(&GossipView) -> bool) {
    let mut views = handle.views();
    let waited = timeout(Duration::from_secs(20), views.wait_for(|view| condition(view))).await;
    assert!(waited.is_ok(), "timed out waiting for {what}: {:?}", handle.views().borrow());
}

fn liveness(view: &GossipView, number: u16) -> PeerLiveness {
    view.members[&node(number)].liveness
}

async fn until_all_alive(handles: &[Gossip]) {
    for handle in handles {
        until(handle, "all nodes alive", |view| view.alive().count() == handles.len()).await;
    }
}

async fn until_dead(handles: &[Gossip], number: u16) {
    for handle in handles {
        until(handle, "death", |view| matches!(liveness(view, number), PeerLiveness::Dead { .. })).await;
    }
}

#[tokio::test]
async fn three_nodes_see_each_other_and_their_facts() {
    let (network, peer_list) = (Network::default(), watch::Sender::new(peer_list(1..=3)));
    let handles = cluster(&network, &peer_list).await;
    until_all_alive(&handles).await;

    let app = AppGossip { is_starting: true, ..AppGossip::default() };
    let apps = BTreeMap::from([("shop".parse().unwrap(), app)]);
    handles[2].publish(NodeFacts { apps: apps.clone(), ..facts("0.1.3") });
    until(&handles[0], "the app is seen", |view| view.members[&node(3)].facts.apps == apps).await;
    handles[2].publish(facts("0.2.3"));
    until(&handles[0], "the app is gone", |view| view.members[&node(3)].facts.apps.is_empty()).await;
    until(&handles[0], "a new daemon", |view| {
        view.members[&node(3)].facts.daemon_version.as_deref() == Some("0.2.3")
    })
    .await;
}

#[tokio::test]
async fn the_death_of_a_newly_discovered_node_is_detected() {
    let (network, peer_list) = (Network::default(), watch::Sender::new(peer_list(1..=3)));
    let mut handles = cluster(&network, &peer_list).await;
    until_all_alive(&handles).await;
    network.unplug(address(3));
    handles.truncate(2);
    until_dead(&handles, 3).await;
}

#[tokio::test]
async fn a_partition_heals_after_both_sides_marked_each_other_dead() {
    let (network, peer_list) = (Network::default(), watch::Sender::new(peer_list(1..=3)));
    let handles = cluster(&network, &peer_list).await;
    until_all_alive(&handles).await;
    let whole = network.0.load_full();
    network.unplug(address(3));
    until_dead(&handles[..2], 3).await;
    until(&handles[2], "it is alone", |view| view.alive().count() == 1).await;
    network.0.store(whole);
    until_all_alive(&handles).await;
}

#[tokio::test]
async fn a_restarted_node_is_alive_again_with_its_new_facts() {
    let (network, peer_list) = (Network::default(), watch::Sender::new(peer_list(1..=3)));
    let mut handles = cluster(&network, &peer_list).await;
    until_all_alive(&handles).await;
    network.unplug(address(3));
    handles.pop().unwrap().shutdown().await;
    until_dead(&handles, 3).await;
    let again = start(&network, 3, 2, &peer_list).await;
    again.publish(facts("0.9.9"));
    handles.push(again);
    until_all_alive(&handles).await;
    until(&handles[0], "its new version", |view| {
        view.members[&node(3)].facts.daemon_version.as_deref() == Some("0.9.9")
    })
    .await;
}

#[tokio::test]
async fn a_node_never_seen_is_unknown_and_a_removed_one_is_dropped() {
    let (network, peer_list_sender) = (Network::default(), watch::Sender::new(peer_list(1..=4)));
    let handles = cluster(&network, &peer_list_sender).await;
    until(&handles[0], "three alive", |view| view.alive().count() == 3).await;
    assert_eq!(liveness(&handles[0].views().borrow(), 4), PeerLiveness::Unknown);
    peer_list_sender.send_replace(peer_list([1, 2, 4]));
    until(&handles[0], "the third dropped", |view| !view.members.contains_key(&node(3))).await;
}

#[tokio::test]
async fn a_node_that_joins_later_is_discovered() {
    let (network, early, late) =
        (Network::default(), watch::Sender::new(peer_list([1])), watch::Sender::new(peer_list([2])));
    let first = start(&network, 1, 1, &early).await;
    // The second node knows no peers, so only the first one can establish contact.
    let second = start(&network, 2, 1, &late).await;
    late.send_replace(peer_list([2]));
    early.send_replace(peer_list([1, 2]));
    until(&first, "the second is discovered", |view| view.alive().count() == 2).await;
    drop(second);
}
