//! Upgrades relupd itself on the hosts of a cluster.

pub(crate) mod keys;
pub(crate) mod package;
pub(crate) mod planner;
pub(crate) mod steps;
