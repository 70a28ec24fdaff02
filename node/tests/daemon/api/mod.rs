//! The API as relupctl uses it: real servers on a socket and over mutual TLS, in front of a cluster state in
//! memory.

mod callers;
mod daemon;
mod errors;
mod push;
mod rollouts;
mod versions;
#[path = "../../../core/tests/rollout/world.rs"]
#[allow(dead_code, unreachable_pub, unused_imports, reason = "shared with the scenarios of the rollout core")]
mod world;
