//! Starts clusters of real daemons on this machine, drives them through the real `relupctl`, and observes their apps.
//! This is all that the demo needs of the test harness, so `make demo` compiles none of the rest.

pub mod artifacts;
pub mod calls;
pub mod checkout;
pub mod cluster;
pub mod ctl;
#[path = "../../../node/sim/src/figures/mod.rs"]
mod figures;
pub mod files;
pub mod http;
pub mod interrupt;
pub mod load;
pub mod proxy;
pub mod report;
pub mod wait;
pub mod witness;
