//! The arguments, which parse on every platform.

use clap::Args;
use std::net::SocketAddr;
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(super) struct ListenArgs {
    /// Allow the spec's `listen.address`, if its port is below 1024 or redirected; adds to earlier addresses
    #[arg(long, value_name = "ADDRESS:PORT", conflicts_with_all = ["all", "unit", "program"])]
    pub(crate) listen: Option<SocketAddr>,
    /// With by = "redirect": the spec's `listen.ports`, the only ports that relupd may redirect the address to
    #[arg(long, value_name = "PORT,PORT", requires = "listen", value_parser = two_ports)]
    pub(crate) redirect_to: Option<[u16; 2]>,
}

pub(super) fn two_ports(text: &str) -> Result<[u16; 2], &'static str> {
    let port = |text: &str| text.trim().parse().ok().filter(|port| *port >= 1024);
    let ports = text.split_once(',').and_then(|(a, b)| Some([port(a)?, port(b)?]));
    ports.filter(|[a, b]| a != b).ok_or("expected two different ports above 1023, e.g. 4001,4002")
}
