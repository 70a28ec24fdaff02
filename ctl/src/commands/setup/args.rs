//! The options of `relupctl setup`.

use crate::hosts::setup::network;
use crate::identity::role::RoleArg;
use crate::ssh::Host;
use clap::Args;
use ipnet::IpNet;
use relupd_core::ids::AppName;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    /// Hosts to add, as you pass them to ssh; the cluster's own are always included
    #[arg(value_name = "[USER@]HOST")]
    pub(super) hosts: Vec<Host>,
    /// Network on which the nodes talk to each other, e.g. 10.0.0.0/24 [default: the private one that they share]
    #[arg(long, value_name = "CIDR", value_parser = network::parse)]
    pub(super) network: Option<IpNet>,
    /// Debian package to install [default: the one that was installed with relupctl]
    #[arg(long, value_name = "FILE")]
    pub(super) package: Option<PathBuf>,
    /// Let this ssh public key log in as relupd-tunnel, only to forward to the API
    #[arg(long, value_name = "FILE")]
    pub(super) ci_key: Option<PathBuf>,
    /// Let your identity sign packages for `relupctl cluster upgrade`, which the hosts install as root
    #[arg(long)]
    pub(super) trust_upgrade_key: bool,
    /// Build on this host from now on, instead of on this machine
    #[arg(long, value_name = "[USER@]HOST")]
    pub(super) builder: Option<Host>,
    /// Build on this machine, even if it seems unable to build for the hosts
    #[arg(long, conflicts_with = "builder")]
    pub(super) no_builder: bool,
    /// Close the app's own ports to other hosts, so that clients must use the proxy [default: for a new app or a private site]
    #[arg(long)]
    pub(super) close_ports: bool,
    /// Open the ports that setup has closed for the app, and leave them open from now on
    #[arg(long, conflicts_with = "close_ports")]
    pub(super) open_ports: bool,
    /// Have the named hosts serve every app's visitors, even if they run no app behind the proxy
    #[arg(long, requires = "hosts")]
    pub(super) proxy: bool,
    /// Stop the proxy of the named hosts, so that they serve no visitors and get no more keys of sites
    #[arg(long, requires = "hosts", conflicts_with = "proxy")]
    pub(super) no_proxy: bool,
    /// Role of your identity, if setup creates one [default: admin]
    #[arg(long, value_enum)]
    pub(super) role: Option<RoleArg>,
    /// First restore this file from `relupctl cluster backup` on the host, which replaces all earlier ones
    #[arg(long, value_name = "FILE", conflicts_with = "dry_run")]
    pub(super) restore: Option<PathBuf>,
    /// Private ssh or age key that decrypts the file of --restore
    #[arg(long, value_name = "KEY_FILE", requires = "restore")]
    pub(super) decrypt_with: Option<PathBuf>,
    /// With --restore, the backup's operators to keep, or all or none, instead of asking for each
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "restore")]
    pub(super) keep_operators: Vec<String>,
    /// Node or host that is permanently lost, and that a new host or --restore replaces; can be repeated
    #[arg(long, value_name = "NODE")]
    pub(super) lost: Vec<String>,
    /// Remove the units and firewall rules of an app from the hosts, after `relupctl app remove`
    #[arg(long, value_name = "APP", conflicts_with_all = ["restore", "close_ports", "open_ports"])]
    pub(super) remove_app: Option<AppName>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(super) yes: bool,
    /// Inspect the hosts and show the plan, but change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
}
