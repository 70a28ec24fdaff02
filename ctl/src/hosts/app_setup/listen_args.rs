//! The arguments for an app with `[listen]`, which parse on every platform.

use clap::Args;
use std::net::SocketAddr;

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct ListenArgs {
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
