//! Renders HAProxy's configuration. It changes only with the apps and their domains; routes are in maps.

use super::site::Site;
use super::tls;
use relupd_core::ids::{AppName, Digest};
use relupd_core::route::{Action, HOLD_LEASE, MAX_HOLD, Route};
use relupd_core::slots::Slot;
use relupd_core::spec::Proxy;
use std::collections::BTreeMap;
use std::net::SocketAddr;

pub(super) const SCRIPT: &str = include_str!("relupd.lua");

/// A load balancer checks this path, followed by the name of an app.
const HEALTH_PATH: &str = "/.relupd/health/";

/// Replaces the route of a removed app in running workers. Without an entry, they would use its boot route.
pub(super) const REMOVED: &str = "down/a/127.0.0.1/0/0/0";

/// The most trusted proxies that a request may pass before it reaches a host.
const TRUSTED_HOPS: usize = 4;

/// A hold is renewed this often, in seconds.
const RENEWAL: u64 = 5;

const DEFAULTS: &str = "
defaults
    mode http
    timeout http-request 30s
    timeout http-keep-alive 2m
    timeout client 10m
    timeout server 10m
    timeout tunnel 24h
    timeout client-fin 30s
    # After a reload, an idle client gets one more response instead of a reset.
    option idle-close-on-response
    # A client that gives up during a hold may send its request again, so the held one must not reach the app.
    option abortonclose
    # Idle connections to an app must close long before the app closes them, or a request is lost.
    http-reuse always
    default-server pool-purge-delay 500ms
    # Covers a crash. Only a failed connection is retried, so no request is sent twice.
    timeout connect 5s
    retry-on conn-failure
    retries 30
";

const FORWARDING: &str = "
    http-request del-header forwarded
    http-request del-header x-real-ip
    http-request del-header x-forwarded- -m beg
    http-request add-header x-forwarded-for %[var(txn.client)]
    http-request add-header x-forwarded-proto %[var(txn.scheme)]
    # After a body of 64 kB, Cowboy before 2.13 may stop reading the connection, and the next request would hang.
    acl small_body req.hdr_val(content-length) lt 65535
    acl sends_body method POST PUT PATCH
    http-request set-header connection close if sends_body !small_body
    http-request set-dst var(txn.route),field(3,/)
    http-request set-dst-port var(txn.route),field(4,/)
    # A drain does not wait for connections that never end.
    acl websocket req.hdr(upgrade) -i websocket
    acl event_stream req.hdr(accept) -i text/event-stream
    use_backend %[var(txn.app)].%[var(txn.route),field(2,/)].endless if websocket || METH_GET event_stream
    use_backend %[var(txn.app)].%[var(txn.route),field(2,/)]
";

/// Where the proxy accepts clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// Ports 80 and 443 of every address.
    Public { has_ipv6: bool },
    /// `proxy.listen` in relupd.toml.
    Only(SocketAddr),
}

pub(super) struct Config {
    pub(super) text: String,
    /// A worker reports it as its description.
    pub(super) id: String,
    /// The name of the file with `certificates`. Like the script's, it changes with the content.
    pub(super) list: String,
    pub(super) certificates: String,
}

/// The name changes with the content, so that the last good configuration keeps its own script.
pub(super) fn script_name() -> String {
    format!("relupd-{}.lua", Digest::of(SCRIPT.as_bytes()).short())
}

/// Without an app the proxy listens nowhere, which leaves the ports to an app that serves directly.
pub(super) fn render(binding: Binding, apps: &BTreeMap<AppName, Site>) -> Config {
    let certificates = tls::certificate_list(apps);
    let list = format!("certificates-{}.list", Digest::of(certificates.as_bytes()).short());
    let mut lines = vec![format!("    lua-load {}", script_name()), "    fd-hard-limit 131072".to_owned()];
    lines.push(DEFAULTS.to_owned());
    if !apps.is_empty() {
        lines.push("frontend web".to_owned());
        lines.extend(
            binds(binding, &list).into_iter().chain(frontend(apps)).map(|line| format!("    {line}")),
        );
        lines.push(FORWARDING.to_owned());
    }
    for (app, slot) in apps.keys().flat_map(|app| Slot::BOTH.map(|slot| (app, slot))) {
        // This address means the destination that the frontend has set.
        lines.extend(backends(app, slot).map(|name| format!("backend {name}\n    server app 0.0.0.0:0")));
    }
    let body = lines.join("\n");
    let id = Digest::of(body.as_bytes()).short();
    Config {
        text: format!(
            "# Written by relupd, which overwrites changes.\nglobal\n    description {id}\n{body}\n"
        ),
        id,
        list,
        certificates,
    }
}

/// The backends of a slot: for requests, and for connections that never end.
pub(super) fn backends(app: &AppName, slot: Slot) -> [String; 2] {
    [format!("{app}.{slot}"), format!("{app}.{slot}.endless")]
}

