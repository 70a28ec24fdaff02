//! Parts of the daemon tested from outside, without a VM: its API, the connections between daemons, and the
//! restart driver.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod api;
mod architecture;
mod detached_tasks;
mod needrestart;
mod peers;
mod restart_driver;
