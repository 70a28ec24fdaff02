//! Restarts an app without downtime: the new instance starts in the other slot, and the kernel switches the traffic.

mod checks;
pub mod keeper;
pub mod redirect;
mod steering;
mod steps;
