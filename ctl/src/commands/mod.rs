//! The top-level commands, one module each.
//!
//! A command parses its arguments, calls the layers below, and prints. Subcommands may share the files of their folder, but
//! no command imports another: what two commands need belongs in a layer. `ctl/tests/cli/layers.rs` lists the layers.

pub(crate) mod app;
pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod context;
pub(crate) mod deploy;
pub(crate) mod domains;
pub(crate) mod events;
pub(crate) mod init;
pub(crate) mod local;
pub(crate) mod node;
pub(crate) mod notify;
pub(crate) mod operator;
pub(crate) mod plan;
pub(crate) mod release;
pub(crate) mod rollback;
pub(crate) mod rollout;
pub(crate) mod schedule;
pub(crate) mod setup;
pub(crate) mod status;
pub(crate) mod upgrade;
pub(crate) mod web;
