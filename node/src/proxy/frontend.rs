//! The rules that each request passes, in their order: find its app, redirect it, admit it, find its route, and forward it.

use super::names::{FORWARDED, LISTED_MAP, endless};
use super::paths;
use super::site::Sites;
use super::syntax::{self, is_for, is_word, names_acl};
use super::tls::{self, CHALLENGE_PATH};
use relupd_core::ids::AppName;
use relupd_core::spec::{MAX_HOLD, Proxy, is_wildcard};

/// Takes the place of the slot in the route of another service, so that its requests do not count for the app.
pub(super) const SERVICES: &str = "services";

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
log-format "%pid/%lc %b.%[var(txn.kind)] %[var(txn.app)] %ST %Ta/%Td %ts %ci %[var(txn.client)] %HM %[var(txn.host),bytes(0,253),url_enc] %HPO"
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

/// Marks a request from a peer that has met a hold. [`HEADERS`] removes a client's own, like the next two.
const WAS_HELD: &str = "x-forwarded-held";

/// Tells a peer which app a request is for.
const FOR_APP: &str = "x-forwarded-app";

/// Names each peer that a request was sent to, so that a retry chooses another.
pub(super) const TRIED: &str = "x-forwarded-tried";

const FIND_HOST: &str = "http-request set-var(txn.host) req.hdr(host),field(1,:),lower,rtrim(.)";

/// A drain does not wait for these.
const IS_STREAM: &str = "websocket || METH_GET event_stream || METH_GET long_poll";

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
acl event_stream req.hdr(accept) -i text/event-stream";

/// `forwarded` has the apps whose requests may go to a peer.
pub(super) fn rules(sites: &Sites, forwarded: &[&AppName]) -> Vec<String> {
    let mut lines = vec![
        KEEP_ALIVE.to_owned(),
        format!("acl health path_beg {HEALTH_PATH}"),
        format!("acl challenge path_beg {CHALLENGE_PATH}"),
        "http-request set-log-level silent if health".to_owned(),
        "http-request use-service lua.health if health".to_owned(),
        FIND_HOST.to_owned(),
        "http-request set-var(txn.client) src".to_owned(),
        "http-request set-var(txn.scheme) ssl_fc,iif(https,http)".to_owned(),
    ];
    lines.extend(find_app(sites));
    lines.extend(LOG_FORMAT.lines().map(str::to_owned));
    lines.extend(sites.iter().flat_map(|(app, site)| trust(app, &site.proxy)));
    // Challenges and redirects are answered during a hold and in maintenance, too.
    lines.extend(redirect(sites));
    // A redirect to HTTPS comes first, so that a browser does not send the password in the clear.
    lines.extend(paths::admit(sites));
    lines.extend(paths::hide(sites));
    lines.extend(find_route(sites));
    lines.extend(HEADERS.lines().map(str::to_owned));
    if !forwarded.is_empty() {
        lines.extend(shared_acl(forwarded));
        lines.push(format!("http-request add-header {FOR_APP} %[var(txn.app)] if shared"));
    }
    lines.extend(forward(&is_diverted()));
    lines
}

/// The peer has applied the other rules, including those of a private site.
pub(super) fn rules_for_peers(sites: &Sites, forwarded: &[&AppName]) -> Vec<String> {
    let mut lines = shared_acl(forwarded);
    lines.extend([
        KEEP_ALIVE.to_owned(),
        // An old worker still has the connections of a node that was removed; see `removed_peers`.
        "http-request reject if { src,map_str(routes.map) -m found }".to_owned(),
        format!("http-request set-var(txn.app) req.hdr({FOR_APP})"),
        // That is the check of the link.
        "http-request return status 204 unless { var(txn.app) -m found }".to_owned(),
        "http-request return status 503 unless shared".to_owned(),
        format!("http-request del-header {TRIED}"),
        FIND_HOST.to_owned(),
    ]);
    lines.extend(find_route(sites));
    // Peers need a second to notice that an instance has exited, and its successor may take minutes. So a request that
    // would be held here may take a second hop. The header keeps it from taking a third, and from going round in circles.
    lines.extend([
        "acl moves_on var(txn.route) -m beg hold/ drain/".to_owned(),
        "acl moves_on var(txn.route) -m end /any".to_owned(),
        format!("http-request set-var(txn.stays) bool(1) if !moves_on || {{ req.hdr({WAS_HELD}) -m found }}"),
        format!("http-request set-header {WAS_HELD} 1 if moves_on"),
    ]);
    lines.extend(forward(&is_diverted()));
    lines
}

/// For a request that this proxy could not connect, to its own instance or to a peer. It has passed the other rules.
pub(super) fn rules_for_retries() -> Vec<String> {
    let mut lines = vec![
        KEEP_ALIVE.to_owned(),
        format!("http-request set-var(txn.app) req.hdr({FOR_APP})"),
        "http-request set-var(txn.is_retry) bool(1)".to_owned(),
    ];
    lines.extend(LOOK_UP_ROUTE.lines().map(str::to_owned));
    lines.extend(forward("TRUE"));
    lines
}

