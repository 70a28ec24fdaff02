//! Plans what `relupctl setup` does on each host, and carries that out.

pub(crate) mod access;
pub(crate) mod addresses;
pub(crate) mod app;
pub(crate) mod apply;
pub(crate) mod builder;
pub(crate) mod firewall;
pub(crate) mod images;
mod members;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod plan;
mod predecessors;
pub(crate) mod probe;
pub(crate) mod request;
pub(crate) mod restore;
pub(crate) mod step;
pub(crate) mod toolchain;
