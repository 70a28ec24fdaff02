//! The commands of the steps in the table.

pub(crate) mod benchmarks;
pub(crate) mod builds;
mod cargo;
mod chaos;
pub(crate) mod hosts;
pub(crate) mod lints;
pub(crate) mod nextest;
pub(crate) mod suites;
