//! The driver for Erlang/OTP releases, and all other OTP-specific code.

pub mod audit;
pub mod configuration;
pub mod data;
pub mod driver;
mod error;
pub mod helper;
mod install;
mod instance;
pub mod launcher;
pub mod link;
mod observe;
pub mod preflight;
pub mod queries;
pub mod relup;
mod reuse;
pub mod root;
pub mod settings;
#[cfg(any(test, feature = "testing"))]
pub mod simulated;
mod store;
mod vm;
