//! Starts real `relupd` daemons, drives them through the real `relupctl`, and injects real faults. Results
//! are checked by witnesses other than relupd: the log of the load client, the counters of the sample app,
//! and /proc.

pub mod artifacts;
pub mod bench;
pub mod browser;
mod busy;
pub mod calls;
pub mod canary;
pub mod changes;
pub mod checkout;
pub mod choir;
pub mod cluster;
pub mod compare;
pub mod crash;
pub mod crowd;
pub mod ctl;
pub mod demo;
#[path = "../../node/sim/src/figures.rs"]
mod figures;
pub mod history;
pub mod hosts;
pub mod http;
pub mod intruder;
mod limit;
pub mod load;
pub mod manual;
pub mod needs;
pub mod overlap;
pub mod proxy;
pub mod report;
pub mod sampling;
pub mod scenes;
pub mod variables;
pub mod verdicts;
pub mod wait;
pub mod witness;
pub mod zoo;
