//! Connects the daemons of a cluster: identities, the QUIC transport and gossip.

pub mod identity;
pub mod membership;
pub mod peers;
pub mod transport;