fn shared_acl(forwarded: &[&AppName]) -> Vec<String> {
    syntax::listed("acl shared var(txn.app) -m str --", forwarded.iter().map(|app| app.as_str()))
}

/// A request for a healthy local instance runs no Lua action.
fn is_diverted() -> String {
    format!("{IS_HELD} || {{ var(txn.route) -m end /healthy /running /any }}")
}

fn forward(is_diverted: &str) -> Vec<String> {
    let mut lines = vec![
        format!("http-request lua.divert {} if {is_diverted}", MAX_HOLD.as_secs()),
        format!("acl long_poll path_end {LONG_POLL}"),
    ];
    lines.extend(FORWARDING.lines().map(str::to_owned));
    lines.extend([
        format!("http-request set-var(txn.backend) str({FORWARDED}) if {{ var(txn.peer) -m found }}"),
        "http-request set-var-fmt(txn.backend,ifnotset) %[var(txn.app)].%[var(txn.route),field(2,/)]"
            .to_owned(),
        format!("use_backend {} if {IS_STREAM}", endless("%[var(txn.backend)]")),
        "use_backend %[var(txn.backend)]".to_owned(),
    ]);
    lines
}

/// An exact name wins over a wildcard, both win over a listed name, and all win over an app without domains.
fn find_app(sites: &Sites) -> Vec<String> {
    let mut lines = Vec::new();
    for (kind, takes_wildcards) in [("name", false), ("wildcard", true)] {
        for (app, site) in sites.iter().filter(|(_, site)| site.proxy.paths.is_empty()) {
            let names = site.proxy.names().filter(|name| is_wildcard(name) == takes_wildcards);
            let acl = names_acl(&format!("{kind}.{app}"), "txn.host", names);
            if !acl.is_empty() {
                lines.extend(acl);
                lines.push(format!("http-request set-var(txn.app,ifnotset) str({app}) if {kind}.{app}"));
            }
        }
    }
    lines.extend(find_listed(sites));
    let guests = paths::find_guest(sites);
    let has_guests = !guests.is_empty();
    lines.extend(guests);
    if let Some((app, _)) = sites.iter().find(|(_, site)| site.proxy.domains.is_empty()) {
        lines.push(format!("http-request set-var(txn.app,ifnotset) str({app})"));
        return lines;
    }
    if has_guests {
        lines.push(format!("http-request set-var(txn.app,ifnotset) var(txn.guest) if {}", paths::HAS_GUEST));
    }
    lines.push(r#"http-request return status 404 content-type text/plain string "No app has this domain.\n" unless { var(txn.app) -m found }"#.to_owned());
    lines
}

/// The map changes without a reload, so it counts only for the apps whose rules are in this configuration.
fn find_listed(sites: &Sites) -> Vec<String> {
    let apps = sites.iter().filter(|(_, site)| site.has_listed_names).map(|(app, _)| app.as_str());
    let mut lines = syntax::listed("acl is_listed var(txn.listed),field(1,/) -m str --", apps);
    if !lines.is_empty() {
        lines.push(format!("http-request set-var(txn.listed) var(txn.host),map_str({LISTED_MAP})"));
        lines.push(
            "http-request set-var(txn.app,ifnotset) var(txn.listed),field(1,/) if is_listed".to_owned(),
        );
    }
    lines
}

/// HAProxy drops a datagram that it cannot send at once, so a slow or dead daemon delays no request.
pub(super) fn log_target(sites: &Sites) -> Option<String> {
    (!sites.is_empty()).then(|| format!("log unix@{LOG_SOCKET} len 2048 format raw local0"))
}

/// Takes the client's address from the right end of `X-Forwarded-For`, for as long as its sender is trusted. Whatever
/// the client wrote there itself is further left.
fn trust(app: &AppName, proxy: &Proxy) -> Vec<String> {
    let mut lines = syntax::listed(&format!("acl trusted.{app} var(txn.client) -m ip --"), &proxy.trusted);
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
    lines.push(format!("http-request set-var(txn.is_balancer) bool(1) if {} trusted.{app}", is_for(app)));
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

/// A service is on the app's hosts, so any other host forwards its requests like the app's.
fn find_route(sites: &Sites) -> Vec<String> {
    let mut lines = Vec::from_iter(LOOK_UP_ROUTE.lines().map(str::to_owned));
    for (app, site) in sites {
        for (name, address) in site.proxy.services.iter().filter(|(name, _)| is_word(name)) {
            let action = match site.is_relayed {
                true => format!("set-var(txn.kind) str({SERVICES})"),
                false => format!("set-var(txn.route) str(up/{SERVICES}/{}/{})", address.ip(), address.port()),
            };
            lines.push(format!("http-request {action} if {} {}", is_for(app), is_host(name)));
        }
    }
    lines
}

fn is_host(name: &str) -> String {
    format!("{{ var(txn.host) -m str -- {name} }}")
}
