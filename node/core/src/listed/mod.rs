//! Decides which of the names that an app lists are served, and when the leader orders their certificates.

pub mod checks;
mod claims;
mod limits;
pub mod orders;
mod reply;

pub use claims::SpecClaims;
pub use limits::{ABSENCE_INTERVAL, GRACE, MAX_NAMES};
pub use reply::{is_news, listing};
