//! The core of relupd: the replicated state, rollouts, agent decisions and health verdicts. This crate never reads a
//! clock, does I/O or spawns a task. The daemon passes in observations and carries out the decisions.
//!
//! It is a crate of its own so that these rules build and test quickly, without the daemon's I/O code. That is also why
//! it defines the errors of drivers and service managers, which it evaluates.

pub mod agent;
pub mod checks;
pub mod clock;
pub mod driver;
pub mod duration;
pub mod failover;
pub mod format;
pub mod frozen_text;
pub mod gates;
pub mod health;
pub mod https;
pub mod ids;
pub mod instance;
pub mod lease;
pub mod listed;
pub mod message;
pub mod method;
pub mod notify;
pub mod replacement;
pub mod risk;
pub mod rollout;
pub mod route;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
pub mod scheduler;
pub mod serving;
pub mod site;
pub mod slots;
pub mod spec;
pub mod state;
pub mod storage;
pub mod stuck;
pub mod toml_reader;
pub mod words;

pub use message::{AnyError, Message, causes, chain};
