//! The driver for Erlang/OTP releases, and all other OTP-specific code.

pub mod app_vm;
pub mod audit;
pub mod collector;
mod commit;
pub mod comparisons;
mod configuration;
mod console;
mod disk;
pub mod driver;
pub mod dumps;
mod gather;
pub mod helper;
mod host_checks;
mod install;
mod install_derived;
pub mod launcher;
pub mod layout;
pub mod link;
mod observe;
pub mod overlap;
pub mod peer_list;
mod place;
mod preflight;
mod process;
mod relup;
pub mod retire;
mod roll_back;
pub mod settings;
#[cfg(any(test, feature = "testing"))]
pub mod simulated;
pub mod start_files;
mod vm;
mod writable;
