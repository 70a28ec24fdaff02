//! Turns the answers of a daemon into text for people, with one file for each kind of answer.
//!
//! A command keeps only its short confirmations. Nothing here sends a request.

pub(crate) mod app;
pub(crate) mod audit;
pub(crate) mod authority;
pub(crate) mod certificate;
pub(crate) mod checks;
pub(crate) mod cluster;
pub(crate) mod crashes;
pub(crate) mod deploy;
pub(crate) mod domain;
pub(crate) mod event;
pub(crate) mod migrations;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod peers;
pub(crate) mod plan;
pub(crate) mod plan_nodes;
pub(crate) mod release;
pub(crate) mod release_details;
pub(crate) mod release_diff;
pub(crate) mod relup;
pub(crate) mod risks;
pub(crate) mod rollout;
pub(crate) mod schedule;
pub(crate) mod secret;
pub(crate) mod settings;
pub(crate) mod site;
pub(crate) mod status;
pub(crate) mod trouble;
pub(crate) mod webhook;
