//! Starts real `relupd` daemons, drives them through the real `relupctl`, and injects real faults. Results
//! are checked by witnesses other than relupd: the log of the load client, the counters of the sample app,
//! and /proc.

pub mod bench;
pub mod browser;
mod busy;
pub mod canary;
pub mod changes;
pub mod choir;
pub mod clusters;
pub mod compare;
pub mod crash;
pub mod crowd;
pub mod history;
pub mod hosts;
pub mod intruder;
mod limit;
pub mod manual;
pub mod needs;
pub mod overlap;
pub mod postgres;
pub mod sampling;
pub mod scenes;
pub mod variables;
pub mod verdicts;
pub mod zoo;

pub use chaos_local::{
    artifacts, calls, checkout, cluster, ctl, files, http, load, proxy, report, wait, witness,
};
