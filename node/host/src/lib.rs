//! Runs apps on this host: the driver, settings, service managers, and the launcher that runs as the app's user.

pub mod driver;
pub mod files;
pub mod launcher;
pub mod limits;
pub mod packages;
pub mod permit;
pub mod redact;
pub mod restart;
pub mod service;
pub mod settings;
pub mod tasks;
pub mod traffic;
pub mod variables;
