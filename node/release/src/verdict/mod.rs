//! The result of comparing two releases: whether an upgrade is hot, and why not.
//!
//! The crate `relupd-analysis` makes these. They are here so that the crates which only pass them on are not rebuilt when
//! the analysis changes.

mod accepted;
mod holder;
mod outcome;
mod reason;
mod remedy;
mod words;

pub use accepted::Accepted;
pub use holder::{Holder, holder_name};
pub use outcome::{Call, Holders, UpgradeVerdict};
pub use reason::{Reason, RestartCause, StartupSubject, Untested};
pub use words::{count, first_few};
