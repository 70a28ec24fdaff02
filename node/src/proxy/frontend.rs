//! The rules that each request passes, in their order: find its app, redirect it, admit it, find its route, and forward it.

use super::access;
use super::site::{Site, Sites};
use super::syntax::{is_for, is_word, listed, names_acl};
use super::tls::{self, CHALLENGE_PATH};
use relupd_core::ids::AppName;
use relupd_core::spec::{MAX_HOLD, Proxy, is_wildcard};

/// Takes the place of the slot in the route of another service, so that its requests do not count for the app.
pub(super) const SERVICES: &str = "services";

/// Ends the name of a backend for streams: websockets, event streams and long polls.
pub(super) const ENDLESS: &str = ".endless";

/// Ends the path of a long poll, to which Phoenix falls back if it cannot open a websocket.
pub(super) const LONG_POLL: &str = "/longpoll";

/// A frontend that closes its connections to servers would keep every backend from reusing one.
const KEEP_ALIVE: &str = "option http-keep-alive";

/// A link to the socket at which the daemon receives the request log.
pub(super) const LOG_SOCKET: &str = "log.sock";

/// A load balancer checks this path, followed by the name of an app.
const HEALTH_PATH: &str = "/.relupd/health/";

/// The most trusted proxies that a request may pass before it reaches a host.
const TRUSTED_HOPS: usize = 4;

/// `request_log` reads these fields, and relupd.lua writes them too.
const LOG_FORMAT: &str = r#"option dontlognull
log-format "%pid/%lc %b %[var(txn.app)] %ST %Ta/%Td %ts %ci %[var(txn.client)] %HM %[var(txn.host),bytes(0,253),url_enc] %HPO"
error-log-format "%pid/%lc - - %ST - - %ci - - - - %[fc_err_str]"
http-request set-var(txn.began) date(0,ms)
http-request set-var(txn.path) path,bytes(0,1000)"#;

const HEADERS: &str = "\
http-request del-header forwarded
http-request del-header x-real-ip
http-request del-header x-forwarded- -m beg
http-request add-header x-forwarded-for %[var(txn.client)]
http-request add-header x-forwarded-proto %[var(txn.scheme)]";

const LOOK_UP_ROUTE: &str = "\
http-request set-var(txn.route) var(txn.app),map_str(routes.map)
http-request set-var(txn.route) var(txn.app),map_str(boot.map) unless { var(txn.route) -m found }";

const IS_HELD: &str = "{ var(txn.route) -m beg hold/ drain/ }";

/// Marks a request from a peer that has met a hold. [`HEADERS`] removes a client's own.
const WAS_HELD: &str = "x-forwarded-held";

const FORWARDING: &str = "\
http-request use-service lua.unavailable unless { var(txn.route) -m beg up/ }
# Any tunnel other than a websocket could carry further requests past these rules.
acl websocket req.hdr(upgrade) -i websocket
http-request return status 405 if METH_CONNECT
http-request del-header upgrade unless websocket
http-request set-header upgrade websocket if websocket
http-request del-header http2-settings
http-request set-dst var(txn.route),field(3,/)
http-request set-dst-port var(txn.route),field(4,/)
http-after-response set-var(txn.has_response) bool(1)
# A drain does not wait for streams.
acl event_stream req.hdr(accept) -i text/event-stream
use_backend %[var(txn.app)].%[var(txn.route),field(2,/)].endless if websocket || METH_GET event_stream || METH_GET long_poll
use_backend %[var(txn.app)].%[var(txn.route),field(2,/)]";

pub(super) fn rules(sites: &Sites) -> Vec<String> {
    let mut lines = vec![
        KEEP_ALIVE.to_owned(),
        format!("acl health path_beg {HEALTH_PATH}"),
        format!("acl challenge path_beg {CHALLENGE_PATH}"),
        "http-request set-log-level silent if health".to_owned(),
        "http-request use-service lua.health if health".to_owned(),
        "http-request set-var(txn.host) req.hdr(host),field(1,:),lower,rtrim(.)".to_owned(),
        "http-request set-var(txn.client) src".to_owned(),
        "http-request set-var(txn.scheme) ssl_fc,iif(https,http)".to_owned(),
    ];
    lines.extend(find_app(sites));
    lines.extend(LOG_FORMAT.lines().map(str::to_owned));
    lines.extend(sites.iter().flat_map(|(app, site)| trust(app, &site.proxy)));
    // Challenges and redirects are answered during a hold and in maintenance, too.
    lines.extend(redirect(sites));
    // A redirect to HTTPS comes first, so that a browser does not send the password in the clear.
    lines.extend(sites.iter().flat_map(|(app, site)| access::rules(app, site)));
    lines.extend(find_route(sites));
    lines.extend(HEADERS.lines().map(str::to_owned));
    lines.extend(name_peers(sites));
    lines.extend(forward());
    lines
}

/// The peer has applied the other rules, including those of a private site.
pub(super) fn rules_for_peers(sites: &Sites) -> Vec<String> {
    let apps = sites.iter().filter(|(_, site)| !site.peers.is_empty()).map(|(app, _)| app.as_str());
    let mut lines = listed("acl shared var(txn.app) -m str --", apps);
    lines.push(KEEP_ALIVE.to_owned());
    // An old worker still has the connections of a node that was removed; see `removed_peers`.
    lines.push("http-request reject if { src,map_str(routes.map) -m found }".to_owned());
    lines.push("http-request set-var(txn.app) req.hdr(x-forwarded-app)".to_owned());
    // That is the check of the link.
    lines.push("http-request return status 204 unless { var(txn.app) -m found }".to_owned());
    lines.push("http-request return status 503 unless shared".to_owned());
    lines.extend(LOOK_UP_ROUTE.lines().map(str::to_owned));
    // Peers need a second to notice that an instance has exited, and its successor may take minutes. So a request that
    // would be held here may take a second hop. The header keeps it from taking a third, and from going round in circles.
    let may_move_on = format!("{IS_HELD} !{{ req.hdr({WAS_HELD}) -m found }}");
    for (app, site) in sites.iter().filter(|(_, site)| !site.peers.is_empty()) {
        lines.push(format!("{} {may_move_on}", set_peers(app, site)));
    }
    lines.push(format!("http-request set-header {WAS_HELD} 1 if {IS_HELD}"));
    lines.extend(forward());
    lines
}

