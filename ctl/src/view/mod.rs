//! Turns the answers of a daemon into text for people, with one file for each kind of answer.
//!
//! Text belongs here if several commands, or a command and the dashboard, show it. Nothing here sends a request.

pub(crate) mod app;
pub(crate) mod certificate;
pub(crate) mod checks;
pub(crate) mod cluster;
pub(crate) mod migrations;
pub(crate) mod node;
pub(crate) mod plan;
pub(crate) mod plan_nodes;
pub(crate) mod release;
pub(crate) mod rollout;
pub(crate) mod settings;
pub(crate) mod site;
pub(crate) mod status;
pub(crate) mod trouble;
