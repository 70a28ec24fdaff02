//! This node's per-app work, apart from the rollout steps in [`crate::agent`].

pub(crate) mod address_change;
pub(crate) mod cleanup;
mod commands;
mod connections;
pub(crate) mod context;
pub(crate) mod crashes;
mod drivers;
mod harms;
pub(crate) mod incidents;
pub(crate) mod libraries;
mod limits;
pub(crate) mod metering;
mod one_off;
pub(crate) mod open;
mod own_port;
pub(crate) mod peer_lists;
pub(crate) mod plan_placement;
pub(crate) mod preflight;
pub(crate) mod problems;
pub(crate) mod queries;
mod reinstall;
mod replacement;
pub(crate) mod settings;
pub(crate) mod tasks;
pub(crate) mod tls_check;
pub(crate) mod variables;
mod vitals;
