//! Gossip between the daemons, using chitchat over the peer transport: which nodes are alive, where they listen and
//! what they run.
//!
//! Gossip is a hint, never authoritative. Mutual TLS proves which node sent a message, but not that its content is
//! true: any member can claim anything about any other. So gossip is only used for display and for choosing which node
//! to query first. Assignments, health checks and membership depend only on the replicated state. The state also
//! supplies the list of nodes ([`NodeAddresses`]); gossip about other nodes is ignored.

mod link;
mod quic;
mod rounds;
mod service;
mod settings;
#[cfg(test)]
mod tests;
mod view;

pub use link::{GossipLink, GossipSender};
pub use quic::quic_link;
pub use service::{Gossip, GossipError};
pub use settings::{GenerationError, GossipSettings, raise_generation};
pub use view::{
    AppGossip, DiskSpace, Forwarding, GossipPeer, GossipView, HostLoad, Libraries, MnesiaGossip,
    NodeAddresses, NodeFacts, PeerLiveness, ProxyGossip, StateGossip,
};
