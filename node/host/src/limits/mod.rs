//! Keeps an app from taking the host's memory, or the ports of other apps.
//!
//! The daemon may not change units. It writes a [`request::Limits`], which holds only numbers, and a unit of root
//! applies that to the app's own units. systemd runs that unit before each start of the app, also without the daemon.

pub mod apply;
pub mod memory;
pub mod request;