fn frontend(apps: &BTreeMap<AppName, Site>) -> Vec<String> {
    let mut lines = vec![format!("http-request use-service lua.health if {{ path_beg {HEALTH_PATH} }}")];
    lines.push("http-request set-var(txn.host) req.hdr(host),field(1,:),lower,rtrim(.)".to_owned());
    for (app, Site { proxy, .. }) in apps {
        let domains = proxy.domains.iter().filter(|domain| is_word(domain));
        lines.extend(domains.map(|domain| format!("acl for.{app} var(txn.host) -m str -- {domain}")));
        if proxy.domains.iter().any(|domain| is_word(domain)) {
            lines.push(format!("http-request set-var(txn.app) str({app}) if for.{app}"));
        }
    }
    lines.push(match apps.iter().find(|(_, site)| site.proxy.domains.is_empty()) {
        Some((app, _)) => format!("http-request set-var(txn.app,ifnotset) str({app})"),
        None => r#"http-request return status 404 content-type text/plain string "No app has this domain.\n" unless { var(txn.app) -m found }"#.to_owned(),
    });
    lines.push("http-request set-var(txn.client) src".to_owned());
    lines.push("http-request set-var(txn.scheme) ssl_fc,iif(https,http)".to_owned());
    // Challenges and redirects are answered during a hold and in maintenance, too.
    lines.extend(
        apps.iter().flat_map(|(app, site)| [trust(app, &site.proxy), tls::rules(app, site)].concat()),
    );
    let limit = MAX_HOLD.as_secs();
    lines.extend([
        "http-request set-var(txn.route) var(txn.app),map_str(routes.map)".to_owned(),
        "http-request set-var(txn.route) var(txn.app),map_str(boot.map) unless { var(txn.route) -m found }"
            .to_owned(),
        format!("http-request lua.hold {limit} if {{ var(txn.route) -m beg hold/ drain/ }}"),
        "http-request use-service lua.unavailable unless { var(txn.route) -m beg up/ }".to_owned(),
    ]);
    lines
}

fn binds(binding: Binding, list: &str) -> Vec<String> {
    let tls = format!("ssl crt-list {list} strict-sni alpn h2,http/1.1");
    match binding {
        Binding::Only(SocketAddr::V4(address)) => vec![format!("bind {address}")],
        Binding::Only(SocketAddr::V6(address)) => vec![format!("bind {}:{}", address.ip(), address.port())],
        Binding::Public { has_ipv6 } => {
            let ipv6 =
                has_ipv6.then(|| ["bind :::80 v6only".to_owned(), format!("bind :::443 v6only {tls}")]);
            ["bind :80".to_owned(), format!("bind :443 {tls}")]
                .into_iter()
                .chain(ipv6.into_iter().flatten())
                .collect()
        }
    }
}

/// Takes the client's address from the right end of `X-Forwarded-For`, for as long as its sender is trusted. Whatever
/// the client wrote there itself is further left.
fn trust(app: &AppName, proxy: &Proxy) -> Vec<String> {
    let networks = proxy.trusted.iter().filter(|network| is_word(network));
    let mut lines = Vec::from_iter(
        networks.map(|network| format!("acl trusted.{app} var(txn.client) -m ip -- {network}")),
    );
    if lines.is_empty() {
        return lines;
    }
    let mut condition = format!("{{ var(txn.app) -m str -- {app} }} trusted.{app}");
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

/// Specs are validated when they are parsed. This keeps a value that took another path from adding configuration.
fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b".-:/".contains(&b))
}

/// A route as the value of a map entry. `now` is in seconds since 1970.
pub(super) fn route_entry(route: &Route, is_maintenance: bool, now: u64) -> String {
    let lease = (now + HOLD_LEASE.as_secs()) / RENEWAL * RENEWAL;
    let (state, until) = match route.action {
        _ if is_maintenance => ("maintenance", 0),
        Action::Forward => ("up", 0),
        Action::Hold => ("hold", lease),
        Action::HoldExceptUploads => ("drain", lease),
        Action::Refuse => ("down", 0),
    };
    let ip = route.address.ip();
    format!("{state}/{}/{ip}/{}/{until}/{}", route.slot, route.address.port(), u8::from(route.is_ready))
}

pub(super) fn write_map(entries: &BTreeMap<AppName, String>) -> String {
    entries.iter().map(|(app, entry)| format!("{app} {entry}\n")).collect()
}

pub(super) fn read_map(text: &str) -> BTreeMap<AppName, String> {
    let entries = text.lines().filter_map(|line| line.split_once(' '));
    entries.filter_map(|(app, entry)| Some((app.parse().ok()?, entry.to_owned()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::site::Served;

    fn apps(domain: &str, trusted: &str) -> BTreeMap<AppName, Site> {
        let proxy =
            Proxy { domains: [domain.to_owned()].into(), trusted: [trusted.to_owned()].into(), https: None };
        let served = Served { domain: domain.to_owned(), is_valid: true, key: 1, pem: None };
        let (thumbprint, certificates) = (Some(domain.to_owned()), [("a.pem".to_owned(), served)].into());
        [("shop".parse().unwrap(), Site { proxy, thumbprint, certificates, ..Site::default() })].into()
    }

    #[test]
    fn a_stored_value_cannot_add_a_line() {
        let config =
            render(Binding::Public { has_ipv6: true }, &apps("a\n    bind :22", "::1 }\n    bind :23"));
        assert!(!config.text.contains(":22") && !config.text.contains(":23"), "{}", config.text);
        assert_eq!(config.certificates, "");
    }

    #[test]
    fn without_an_app_no_port_is_taken() {
        assert!(!render(Binding::Public { has_ipv6: true }, &BTreeMap::new()).text.contains("bind"));
    }

    #[test]
    fn a_hold_outlasts_its_next_renewal() {
        let address = "[::1]:4002".parse().unwrap();
        let route = Route { action: Action::Hold, slot: Slot::B, address, is_ready: true };
        assert_eq!(route_entry(&route, false, 1004), "hold/b/::1/4002/1015/1");
        assert_eq!(route_entry(&route, false, 1005), "hold/b/::1/4002/1020/1");
        assert_eq!(route_entry(&route, true, 1005), "maintenance/b/::1/4002/0/1");
    }
}
