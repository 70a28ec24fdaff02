//! What `chaos hosts` plays. Each scene takes booted hosts, checks what it sees, and returns its figures.

pub mod ansible;
pub mod audit;
pub mod chaos;
pub mod distribution;
pub mod incidents;
pub mod moves;
pub mod once;
pub mod overlap;
mod parts;
pub mod proxy;
pub mod recovery;
pub mod rotation;
pub mod servicing;
pub mod setup;
pub mod smoke;
pub mod takeover;
pub mod upgrade;
pub mod walk;
