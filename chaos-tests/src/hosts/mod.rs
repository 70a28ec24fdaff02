//! Tests on real systemd hosts. `rig` boots the hosts and breaks them, and `scenes` uses it to test relupd.

pub mod rig;
pub mod scenes;
