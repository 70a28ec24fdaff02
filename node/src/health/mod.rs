//! Monitors the health of apps: `probe` runs single checks, relupd_core judges them, and a [`Monitor`]
//! repeats both and publishes the verdict.
//!
//! The first round of a VM's life runs at once, and the checks of a round run at the same time. Without a VM
//! nothing runs.

mod after_start;
pub(crate) mod monitor;
pub mod probe;
mod running;

pub use after_start::after_start;
pub use probe::Listener;
pub use relupd_core::health::{Health, Verdict};
pub use running::RunningHealth;

pub use monitor::{Judged, Monitor, Prompt};
