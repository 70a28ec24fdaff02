//! The part of HAProxy's configuration that connects it to the proxies of other hosts. All apps share it, so it grows with
//! the number of peers alone. docs/internals/proxy.md gives the reasons for its details.

use super::frontend::{self, TRIED};
use super::names::{FORWARDED, endless};
use super::peer_plan::{Peer, PeerPlan};
use super::site::Sites;
use super::syntax::{endpoint, listed};
use relupd_core::failover::{Tier, peer_ports};
use relupd_core::ids::{AppName, Digest, NodeId};
use std::net::SocketAddr;

/// The backend that checks whether each peer accepts this proxy's certificate.
pub(super) const LINKS: &str = "links";

/// The frontend that chooses again after a connection has failed, and the server that leads to it.
const RETRY: &str = "retry";

/// A connection that fails goes to the next server. Nothing has been sent on it, so no request is sent twice.
const REDISPATCH: &str = "option redispatch 1";

/// A TLS handshake costs as much as 50 requests, so connections to peers are reused. If one breaks, the filter responds
/// with 502, so that the client does not repeat its request. Handshakes may queue on a busy host, and giving up on them
/// early would only add more.
const KEPT_CONNECTIONS: &str = "option srvtcpka
srvtcpka-idle 5s
srvtcpka-intvl 1s
option http-keep-alive
no option http-pretend-keepalive
http-reuse always
filter lua.bad_gateway
timeout connect 10s
timeout queue 30s
use-server %[var(txn.peer)] if TRUE";

/// When a host begins to forward, each request would start a handshake. Beyond this many for a peer, they wait for a
/// free connection instead. relupd.lua raises the limit gradually, so that long requests do not block the others.
const FIRST_LIMIT: u32 = 64;

/// A section's header, and its lines.
type Section = (String, Vec<String>);

/// How this proxy and its peers reach and recognize each other.
pub(super) struct Peering<'s> {
    pub(super) plan: &'s PeerPlan,
    /// The daemon's.
    pub(super) address: SocketAddr,
    /// This proxy's certificate and key.
    pub(super) identity: &'s str,
    /// Where the proxy listens for its own retries.
    pub(super) retry_socket: &'s str,
}

/// The backend that checks what this peer offers.
pub(super) fn offers_backend(node: NodeId) -> String {
    format!("offers.{node}")
}

/// The variable in which that check keeps the peer's last response, such as `/shop=healthy/blog=holding/`.
pub(super) fn offers_variable(node: NodeId) -> String {
    format!("proc.offers.{node}")
}

