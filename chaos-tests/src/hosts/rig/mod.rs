//! Real systemd hosts on one machine: containers that boot Debian, on a cluster network and a public one.
//! Everything lives in namespaces that end with the program, however it ends. Needs root.

pub mod checks;
pub mod clients;
pub(crate) mod clock_faults;
pub mod conditions;
mod container_hosts;
mod delay_relay;
pub(crate) mod developer;
pub(crate) mod disk_faults;
pub mod faults;
pub mod host;
pub mod image;
pub mod install;
pub(crate) mod ipv6;
mod latency;
pub mod network;
pub(crate) mod network_faults;
pub mod packages;
pub mod sandbox;
mod sharing;
pub(crate) mod ssh_access;
pub mod ufw;

pub use container_hosts::ContainerHosts;
pub use network::{APP_PORT, PUBLIC_PORT};