/// Without `txn.peers`, relupd.lua sends a request to no peer.
fn set_peers(app: &AppName, site: &Site) -> String {
    let peers = Vec::from_iter(site.peers.keys().map(ToString::to_string)).join("/");
    format!("http-request set-var(txn.peers) str({peers}) if {}", is_for(app))
}

fn name_peers(sites: &Sites) -> Vec<String> {
    let mut lines = Vec::new();
    for (app, site) in sites.iter().filter(|(_, site)| !site.peers.is_empty()) {
        lines.push(set_peers(app, site));
        lines.push(format!("http-request add-header x-forwarded-app {app} if {}", is_for(app)));
    }
    lines
}

/// A request for a healthy instance runs no Lua action.
fn forward() -> impl Iterator<Item = String> {
    let is_diverted = format!("{IS_HELD} || {{ var(txn.route) -m end /healthy /running }}");
    let divert = format!("http-request lua.divert {} if {is_diverted}", MAX_HOLD.as_secs());
    let long_poll = format!("acl long_poll path_end {LONG_POLL}");
    [divert, long_poll].into_iter().chain(FORWARDING.lines().map(str::to_owned))
}

/// An exact name wins over a wildcard, and both win over an app without domains.
fn find_app(sites: &Sites) -> Vec<String> {
    let mut lines = Vec::new();
    for (kind, takes_wildcards) in [("name", false), ("wildcard", true)] {
        for (app, site) in sites {
            let names = site.proxy.names().filter(|name| is_wildcard(name) == takes_wildcards);
            let acl = names_acl(&format!("{kind}.{app}"), "txn.host", names);
            if !acl.is_empty() {
                lines.extend(acl);
                lines.push(format!("http-request set-var(txn.app,ifnotset) str({app}) if {kind}.{app}"));
            }
        }
    }
    lines.push(match sites.iter().find(|(_, site)| site.proxy.domains.is_empty()) {
        Some((app, _)) => format!("http-request set-var(txn.app,ifnotset) str({app})"),
        None => r#"http-request return status 404 content-type text/plain string "No app has this domain.\n" unless { var(txn.app) -m found }"#.to_owned(),
    });
    lines
}

/// HAProxy drops a datagram that it cannot send at once, so a slow or dead daemon delays no request.
pub(super) fn log_target(sites: &Sites) -> Option<String> {
    (!sites.is_empty()).then(|| format!("log unix@{LOG_SOCKET} len 2048 format raw local0"))
}

/// Takes the client's address from the right end of `X-Forwarded-For`, for as long as its sender is trusted. Whatever
/// the client wrote there itself is further left.
fn trust(app: &AppName, proxy: &Proxy) -> Vec<String> {
    let mut lines = listed(&format!("acl trusted.{app} var(txn.client) -m ip --"), &proxy.trusted);
    if lines.is_empty() {
        return lines;
    }
    let mut condition = format!("{} trusted.{app}", is_for(app));
    let scheme = "req.hdr(x-forwarded-proto,-1)";
    lines.push(format!(
        "http-request set-var(txn.scheme) {scheme},lower if {condition} {{ {scheme} -i http https }}"
    ));
    for hop in 1..=TRUSTED_HOPS {
        let address = format!("req.hdr_ip(x-forwarded-for,-{hop})");
        condition = format!("{condition} {{ {address} -m found }}");
        lines.push(format!("http-request set-var(txn.client) {address} if {condition}"));
    }
    lines
}

/// `txn.domain` is the name that the client should use, so that one redirect changes both the name and the scheme.
fn redirect(sites: &Sites) -> Vec<String> {
    let mut lines = vec!["http-request set-var(txn.domain) var(txn.host)".to_owned()];
    let redirects = Vec::from_iter(sites.values().flat_map(|site| &site.proxy.redirects));
    for (name, target) in &redirects {
        if is_word(name) && is_word(target) {
            lines.push(format!("http-request set-var(txn.domain) str({target}) if {}", is_host(name)));
        }
    }
    lines.extend(sites.iter().flat_map(|(app, site)| tls::rules(app, site)));
    if !redirects.is_empty() {
        lines.push("acl same_domain var(txn.host),strcmp(txn.domain) eq 0".to_owned());
        lines.push(
            "http-request redirect prefix %[var(txn.scheme)]://%[var(txn.domain)] code 308 \
             if { var(txn.domain) -m found } !same_domain !challenge"
                .to_owned(),
        );
    }
    lines
}

fn find_route(sites: &Sites) -> Vec<String> {
    let mut lines = Vec::from_iter(LOOK_UP_ROUTE.lines().map(str::to_owned));
    for (name, address) in sites.values().flat_map(|site| &site.proxy.services) {
        if is_word(name) {
            let route = format!("up/{SERVICES}/{}/{}", address.ip(), address.port());
            lines.push(format!("http-request set-var(txn.route) str({route}) if {}", is_host(name)));
        }
    }
    lines
}

fn is_host(name: &str) -> String {
    format!("{{ var(txn.host) -m str -- {name} }}")
}
