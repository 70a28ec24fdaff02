//! Collects preflight checks from the nodes while a plan is created. Running apps are not affected.
//!
//! A node that does not respond in time is reported as not checked, never as passed or failed. The results are only
//! informational: a rollout runs the checks again when it prepares, and only those results are binding.

pub(crate) mod ask;
pub(crate) mod overlap;
mod plan;
mod quic;
mod runs;
mod wire;

pub use ask::{
    Budget, NoAnswer, PreflightAnswer, PreflightPeers, PreflightQuestion, Responder, TIME_LIMIT, ask_all,
};

pub(crate) use plan::{ask_plan, emulator_restarts, expected_situation, is_hot_confirmed, with_policy};
pub use quic::{PreflightServer, QuicPeers};
