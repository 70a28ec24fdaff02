//! `[proxy]`, which puts an app behind the reverse proxy of each host.
//!
//! The section has two parts. The app's ports are a setting, stored as a [`Listen`], so that slots and rollbacks treat
//! them like those of `[listen]`. The rest is policy, and takes effect as soon as it is applied.

use super::app::{HealthPolicy, Probe};
use super::domains::{self, check_count};
use super::https::https;
use super::listen::{Listen, ListenBy, Proxy, names_port};
use super::template::only_secret;
use super::url_paths;
use crate::ids::{AppName, Digest};
use crate::toml_reader::Section;
use crate::{Message, message};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

/// Default ports are taken from here. They are below the range that Linux uses for outgoing connections.
const FIRST_DEFAULT_PORT: u16 = 20_000;
const DEFAULT_PAIRS: u16 = 6_000;

/// Reads `[proxy]`. The app's address follows from its environment and its health checks, unless `ports` is set.
pub(super) fn proxy(
    root: &mut Section<'_, '_>,
    app: Option<&AppName>,
    environment: &BTreeMap<String, String>,
    health: &HealthPolicy,
) -> Option<(Proxy, Listen)> {
    let is_present = root.has("proxy");
    let mut section = root.section("proxy");
    if !is_present {
        return None;
    }
    let domains = section.strings("domains").unwrap_or_default();
    let trusted = section.strings("trusted").unwrap_or_default();
    let paths = section.strings("paths").unwrap_or_default();
    let proxy = Proxy {
        domains: entries(&section, "domains", &domains, domains::name_or_wildcard),
        trusted: entries(&section, "trusted", &trusted, trusted_network),
        https: https(&mut section),
        redirects: domains::table(&mut section, "redirects", domains::name),
        services: domains::table(&mut section, "services", domains::service),
        default_certificate: section.boolean("default_certificate").unwrap_or_default(),
        request_log: section.boolean("request_log").unwrap_or_default(),
        failover: section.boolean("failover").unwrap_or_default(),
        allow: allow(&mut section),
        password_secret: password_secret(&mut section),
        domains_from: url_paths::domains_from(&mut section),
        paths: entries(&section, "paths", &paths, url_paths::path),
    };
    url_paths::check(&section, &proxy);
    domains::check(&section, &proxy);
    if proxy.https.is_some() && domains.is_empty() {
        section.reject(
            "https",
            "a certificate needs a domain; add `domains = [\"shop.example.com\"]` to [proxy]",
        );
    }
    let checked = health.checks.iter().find_map(|check| checked_address(&check.probe));
    let is_set = section.has("ports");
    let ports = match section.integers("ports", 1..=u16::MAX).or_else(|| is_set.then(Vec::new)).as_deref() {
        Some(&[port]) => Ok([port, port]),
        Some(&[a, b]) if a != b => Ok([a, b]),
        Some(_) => Err("expected the app's port, or two different ports for {{app.port}}, e.g. [4001, 4002]"),
        None if environment.values().any(|value| names_port(value)) => Ok(app.map_or([1, 2], default_ports)),
        None => {
            let fixed =
                checked.map(|(_, port)| port).into_iter().chain(environment.get("PORT").map(String::as_str));
            match fixed.into_iter().find_map(|port| port.parse().ok()) {
                Some(port) => Ok([port, port]),
                None if environment.contains_key("PORT") => Err(
                    "the app's port is unknown; remove PORT from `[environment]`, or set the port that the app listens \
                     on, as in `ports = [4000]`",
                ),
                None => Ok(app.map_or([1, 2], default_ports)),
            }
        }
    };
    let ports = ports.and_then(|ports| match ports.iter().any(|port| [80, 443].contains(port)) {
        true => Err("the proxy listens on ports 80 and 443; make the app listen on another port"),
        false => Ok(ports),
    });
    let ports = ports.map_err(|problem| section.reject("ports", problem)).unwrap_or([1, 1]);
    section.finish();
    let address = format!("{}:{}", app_host(checked.map(|(host, _)| host)), ports[0]);
    Some((proxy, Listen { address, by: ListenBy::Proxy, ports }))
}

