//! Restarts an app without downtime: the new instance starts in the other slot, and the kernel or the proxy switches the traffic.

pub mod keeper;
pub mod proxy;
pub mod redirect;
pub mod steering;
pub(crate) mod steps;
pub mod traffic;
