//! Turns the answers of a daemon into text for people, with one file for each kind of answer.
//!
//! Text belongs here if several commands, or a command and the dashboard, show it. Nothing here sends a request.

pub(crate) mod checks;
pub(crate) mod plan_nodes;
pub(crate) mod rollout;
pub(crate) mod settings;
pub(crate) mod site;