fn entries(
    section: &Section<'_, '_>,
    key: &'static str,
    texts: &[String],
    parse: fn(&str) -> Result<String, Message>,
) -> BTreeSet<String> {
    check_count(section, key, texts.len());
    texts.iter().filter_map(|text| parse(text).map_err(|why| section.reject(key, why)).ok()).collect()
}

/// An empty list could mean everybody or nobody, so it is refused.
fn allow(section: &mut Section<'_, '_>) -> BTreeSet<String> {
    let Some(texts) = section.strings("allow") else { return BTreeSet::new() };
    if texts.is_empty() {
        section.reject(
            "allow",
            "the list is empty; add a network such as \"203.0.113.0/24\", or remove the key",
        );
    }
    entries(section, "allow", &texts, allowed_network)
}

/// The error does not quote the value, which may be the password itself.
fn password_secret(section: &mut Section<'_, '_>) -> Option<String> {
    let text = section.string("password")?;
    let name = only_secret(&text);
    if name.is_none() {
        section.reject(
            "password",
            "expected only a secret, because every viewer can read a spec; write \"{{secret.SITE_PASSWORD}}\", and \
             run `relupctl secrets set APP SITE_PASSWORD`",
        );
    }
    name.map(str::to_owned)
}

fn trusted_network(text: &str) -> Result<String, Message> {
    let network = network(text)?;
    if network.prefix_len() == 0 {
        return Err(message!(
            "{text:?} would let every client forge its address; list only your load balancers"
        ));
    }
    Ok(network.to_string())
}

fn allowed_network(text: &str) -> Result<String, Message> {
    let network = network(text)?;
    if network.prefix_len() == 0 {
        return Err(message!("{text:?} would admit every visitor; list only your own networks"));
    }
    Ok(network.to_string())
}

fn network(text: &str) -> Result<IpNet, Message> {
    let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network.map(|network| network.trunc()).map_err(|_| {
        message!("{text:?} is not an IP address or network; use e.g. \"10.0.0.9\" or \"10.0.0.0/24\"")
    })
}

/// The host and the port of a check that reaches the app without TLS, as the proxy does.
fn checked_address(probe: &Probe) -> Option<(&str, &str)> {
    match probe {
        Probe::Http { url, .. } => {
            url.strip_prefix("http://")?.split(['/', '?', '#']).next()?.rsplit_once(':')
        }
        Probe::Tcp { address } => address.rsplit_once(':'),
        Probe::Exec { .. } => None,
    }
}

/// An app that is checked at an address of its own may listen only there.
fn app_host(checked: Option<&str>) -> String {
    let is_own = |host: &&str| {
        let literal = host.trim_matches(['[', ']']).parse::<IpAddr>();
        literal.is_ok_and(|ip| ip.is_loopback()) || host.replace(' ', "") == "{{node.address}}"
    };
    checked.filter(is_own).map_or_else(|| Ipv4Addr::LOCALHOST.to_string(), str::to_owned)
}

/// Depends only on the name, because other ports would mean other settings, and so a restart.
fn default_ports(app: &AppName) -> [u16; 2] {
    let digest = Digest::of(app.as_str().as_bytes());
    let [high, low, ..] = *digest.as_bytes();
    let first = FIRST_DEFAULT_PORT + u16::from_be_bytes([high, low]) % DEFAULT_PAIRS * 2;
    [first, first + 1]
}

#[cfg(test)]
mod tests {
    use crate::spec::{AppSpec, SpecErrors, parse, to_toml};

    const BY_VARIABLE: &str = "[environment]\nPORT = \"{{app.port}}\"\n";

    fn spec(proxy: &str, rest: &str) -> Result<AppSpec, SpecErrors> {
        parse(&format!("name = \"shop\"\n[proxy]\n{proxy}\n{rest}"))
    }

