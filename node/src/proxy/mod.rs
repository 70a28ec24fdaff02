//! Drives the host's HAProxy. `relupd_core::route` decides where requests go, and `docs/internals/proxy.md` describes
//! the files and what happens after a crash.

mod certificates;
mod config;
mod files;
pub(crate) mod host;
pub(crate) mod keeper;
mod master;
mod opened;
mod process;
pub(crate) mod route;
mod site;
mod tls;

pub use process::haproxy;
pub(crate) use tls::CHALLENGE_PATH;
