//! Hot upgrades by derived relups. `relupd_release::derive` decides; this module asks the VM, and installs.

pub mod analyses;
mod checks;
mod install;
