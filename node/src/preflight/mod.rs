//! Asks nodes for their preflight checks while a plan is made. No running app is affected.
//!
//! A node that does not answer in time is reported as silent, never as healthy or failed. The result is only
//! shown to the operator. A rollout runs the checks again when it prepares, and only those decide.

pub(crate) mod ask;
mod plan;
mod quic;
mod wire;

pub use ask::{
    Budget, NoAnswer, PATIENCE, PreflightAnswer, PreflightPeers, PreflightQuestion, Responder, ask_all,
};

pub(crate) use plan::{ask_plan, emulator_restarts, expected_method, with_policy};
pub use quic::{PreflightServer, QuicPeers};
