//! What the user asks setup to do.

use crate::hosts::ports::PortsFlag;
use crate::ssh::Host;
use ipnet::IpNet;
use relupd_core::spec::AppSpec;

#[derive(Default)]
pub(crate) struct Request<'a> {
    /// From the command line. The other hosts come from the context, and are used only if they are members.
    pub(crate) named: &'a [Host],
    pub(crate) context: &'a str,
    /// The ID of the context's cluster, in any case.
    pub(crate) cluster: Option<&'a str>,
    pub(crate) network: Option<IpNet>,
    pub(crate) spec: Option<&'a AppSpec>,
    pub(crate) ports: Option<PortsFlag>,
    /// Whether the named hosts are to serve every app, or to run no proxy. `None` leaves that to their apps.
    pub(crate) proxy: Option<bool>,
    /// The nodes that the new hosts replace.
    pub(crate) lost: &'a [String],
    /// The app whose units and firewall rules are to be removed.
    pub(crate) removed_app: Option<&'a str>,
}
