//! The arguments, which parse on every platform.

use crate::hosts::app_setup::listen_args::ListenArgs;
use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    /// Name of the app, as in its spec
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    pub(super) app: Option<String>,
    /// Redo the setup of every app on this host for this version of relupd
    #[arg(long, conflicts_with_all = ["user", "root", "unit", "program"])]
    pub(super) all: bool,
    /// User to run the app as; created if missing [default: the app's name, or the unit's user with --unit]
    #[arg(long)]
    pub(super) user: Option<String>,
    /// Release root; owned by relupd and read-only for the app [default: /opt/APP]
    #[arg(long, value_name = "DIR")]
    pub(super) root: Option<PathBuf>,
    /// Use this existing unit instead of relupd-app@APP.service; it keeps its settings but runs `relupd launch`
    #[arg(long, value_name = "UNIT")]
    pub(super) unit: Option<String>,
    /// Program to run if the spec has driver = "restart"; must match `restart.command`
    #[arg(long, value_name = "PATH")]
    pub(super) program: Option<PathBuf>,
    /// Install HAProxy if it is missing, and start the proxy for a spec with `[proxy]`
    #[arg(long, conflicts_with = "all")]
    pub(super) proxy: bool,
    /// Close the spec's `proxy.ports` to other hosts, in place of any earlier ones; needs nftables
    #[arg(long, value_name = "PORT,PORT", requires = "proxy", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1024..))]
    pub(super) close_ports: Vec<u16>,
    #[command(flatten)]
    pub(super) listen: ListenArgs,
    /// Arguments to pass to the program
    #[arg(last = true, requires = "program")]
    pub(super) arguments: Vec<String>,
}
