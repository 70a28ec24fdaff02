//! The part of HAProxy's configuration that connects it to the proxies of other hosts. `relupd_core::failover` decides
//! when it is used, and docs/internals/proxy.md gives the reasons for its details.

use super::frontend;
use super::site::{Peer, Site, Sites};
use super::syntax::{endpoint, listed};
use relupd_core::failover::{Tier, peer_ports};
use relupd_core::ids::{AppName, Digest, NodeId};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The backend that checks whether each peer accepts this proxy's certificate.
pub(super) const LINKS: &str = "links";

/// A connection that fails goes to the next server. Nothing has been sent on it, so no request is sent twice.
const REDISPATCH: &str = "option redispatch 1
option srvtcpka
srvtcpka-idle 5s
srvtcpka-intvl 1s";

/// A TLS handshake costs as much as 50 requests, so connections to peers are reused. If one breaks, the filter responds
/// with 502, so that the client does not repeat its request. Handshakes may queue on a busy host, and giving up on them
/// early would only add more.
const KEPT_CONNECTIONS: &str = "balance roundrobin
option http-keep-alive
no option http-pretend-keepalive
http-reuse always
filter lua.bad_gateway
timeout connect 10s
timeout queue 30s";

/// When a host begins to forward, each request would start a handshake. Beyond this many for a peer, they wait for a
/// free connection instead. relupd.lua raises the limit gradually, so that long requests do not block the others.
const FIRST_LIMIT: u32 = 64;

/// How this proxy and its peers reach and recognize each other.
pub(super) struct Peering<'s> {
    /// The daemon's.
    address: SocketAddr,
    /// This proxy's certificate and key.
    identity: &'s str,
    /// Of all apps.
    peers: BTreeMap<&'s NodeId, &'s Peer>,
    sites: &'s Sites,
}

impl<'s> Peering<'s> {
    /// `None` if no app has a peer. The proxy then opens no port for them.
    pub(super) fn of(sites: &'s Sites, address: SocketAddr, identity: &'s str) -> Option<Self> {
        let peers = BTreeMap::from_iter(sites.values().flat_map(|site| &site.peers));
        (!peers.is_empty()).then_some(Self { address, identity, peers, sites })
    }

    /// The files that the configuration refers to, by name.
    pub(super) fn files(&self) -> impl Iterator<Item = (String, String)> {
        [self.identity.to_owned(), self.authorities()].into_iter().map(|pem| (file_name(&pem), pem))
    }

    /// The frontends for peers, and the backend [`LINKS`]. Each comes with its header.
    pub(super) fn sections(&self) -> [(String, Vec<String>); 3] {
        let [requests, checks] =
            peer_ports(self.address).map(|port| endpoint((self.address.ip(), port).into()));
        let mut admission =
            listed("acl peer src --", self.peers.values().map(|peer| peer.address.ip().to_string()));
        admission.extend(["tcp-request connection reject unless peer", "no log"].map(str::to_owned));
        // With `transparent`, the proxy also starts while the cluster's network is down.
        let bind_requests = vec![format!("bind {requests} transparent {} alpn http/1.1", self.tls())];
        let answer_checks =
            vec![format!("bind {checks} transparent"), "http-request use-service lua.offers".to_owned()];
        let mut links = vec!["option httpchk GET /".to_owned()];
        for (node, peer) in &self.peers {
            links.push(format!(
                "server {node} {} check inter 10s fastinter 1s downinter 2s fall 2 rise 1",
                self.target(peer)
            ));
        }
        [
            (
                "frontend peers".to_owned(),
                [bind_requests, admission.clone(), frontend::rules_for_peers(self.sites)].concat(),
            ),
            ("frontend checks".to_owned(), [admission, answer_checks].concat()),
            (format!("backend {LINKS}"), links),
        ]
    }

    /// The lines of the two backends with the peers of a tier. Only the first one runs the checks.
    pub(super) fn tier(&self, app: &AppName, site: &Site, tier: Tier) -> [Vec<String>; 2] {
        let tier = tier.name();
        let mut tracking =
            Vec::from_iter(REDISPATCH.lines().chain(KEPT_CONNECTIONS.lines()).map(str::to_owned));
        let mut checking = tracking.clone();
        checking.extend([format!("option httpchk GET /{app}/{tier}"), "timeout check 3s".to_owned()]);
        for (node, peer) in &site.peers {
            let server = format!("server {node} {} maxconn {FIRST_LIMIT}", self.target(peer));
            let [_, port] = peer_ports(peer.address);
            checking.push(format!("{server} check port {port} inter 1s fastinter 250ms fall 2 rise 1"));
            tracking.push(format!("{server} track {app}.{tier}/{node}"));
        }
        [checking, tracking]
    }

    /// The lines that follow the local server in a slot's backend. They take over at once if the instance has crashed.
    pub(super) fn backups(&self, app: &AppName, site: &Site) -> Vec<String> {
        let mut lines = Vec::from_iter(REDISPATCH.lines().map(str::to_owned));
        lines.push("balance first".to_owned());
        // A request from a peer stays with the local server, or it could go round in circles.
        lines.push("force-persist if { fe_name peers }".to_owned());
        for tier in Tier::BEST_FIRST.map(Tier::name) {
            for (node, peer) in &site.peers {
                lines.push(format!("server {node}.{tier} {} track {app}.{tier}/{node}", self.target(peer)));
            }
        }
        lines
    }

    fn target(&self, peer: &Peer) -> String {
        let [port, _] = peer_ports(peer.address);
        let source = match self.address {
            SocketAddr::V4(own) => own.ip().to_string(),
            SocketAddr::V6(own) => format!("{}:", own.ip()),
        };
        // This ends the requests to a host that has died. A shorter time would also end uploads that an app reads late.
        format!("{} source {source} {} tcp-ut 20s", endpoint((peer.address.ip(), port).into()), self.tls())
    }

    fn tls(&self) -> String {
        let own = file_name(self.identity);
        format!(
            "ssl crt {own} ca-file {} verify required ssl-min-ver TLSv1.3",
            file_name(&self.authorities())
        )
    }

    fn authorities(&self) -> String {
        self.peers.values().map(|peer| peer.authority.as_str()).collect()
    }
}

/// The name changes with the content, so that the last good configuration keeps its own files.
fn file_name(pem: &str) -> String {
    format!("peers-{}.pem", Digest::of(pem.as_bytes()).short())
}
