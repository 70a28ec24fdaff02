//! What the leader tells webhooks, and when.

pub mod alerts;
pub mod debounce;
pub mod message;
pub mod progress;
pub mod schedule;
