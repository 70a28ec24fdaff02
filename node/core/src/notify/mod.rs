//! What the leader tells webhooks, and when.

pub mod alerts;
pub mod message;
pub mod schedule;
