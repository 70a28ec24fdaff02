//! The audit trail: one structured log line for each event that a person caused, and for each refusal, backup and read
//! of sensitive data. The latter never enter raft, because a caller without any rights can cause them at will.

mod access;
mod events;
mod line;
mod records;

pub use access::AccessLog;
pub(crate) use events::LoggedEvents;
pub(crate) use line::{TARGET, local_actor};
pub(crate) use records::{Access, Action};
