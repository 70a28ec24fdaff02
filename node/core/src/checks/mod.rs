//! The preflight checks: what identifies each one, and which of them a verdict on an upgrade fails.

pub mod cookie;
mod id;
mod name;
pub mod verdict;

pub use id::{CheckId, CheckPolicy};
pub use name::CheckName;
