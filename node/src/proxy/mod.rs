//! Drives the host's HAProxy. `relupd_core::route` decides where requests go, and `docs/internals/proxy.md` describes
//! the files and what happens after a crash.

mod access;
mod admission;
mod certificates;
mod config;
mod counters;
mod enrollment;
mod files;
mod forwarding;
mod frontend;
#[cfg(test)]
mod growth;
pub(crate) mod host;
mod identity;
mod installation;
pub(crate) mod keeper;
mod listed;
mod listening;
mod loader;
mod master;
mod names;
mod opened;
mod password;
mod paths;
mod peer_plan;
mod peers;
mod port_holder;
mod process;
mod relays;
mod removed_peers;
mod request_log;
pub(crate) mod route;
mod routes;
mod runtime;
mod shutdown;
mod site;
mod site_builder;
mod syntax;
mod tls;
mod watchdog;

pub use process::haproxy;
pub use shutdown::drain_proxy;
pub(crate) use tls::{CHALLENGE_PATH, SCHEME_PATH, SCHEME_PREFIX};
