//! Finds out whether clients can reach an app on this host without the proxy.

use super::settings::NodeSettings;
use relupd_core::driver::Check;
use relupd_core::ids::NodeId;
use relupd_core::spec::{AppSpec, ServiceKind};
use relupd_core::state::app::App;
use relupd_core::{Message, message};
use relupd_otp::audit::ports::is_closed;
use relupd_otp::audit::sockets::ListeningSocket;
use relupd_otp::preflight::own_port::{OwnPortFacts, check_own_port};

/// Whether the instance that runs here listens on a port that other hosts can reach.
pub(super) fn is_open(app: &App, me: NodeId) -> Result<bool, Message> {
    let Some(settled) = settled_spec(app, me) else { return Ok(false) };
    let sockets = ListeningSocket::all().map_err(|error| message!("cannot list the sockets: {error}"))?;
    let is_open = |port: u16| sockets.iter().any(|socket| socket.is_open_on(port)) && !is_closed(port);
    Ok(ports_of(&settled).into_iter().any(is_open))
}

/// A failed check, if this spec would put a private site or a list of domains on an open port.
pub(super) fn check(node: &NodeSettings, app: &App, next: &AppSpec) -> Option<Check> {
    // The spec has the rules that a deploy is about to bring, even while the proxy still serves the earlier ones.
    let guarded = app.spec.proxy.as_ref().or(next.proxy.as_ref())?.guards()?;
    let settled = settled_spec(app, node.cluster.me());
    let variables = |spec: &AppSpec| node.resolve(spec).ok().map(|resolved| resolved.environment);
    let mut ports = ports_of(next);
    let unclosed = Vec::from_iter(ports.iter().copied().filter(|port| !is_closed(*port)));
    ports.extend(settled.iter().flat_map(ports_of));
    // If the sockets cannot be listed, it is unknown where the app listens.
    let mut sockets = ListeningSocket::all().unwrap_or_default();
    sockets.retain(|socket| !socket.is_udp && ports.contains(&socket.address.port()));
    let has_local_proxy = node.node.proxy_listen.is_some_and(|address| address.ip().is_loopback());
    check_own_port(&OwnPortFacts {
        guarded,
        unclosed,
        listening: sockets.iter().map(|socket| socket.address.ip()).collect(),
        running: settled.as_ref().and_then(variables).unwrap_or_default(),
        next: variables(next).unwrap_or_default(),
        is_for_development: has_local_proxy && next.service == ServiceKind::Child,
    })
}

/// The spec that the app runs with on this node, if that is behind the proxy.
fn settled_spec(app: &App, me: NodeId) -> Option<AppSpec> {
    let settled = app.instances.get(&me)?.settled.as_ref()?;
    Some(app.spec_with(settled.settings)).filter(AppSpec::is_behind_proxy)
}

fn ports_of(spec: &AppSpec) -> Vec<u16> {
    let mut ports = Vec::from_iter(spec.listen.iter().flat_map(|listen| listen.ports));
    ports.dedup();
    ports
}