    #[test]
    fn https_needs_a_domain_and_consent_to_the_terms() {
        let with = |https: &str| spec(&format!("domains = ['shop.org']\nhttps = {https}"), BY_VARIABLE);
        let accepted = with("{ accept_terms = true }").unwrap();
        assert_eq!(parse(&to_toml(&accepted)).unwrap(), accepted);
        assert_eq!(accepted.proxy.unwrap().https.unwrap().directory, crate::spec::https::LETS_ENCRYPT);
        for (refused, expected) in [
            (with("true"), "accept_terms = true"),
            (with("{}"), "accept_terms = true"),
            (with("{ accept_terms = false }"), "accept_terms = true"),
            (with("{ accept_terms = true, directory = 'http://ca.example' }"), "an https URL"),
            (spec("https.accept_terms = true", BY_VARIABLE), "needs a domain"),
        ] {
            let refusal = refused.unwrap_err().to_string();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }

    fn checking(url: &str) -> String {
        format!("[[health.check]]\nhttp = \"{url}\"\n")
    }

    #[test]
    fn the_address_follows_from_the_environment_or_the_first_check() {
        let listen = |proxy, rest: &str| {
            let spec = spec(proxy, rest).unwrap();
            assert_eq!(parse(&to_toml(&spec)).unwrap(), spec);
            let listen = spec.listen.unwrap();
            (listen.address, listen.ports)
        };
        assert_eq!(
            listen("", &checking("http://localhost:4000/up")),
            ("127.0.0.1:4000".into(), [4000, 4000])
        );
        assert_eq!(listen("", &checking("http://[::1]:4000")).0, "[::1]:4000");
        assert_eq!(listen("", &checking("http://{{node.address}}:81/a:b")).0, "{{node.address}}:81");
        assert_eq!(listen("ports = [4000]", &checking("http://127.0.0.1:9000/")).1, [4000, 4000]);
        assert_eq!(listen("ports = [4001, 4002]", BY_VARIABLE).1, [4001, 4002]);
        let [a, b] = listen("", BY_VARIABLE).1;
        assert!((20_000..32_000).contains(&a) && b == a + 1);
    }

    #[test]
    fn domains_and_networks_are_stored_in_one_spelling() {
        let written =
            "domains = [\"Shop.Example.com.\", \"bücher.example\"]\ntrusted = [\"10.0.0.9/24\", \"::1\"]";
        let proxy = spec(written, BY_VARIABLE).unwrap().proxy.unwrap();
        assert_eq!(Vec::from_iter(proxy.domains), ["shop.example.com", "xn--bcher-kva.example"]);
        assert_eq!(Vec::from_iter(proxy.trusted), ["10.0.0.0/24", "::1/128"]);
    }

    #[test]
    fn every_kind_of_name_is_written_back() {
        let lines = "domains = ['a.org', '*.A.org']\nredirects = { 'WWW.a.org' = 'a.org' }\n\
                     services = { 'g.a.org' = '[::1]:3000' }\ndefault_certificate = true\nrequest_log = true";
        let spec = spec(lines, BY_VARIABLE).unwrap();
        assert_eq!(parse(&to_toml(&spec)).unwrap(), spec);
        let proxy = spec.proxy.unwrap();
        assert_eq!(Vec::from_iter(proxy.names()), ["*.a.org", "a.org", "www.a.org", "g.a.org"]);
        let served = ["a.org", "x.a.org", "x.y.a.org", "www.a.org", "g.a.org"].map(|name| proxy.serves(name));
        assert_eq!(served, [true, true, false, false, false]);
    }

    #[test]
    fn a_private_site_is_written_back_and_needs_a_secret_that_the_app_does_not_get() {
        let spec = spec("allow = ['203.0.113.9/24']\npassword = '{{ secret.DOOR }}'", BY_VARIABLE).unwrap();
        assert_eq!(parse(&to_toml(&spec)).unwrap(), spec);
        assert_eq!(Vec::from_iter(spec.required_secrets()), ["DOOR"]);
        assert_eq!(spec.users_of_secret("DOOR"), ["proxy.password"]);
        assert!(spec.used_secrets().is_empty());
        assert_eq!(Vec::from_iter(spec.proxy.unwrap().allow), ["203.0.113.0/24"]);
    }

    #[test]
    fn a_password_can_only_be_one_secret() {
        for text in [
            "hunter2",
            "",
            "hunter2{{secret.A}}",
            "{{secret.A}}{{secret.B}}",
            "{{{{secret.A}}}}",
            "{{node.name}}",
        ] {
            let error = spec(&format!("password = '{text}'"), BY_VARIABLE).unwrap_err().to_string();
            assert!(
                error.contains("expected only a secret") && !error.contains("hunter2"),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn no_value_can_add_configuration() {
        for text in [
            "",
            "a b",
            "a\\nbind :22",
            "a#b",
            "a}",
            "$HOME",
            "a'b",
            "-f",
            "a..b",
            "a:80",
            "a%2eb",
            "http://a",
        ] {
            for key in ["domains", "trusted", "allow"] {
                assert!(spec(&format!("{key} = [\"{text}\"]"), BY_VARIABLE).is_err(), "{key}: {text}");
            }
            for line in [
                format!("redirects = {{ \"{text}\" = 'x.a.org' }}"),
                format!("redirects = {{ 'b.org' = \"{text}.a.org\" }}"),
                format!("services = {{ \"{text}\" = '127.0.0.1:3000' }}"),
                format!("services = {{ 'b.org' = \"127.0.0.1:{text}\" }}"),
            ] {
                assert!(spec(&format!("domains = ['*.a.org']\n{line}"), BY_VARIABLE).is_err(), "{line}");
            }
        }
    }

    #[test]
    fn mistakes_are_explained() {
        let overlapping = format!("{BY_VARIABLE}[upgrade]\nrestart = \"overlap\"");
        for (proxy, rest, expected) in [
            ("", "[environment]\nPORT = 'http'", "the app's port is unknown"),
            ("ports = [4000]", "[upgrade]\nhold_drain = '1h'", "at most 2m 30s"),
            ("domains = ['a.org']\nredirects = { www = 'a.org' }", BY_VARIABLE, "not a full domain name"),
            ("domains = ['a.org']\nredirects = { www.a.org = 'a.org' }", BY_VARIABLE, "needs quotes"),
            ("ports = [80]", "", "the proxy listens on ports 80 and 443"),
            ("ports = [70000, 1]", BY_VARIABLE, "proxy.ports"),
            ("ports = [4000, 4000]", BY_VARIABLE, "two different ports"),
            ("ports = [4000, 4001]", "[environment]\nPORT = '4000'", "no variable"),
            ("ports = [4000]", &overlapping, "needs two ports"),
            ("domains = ['a.*.example.com']", BY_VARIABLE, "whole first label"),
            ("domains = ['*.com']", BY_VARIABLE, "whole first label"),
            ("domains = ['my_shop.org']", BY_VARIABLE, "underscore"),
            ("redirects = { 'www.a.org' = 'a.org' }", BY_VARIABLE, "needs `domains`"),
            ("domains = ['a.org']\nredirects = { 'www.a.org' = 'b.org' }", BY_VARIABLE, "does not serve"),
            ("domains = ['*.a.org']\nredirects = { 'x.a.org' = 'x.a.org' }", BY_VARIABLE, "does not serve"),
            ("domains = ['a.org', 'b.org']\nredirects = { 'B.org' = 'a.org' }", BY_VARIABLE, "only once"),
            ("domains = ['a.org']\nservices = { 'g.a.org' = '10.0.0.1:3000' }", BY_VARIABLE, "loopback"),
            ("domains = ['a.org']\nservices = { 'g.a.org' = '127.0.0.1:80' }", BY_VARIABLE, "proxy itself"),
            ("domains = [\"203.0.113.7\"]", BY_VARIABLE, "is an IP address"),
            ("allow = ['::/0']", BY_VARIABLE, "every visitor"),
            ("allow = []", BY_VARIABLE, "the list is empty"),
            ("trusted = [\"0.0.0.0/0\"]", BY_VARIABLE, "every client"),
            (
                "ports = [4000]",
                "[listen]\naddress = \"0.0.0.0:81\"\nby = \"socket\"\nports = [8081, 8082]",
                "remove one",
            ),
        ] {
            let error = spec(proxy, rest).unwrap_err().to_string();
            assert!(error.contains(expected), "{proxy}: {error}");
        }
    }
}
