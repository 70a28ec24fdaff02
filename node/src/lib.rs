//! The `relupd` daemon: the hosts of a cluster agree on a rolling upgrade and perform it node by node.
//! `docs/internals/architecture.md` describes the modules. The decision logic and its messages are in `relupd-core`.

pub mod agent;
pub mod api;
mod apps;
pub mod cli;
pub mod cluster;
pub mod config;
pub mod daemon;
mod gates;
pub mod health;
pub mod history;
mod http_client;
mod https;
pub mod launcher;
mod notify;
pub mod preflight;
pub mod proxy;
pub mod query;
pub mod reconciler;
pub mod releases;
mod scheduler;
mod sites;
pub mod store;
pub mod telemetry;
pub mod trail;
pub mod upgrade;
mod window;
