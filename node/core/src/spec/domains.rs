//! Reads and checks the names in `[proxy]`: the app's domains, the names that redirect, and those of other services.

use super::listen::Proxy;
use crate::toml_reader::Section;
use crate::{Message, ensure, message};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use url::Host;

/// Each entry is a part of the proxy's configuration, and may need a certificate.
const MAX_ENTRIES: usize = 200;

pub(super) fn check_count(section: &Section<'_, '_>, key: &str, entries: usize) {
    if entries > MAX_ENTRIES {
        section.reject(key, format_args!("has {entries} entries; use at most {MAX_ENTRIES}"));
    }
}

/// The name as clients send it: in lower case and in ASCII, without a final dot.
pub(super) fn name(text: &str) -> Result<String, Message> {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    match Host::parse(text.strip_suffix('.').unwrap_or(text)) {
        Ok(Host::Domain(name))
            if name.len() <= 253 && name.split('.').all(is_label) && !text.contains('%') =>
        {
            Ok(name)
        }
        Ok(Host::Ipv4(_) | Host::Ipv6(_)) => Err(message!(
            "{text:?} is an IP address; to serve the app at the addresses of its hosts, remove `domains`"
        )),
        _ if text.contains('*') => Err(message!("{text:?} is a wildcard, which only `domains` allows")),
        _ if text.contains('_') => {
            Err(message!("{text:?} has an underscore, which a domain name cannot have"))
        }
        _ => Err(message!(
            "{text:?} is not a domain name; write it without a scheme, port or path, e.g. \"shop.example.com\""
        )),
    }
}

/// A name such as `www` could be mistaken for one below the app's domain.
fn full_name(text: &str) -> Result<String, Message> {
    ensure!(
        text.contains('.') && text.parse::<IpAddr>().is_err(),
        "{text:?} is not a full domain name; write one in quotes, e.g. \"www.example.com\""
    );
    name(text)
}

/// Reads an entry of the list at `domains_from`. The error is the reason, which is shown next to the entry.
pub fn listed_name(entry: &str) -> Result<String, &'static str> {
    if entry.contains('*') {
        return Err("it is a wildcard, which only the spec's `domains` can have");
    }
    name(entry.trim()).ok().filter(|name| name.contains('.')).ok_or(
        "it is not a full domain name such as www.example.com; a name has no scheme, port, path, space or underscore",
    )
}

pub(super) fn name_or_wildcard(text: &str) -> Result<String, Message> {
    if !text.contains('*') {
        return name(text);
    }
    let parent = text.strip_prefix("*.").and_then(|parent| name(parent).ok());
    match parent {
        Some(parent) if parent.contains('.') => Ok(format!("*.{parent}")),
        _ => Err(message!(
            "{text:?} is not a wildcard; `*` must be the whole first label below a domain, e.g. \"*.example.com\""
        )),
    }
}

/// Any other address would let the proxy publish a part of the private network.
pub(super) fn service(text: &str) -> Result<SocketAddr, Message> {
    let address = text.parse::<SocketAddr>().ok();
    let Some(address) = address.filter(|address| address.ip().is_loopback() && address.port() != 0) else {
        return Err(message!("{text:?} is not a loopback address with a port; use e.g. \"127.0.0.1:3000\""));
    };
    ensure!(![80, 443].contains(&address.port()), "{text:?} is the proxy itself; use the service's own port");
    Ok(SocketAddr::new(address.ip(), address.port()))
}

/// Reads a table whose keys are names.
pub(super) fn table<T>(
    section: &mut Section<'_, '_>,
    key: &'static str,
    parse: fn(&str) -> Result<T, Message>,
) -> BTreeMap<String, T> {
    if section.has(key) && !section.has_table(key) {
        section.refuse(
            key,
            "expected a table whose keys are quoted names, as in { \"www.example.com\" = \"...\" }",
        );
        return BTreeMap::new();
    }
    let texts = section.string_map(key);
    check_count(section, key, texts.len());
    let mut entries = BTreeMap::new();
    for (written, value) in &texts {
        match (full_name(written), parse(value)) {
            (Ok(name), Ok(value)) => {
                if entries.insert(name, value).is_some() {
                    section.reject(key, format_args!("list {written:?} only once"));
                }
            }
            (Err(why), _) | (_, Err(why)) => section.reject(key, why),
        }
    }
    entries
}

/// Each name must have one meaning, and each redirect must end at the app.
pub(super) fn check(section: &Section<'_, '_>, proxy: &Proxy) {
    let mut seen = BTreeSet::from_iter(&proxy.domains);
    let redirects = proxy.redirects.keys().map(|name| ("redirects", name));
    let services = proxy.services.keys().map(|name| ("services", name));
    for (key, name) in redirects.chain(services) {
        if proxy.domains.is_empty() {
            return section.reject(key, "needs `domains`; list the app's own names there");
        }
        if !seen.insert(name) {
            section.reject(
                key,
                format_args!("list {name:?} only once in `domains`, `redirects` and `services`"),
            );
        }
    }
    for (name, target) in &proxy.redirects {
        if !proxy.serves(target) {
            section.reject(
                "redirects",
                format_args!(
                    "{name:?} redirects to {target:?}, which the app does not serve; use one of its `domains`"
                ),
            );
        }
    }
}
