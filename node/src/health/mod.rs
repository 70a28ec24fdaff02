//! Monitors the health of apps: `probe` runs individual checks, `relupd_core` evaluates their results, and a
//! [`Monitor`] repeats both and publishes the outcome.
//!
//! The first round runs as soon as a VM is up, and the checks of a round run concurrently. Without a VM, none run.

mod after_start;
pub(crate) mod monitor;
pub mod probe;
mod running;

pub use after_start::after_start;
pub use monitor::Monitor;
pub use probe::Listener;
pub use relupd_core::health::{Health, Verdict};
pub use running::RunningHealth;
