//! Renders HAProxy's configuration. It changes only with the apps and their domains; routes are in maps.

use super::frontend::{self, SERVICES};
use super::names::{LISTED_CERTIFICATES, endless};
use super::peers::Peering;
use super::site::{Site, Sites};
use super::syntax::endpoint;
use super::tls;
use relupd_core::ids::{AppName, Digest};
use relupd_core::slots::Slot;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;

pub(super) const SCRIPT: &str = include_str!("relupd.lua");

/// Names another list in place of the certificates of listed domains. A check of the configuration leaves them out,
/// because thousands take seconds to load.
pub(super) const LISTED_VARIABLE: &str = "RELUPD_LISTED_CERTIFICATES";

const GLOBAL: &str = "    fd-hard-limit 131072
    # Holds 32 kB of headers, with HAProxy's own overhead and the headers that it adds.
    tune.bufsize 36864
    # An HTTP/2 client can upload this much in each round trip.
    tune.h2.initial-window-size 1048576
    # A new worker knows what its peers offer only after its first checks.
    max-spread-checks 1
    ssl-load-extra-files none";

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
    # If a reused connection closes, nobody knows whether the app got the request, and HAProxy has the client repeat it.
    option http-server-close
    # An app that is told to close may do so with an upload unread, and the reset would destroy its response.
    option http-pretend-keepalive
    # Covers a crash. Only a failed connection is retried, so no request is sent twice.
    timeout connect 5s
    retry-on conn-failure
    retries 30
";

/// This address means the destination that the frontend has set.
const LOCAL_SERVER: &str = "server app 0.0.0.0:0";

/// Each source address has its own ports, so streams take none from pages and health checks. IPv6 has no second loopback
/// address, so there they get at most half of the ports. Beyond that, Linux has to search for a free one.
const LOCAL_STREAM_SERVERS: &str = "server app 0.0.0.0:0 source 127.0.0.2
server app.ipv6 0.0.0.0:0 weight 0 maxconn 14000
use-server app.ipv6 if { var(txn.route) -m sub : }";

/// HAProxy 3.0 needs it only where connections are reused.
const FILTER_BEFORE_3: &str = ".if version_before(3.0)
filter lua.bad_gateway
.endif";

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
    /// The files that are written with it. Like the script's, their names change with the content.
    pub(super) files: BTreeMap<String, String>,
    /// The content of the one that lists the sites' certificates.
    pub(super) certificates: String,
}

/// The name changes with the content, so that the last good configuration keeps its own script.
pub(super) fn script_name() -> String {
    format!("relupd-{}.lua", Digest::of(SCRIPT.as_bytes()).short())
}

/// Without an app the proxy listens nowhere, which leaves the ports to an app that serves directly.
/// `installation` identifies HAProxy's program and libraries, so that an update of them causes a reload.
pub(super) fn render(
    binding: Binding,
    sites: &Sites,
    peering: Option<&Peering<'_>>,
    installation: &str,
) -> Config {
    let certificates = tls::certificate_list(sites);
    let list = format!("certificates-{}.list", Digest::of(certificates.as_bytes()).short());
    let mut lines = vec![
        format!("    # Installation {installation}"),
        // A shared script would make all threads take one lock for each request.
        format!("    lua-load-per-thread {}", script_name()),
        GLOBAL.to_owned(),
        DEFAULTS.to_owned(),
    ];
    // It is among the defaults, because the Lua filter logs through its backend.
    lines.extend(frontend::log_target(sites).map(|line| format!("    {line}")));
    let is_forwarded = |app: &AppName| peering.is_some_and(|peering| peering.plan.of_app.contains_key(app));
    let forwarded = Vec::from_iter(sites.keys().filter(|app| is_forwarded(app)));
    if !sites.is_empty() {
        let binds = binds(binding, &list, sites);
        lines.push(section("frontend web", &[binds, frontend::rules(sites, &forwarded)].concat()));
    }
    let mut files = BTreeMap::from([(list, certificates.clone())]);
    if let Some(peering) = peering.filter(|_| !forwarded.is_empty()) {
        lines.extend(peering.sections(sites).iter().map(|(header, lines)| section(header, lines)));
        files.extend(peering.files());
    }
    // An app that this host only relays has backends too. If it arrives here, its route changes before the configuration.
    for (app, site) in sites {
        let failover = peering.filter(|_| site.proxy.failover && is_forwarded(app));
        for (name, servers) in backends_of(app, site, &failover.map(Peering::backups).unwrap_or_default()) {
            lines.push(section(&format!("backend {name}"), &servers));
        }
    }
    let body = lines.join("\n");
    let id = Digest::of(body.as_bytes()).short();
    Config {
        text: format!(
            "# Written by relupd, which overwrites changes.\nglobal\n    description {id}\n{body}\n"
        ),
        id,
        files,
        certificates,
    }
}

