//! Works on the machines of a cluster, mostly as root over ssh.
//!
//! This layer inspects hosts, installs the daemon, manages ssh access and takes backups. It also drains, reboots
//! and removes nodes, and upgrades relupd. The programs in `scripts` run on the hosts.

pub(crate) mod app_setup;
pub(crate) mod backup;
pub(crate) mod backup_decrypt;
pub(crate) mod backup_encrypt;
pub(crate) mod backup_file;
pub(crate) mod daemon;
pub(crate) mod drain;
pub(crate) mod facts;
pub(crate) mod failure;
pub(crate) mod kept_operators;
mod login_key;
pub(crate) mod lost;
pub(crate) mod package;
pub(crate) mod ports;
pub(crate) mod proxy;
pub(crate) mod reboot;
pub(crate) mod remove;
pub(crate) mod serving;
pub(crate) mod setup;
pub(crate) mod shell;
pub(crate) mod site_access;
pub(crate) mod survey;
pub(crate) mod team;
pub(crate) mod tunnel;
pub(crate) mod tunnel_keys;
pub(crate) mod upgrade;