impl Peering<'_> {
    /// The files that the configuration refers to, by name.
    pub(super) fn files(&self) -> impl Iterator<Item = (String, String)> {
        [self.identity.to_owned(), self.authorities()].into_iter().map(|pem| (file_name(&pem), pem))
    }

    pub(super) fn sections(&self, sites: &Sites) -> Vec<Section> {
        let tls = self.tls();
        let mut sections = Vec::from(self.frontends(sites, &tls));
        sections.push((format!("backend {LINKS}"), self.links(&tls)));
        sections.extend(
            self.plan
                .targets()
                .map(|(node, peer)| (format!("backend {}", offers_backend(node)), self.offers(node, peer))),
        );
        for name in [FORWARDED.to_owned(), endless(FORWARDED)] {
            sections.push((format!("backend {name}"), self.forwarded(&tls)));
        }
        sections
    }

    /// The lines that follow the local server in a slot's backend. A peer takes over at once if the instance has crashed.
    pub(super) fn backups(&self) -> Vec<String> {
        vec![
            REDISPATCH.to_owned(),
            "balance first".to_owned(),
            // These requests stay with the local server, or they could go round in circles.
            format!("force-persist if {{ fe_name peers {RETRY} }}"),
            self.retry_server(),
        ]
    }

    fn frontends(&self, sites: &Sites, tls: &str) -> [Section; 3] {
        let [requests, checks] =
            peer_ports(self.address).map(|port| endpoint((self.address.ip(), port).into()));
        let addresses = self.plan.admitted.values().map(|peer| peer.address.ip().to_string());
        let mut admission = listed("acl peer src --", addresses);
        admission.extend(["tcp-request connection reject unless peer", "no log"].map(str::to_owned));
        let is_shared = |app: &&AppName| self.plan.of_app.contains_key(*app);
        let shared = Vec::from_iter(sites.keys().filter(is_shared));
        let offered =
            Vec::from_iter(shared.iter().filter(|app| !sites[**app].is_relayed).map(|app| app.as_str()));

        // With `transparent`, the proxy also starts while the cluster's network is down.
        let bind_requests = vec![format!("bind {requests} transparent {tls} alpn http/1.1")];
        let answer_checks = vec![
            format!("bind {checks} transparent"),
            format!("http-request set-var(txn.apps) str(/{})", offered.join("/")),
            "http-request use-service lua.offers".to_owned(),
        ];
        let bind_retries = vec![format!("bind unix@{} mode 600", self.retry_socket), "no log".to_owned()];
        [
            (
                "frontend peers".to_owned(),
                [bind_requests, admission.clone(), frontend::rules_for_peers(sites, &shared)].concat(),
            ),
            ("frontend checks".to_owned(), [admission, answer_checks].concat()),
            (format!("frontend {RETRY}"), [bind_retries, frontend::rules_for_retries()].concat()),
        ]
    }

    /// Also lists the peers that only send requests, so that the daemon can tell which ones a worker admits.
    fn links(&self, tls: &str) -> Vec<String> {
        let mut lines = vec!["option httpchk GET /".to_owned()];
        for (node, peer) in &self.plan.admitted {
            let check = if self.plan.is_target(*node) {
                format!("{tls} check inter 10s fastinter 1s downinter 2s fall 2 rise 1")
            } else {
                "disabled".to_owned()
            };
            lines.push(format!("server {node} {} {check}", self.target(peer, 0)));
        }
        lines
    }

    fn offers(&self, node: NodeId, peer: &Peer) -> Vec<String> {
        let mut lines = vec!["option httpchk".to_owned(), "timeout check 3s".to_owned()];
        let variable = offers_variable(node);
        if self.plan.is_checked_by_app {
            lines.extend(self.plan.apps_at(node).flat_map(checks_of_app));
            lines.push(format!("http-check set-var-fmt({variable}) %[var(check.offers)]/"));
        } else {
            lines.extend(
                ["http-check send meth GET uri /", "http-check expect status 200"].map(str::to_owned),
            );
            lines.push(format!("http-check set-var({variable}) res.fhdr(offers)"));
        }
        let target = self.target(peer, 1);
        lines.push(format!("server {node} {target} check inter 1s fastinter 250ms fall 2 rise 1"));
        lines
    }

    /// relupd.lua chooses the peer. The others have no weight, because they may not run the app.
    fn forwarded(&self, tls: &str) -> Vec<String> {
        let mut lines = Vec::from_iter(KEPT_CONNECTIONS.lines().chain([REDISPATCH]).map(str::to_owned));
        lines.push(format!("http-request add-header {TRIED} %[var(txn.peer)]"));
        for (node, peer) in self.plan.targets() {
            // `tcp-ut` ends the requests to a host that has died. A shorter time would also end uploads that an app reads
            // late.
            lines.push(format!(
                "server {node} {} {tls} tcp-ut 20s weight 0 maxconn {FIRST_LIMIT} track {}/{node}",
                self.target(peer, 0),
                offers_backend(node)
            ));
        }
        lines.push(self.retry_server());
        lines
    }

    /// An idle connection would keep an old worker alive.
    fn retry_server(&self) -> String {
        format!("server {RETRY} unix@{} pool-max-conn 0", self.retry_socket)
    }

    /// The address of one of the peer's two ports, and the one to connect from.
    fn target(&self, peer: &Peer, port: usize) -> String {
        let source = match self.address {
            SocketAddr::V4(own) => own.ip().to_string(),
            SocketAddr::V6(own) => format!("{}:", own.ip()),
        };
        format!("{} source {source}", endpoint((peer.address.ip(), peer_ports(peer.address)[port]).into()))
    }

    fn tls(&self) -> String {
        let own = file_name(self.identity);
        format!(
            "ssl crt {own} ca-file {} verify required ssl-min-ver TLSv1.3",
            file_name(&self.authorities())
        )
    }

    fn authorities(&self) -> String {
        self.plan.admitted.values().map(|peer| peer.authority.as_str()).collect()
    }
}

/// Asks for each tier of one app, and appends the results to `check.offers`.
fn checks_of_app(app: &AppName) -> impl Iterator<Item = String> {
    Tier::BEST_FIRST.map(Tier::name).into_iter().flat_map(move |tier| {
        [
            "http-check connect".to_owned(),
            format!("http-check send meth GET uri /{app}/{tier}"),
            "http-check expect status 200,503".to_owned(),
            format!(
                "http-check set-var-fmt(check.offers) %[var(check.offers)]/{app}=%[status,sub(200),bool,iif(none,{tier})]"
            ),
        ]
    })
}

/// The name changes with the content, so that the last good configuration keeps its own files.
fn file_name(pem: &str) -> String {
    format!("peers-{}.pem", Digest::of(pem.as_bytes()).short())
}