fn section(header: &str, lines: &[String]) -> String {
    format!("{header}\n    {}", lines.join("\n    "))
}

/// The name and the lines of each of an app's backends. `backups` follows the server of each slot.
fn backends_of(app: &AppName, site: &Site, backups: &[String]) -> Vec<(String, Vec<String>)> {
    let mut all = Vec::new();
    for slot in Slot::BOTH {
        all.extend(backends(app, slot).into_iter().zip(local_backends(backups)));
    }
    if !site.proxy.services.is_empty() {
        // relupd does not restart a service, so its clients have nothing to wait for.
        all.extend(backends(app, SERVICES).into_iter().zip(local_backends(&["retries 0".to_owned()])));
    }
    all
}

/// The lines of the two [`backends`] for a program on this host. `more` follows its server.
fn local_backends(more: &[String]) -> [Vec<String>; 2] {
    [LOCAL_SERVER, LOCAL_STREAM_SERVERS].map(|servers| {
        let own = servers.lines().chain(FILTER_BEFORE_3.lines()).map(str::to_owned);
        own.chain(more.iter().cloned()).collect()
    })
}

/// The backends of a slot: for requests, and for streams.
pub(super) fn backends(app: &AppName, slot: impl Display) -> [String; 2] {
    let requests = format!("{app}.{slot}");
    let streams = endless(&requests);
    [requests, streams]
}

fn binds(binding: Binding, list: &str, sites: &Sites) -> Vec<String> {
    let mut tls = format!("ssl crt-list {list}");
    if sites.values().any(|site| site.has_listed_names) {
        tls += &format!(" crt-list \"${{{LISTED_VARIABLE}-{LISTED_CERTIFICATES}}}\"");
    }
    tls += " alpn h2,http/1.1";
    if tls::default_certificate(sites).is_none() {
        tls += " strict-sni";
    }
    match binding {
        Binding::Only(address) => vec![format!("bind {}", endpoint(address))],
        // Each line would have its own copy of every certificate.
        Binding::Public { has_ipv6: true } => {
            vec!["bind :80,:::80 v6only".to_owned(), format!("bind :443,:::443 v6only {tls}")]
        }
        Binding::Public { has_ipv6: false } => vec!["bind :80".to_owned(), format!("bind :443 {tls}")],
    }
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
    use crate::proxy::site::{HashedPassword, Served};
    use relupd_core::spec::Proxy;

    const PUBLIC: Binding = Binding::Public { has_ipv6: true };

    #[test]
    fn a_stored_value_cannot_add_a_line() {
        let value = || "a }\n    bind :22".to_owned();
        let proxy = Proxy {
            domains: [value(), format!("*.{}", value())].into(),
            trusted: [value()].into(),
            allow: [value()].into(),
            password_secret: Some(value()),
            redirects: [(value(), "a.org".to_owned()), ("b.org".to_owned(), value())].into(),
            services: [(value(), "127.0.0.1:3000".parse().unwrap())].into(),
            ..Proxy::default()
        };
        let guest =
            Proxy { domains: ["a.org".to_owned()].into(), paths: [value()].into(), ..Proxy::default() };
        let guest = Site { proxy: guest, hidden_paths: [value()].into(), ..Site::default() };
        let served = Served { domain: value(), others: vec![value()], is_valid: true, ..Served::default() };
        let certificates = [("a.pem".to_owned(), served)].into();
        let password = Some(HashedPassword { salt: value(), digest: value() });
        let site = Site { proxy, thumbprint: Some(value()), certificates, password, ..Site::default() };
        let config = render(
            PUBLIC,
            &[("shop".parse().unwrap(), site), ("blog".parse().unwrap(), guest)].into(),
            None,
            "",
        );
        assert!(!config.text.contains(":22"), "{}", config.text);
        assert_eq!(config.certificates, "");
    }

    #[test]
    fn without_an_app_no_port_is_taken() {
        assert!(!render(PUBLIC, &Sites::new(), None, "").text.contains("bind"));
    }
}
