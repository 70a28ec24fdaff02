//! Gossip between the daemons, with chitchat over the peers' transport: which nodes are alive, where they
//! listen and what runs there.
//!
//! Gossip is a hint, never an authority. Mutual TLS proves which node has sent a message, but not that its
//! content is true: any member can claim anything about any other. So gossip is used for display and for
//! choosing whom to ask first. Assignments, health checks and membership depend on the replicated state only.
//! The state also supplies the list of nodes (the roster); gossip about other nodes is ignored.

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
pub use view::{AppGossip, GossipPeer, GossipView, NodeFacts, PeerList, PeerLiveness};
