//! An app's settings on this host: what it is started with, and which settings belong to which version.

pub mod app;
pub(crate) mod env_file;
pub mod files;
pub mod host_variables;
pub mod pointers;
pub mod start;
