//! Recorded upgrades: the compiled files of two releases, and what an inspection found in a VM that ran the first one.
//! That is all that a verdict depends on, so `make test` checks every verdict of the long suites without a VM.

mod record;
mod recorded;

pub use record::{LOG_LEVEL, Source, inspections_in, is_recording};
pub use recorded::{RecordedSuite, RecordedUpgrade};
