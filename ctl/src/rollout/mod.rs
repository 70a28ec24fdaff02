//! Plans, starts and watches rollouts.
//!
//! The workflow that `deploy`, `plan`, `rollback`, `restart` and the dashboard share belongs here. The daemon decides what
//! a rollout does; this layer sends the requests, asks for consent and reports progress.

pub(crate) mod deployed;
pub(crate) mod migrations;
pub(crate) mod plan;
pub(crate) mod recent;
pub(crate) mod skip;
pub(crate) mod start;
pub(crate) mod unreviewed;
pub(crate) mod watch;
