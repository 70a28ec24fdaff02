//! Drives the host's HAProxy. `relupd_core::route` decides where requests go, and `docs/internals/proxy.md` describes
//! the files and what happens after a crash.

mod config;
mod files;
pub(crate) mod host;
pub(crate) mod keeper;
mod master;
mod process;
pub(crate) mod route;

pub use process::haproxy;
