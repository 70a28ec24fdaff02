//! Prepares the host that relupctl runs on for an app, as root. Unlike the rest of this layer, it does not use ssh.

pub(crate) mod listen_args;

#[cfg(target_os = "linux")]
pub(crate) mod apply;
#[cfg(target_os = "linux")]
pub(crate) mod host;
#[cfg(target_os = "linux")]
mod listen;
#[cfg(target_os = "linux")]
pub(crate) mod plan;
#[cfg(target_os = "linux")]
mod proxy;
