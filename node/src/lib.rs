//! The daemon `relupd`: the hosts of a cluster agree on a rolling upgrade and carry it out node by node.
//! `docs/internals/architecture.md` describes the modules. The decisions themselves, and their wording, are in the
//! crate `relupd-core`.

pub mod agent;
pub mod api;
pub mod audit;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod consensus;
pub mod daemon;
pub mod driver;
mod durable;
mod fail_point;
pub mod health;
pub mod history;
pub mod identity;
pub mod inquiry;
pub mod membership;
pub mod peers;
pub mod preflight;
pub mod program;
pub mod reconciler;
pub mod redact;
pub mod redirect;
pub mod releases;
pub mod service;
pub mod store;
pub mod telemetry;
pub mod transport;
pub mod upgrade;
mod variables;
