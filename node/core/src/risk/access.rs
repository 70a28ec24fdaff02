//! Compares who can visit a site, and under which names, before and after a change of its spec.

use super::kind::{Risk, RiskKind};
use crate::spec::{AppSpec, Proxy};
use crate::{Message, message};
use ipnet::IpNet;
use std::collections::BTreeSet;

/// The risk of a private site, or of a list of domains, that `after` opens to the public.
#[must_use]
pub fn public_site(before: &AppSpec, after: &AppSpec) -> Option<Risk> {
    let what = opened_site(before, after).or_else(|| opened_list(before, after))?;
    Some(Risk::new(RiskKind::PublicSite, what))
}

/// The proxy hides only the path that the spec names, and the release may still respond at the earlier one.
fn opened_list(before: &AppSpec, after: &AppSpec) -> Option<Message> {
    let path = before.proxy.as_ref()?.domains_from.as_ref()?;
    let is_hidden = after.proxy.as_ref().is_some_and(|proxy| proxy.domains_from.as_ref() == Some(path));
    (!is_hidden).then(|| {
        message!(
            "the path {path} of {} becomes public, because `proxy.domains_from` no longer names it", after.name;
            hint: "make sure that the app no longer lists its customers' domains there"
        )
    })
}

fn opened_site(before: &AppSpec, after: &AppSpec) -> Option<Message> {
    let keeps_strangers_out = |proxy: &Proxy| proxy.is_private() && wide_key(proxy).is_none();
    let was = before.proxy.as_deref().filter(|proxy| proxy.is_private())?;
    let site = format!("the site of {} becomes public", after.name);
    let what = match after.proxy.as_deref() {
        None => message!(
            "{site}, because it leaves the proxy, which protects it";
            hint: "to keep it private, keep `[proxy]` with `proxy.allow` or `proxy.password`"
        ),
        Some(proxy) if !proxy.is_private() => message!(
            "{site}, because this spec no longer protects it";
            hint: "to keep it private, set `proxy.allow` or `proxy.password`"
        ),
        Some(proxy) => message!(
            "{site}, because `{}` covers much of the internet", wide_key(proxy).filter(|_| keeps_strangers_out(was))?;
            hint: "to keep it private, list only your own networks"
        ),
    };
    Some(what)
}

/// The key that lets strangers in. A trusted client can claim any address, including an allowed one.
fn wide_key(proxy: &Proxy) -> Option<&'static str> {
    if is_wide(&proxy.allow) {
        return Some("proxy.allow");
    }
    (!proxy.allow.is_empty() && is_wide(&proxy.trusted)).then_some("proxy.trusted")
}

/// Whether the networks together cover more than any one organization has: a /8 of IPv4, or a /16 of IPv6.
fn is_wide(networks: &BTreeSet<String>) -> bool {
    let networks = Vec::from_iter(networks.iter().filter_map(|text| text.parse::<IpNet>().ok()));
    IpNet::aggregate(&networks).iter().any(|network| match network {
        IpNet::V4(network) => network.prefix_len() < 8,
        IpNet::V6(network) => {
            let is_local = network.addr().is_unique_local() || network.addr().is_unicast_link_local();
            network.prefix_len() < 16 && !is_local
        }
    })
}

/// The domains, redirects and services that the app no longer responds to with the spec `after`.
#[must_use]
pub fn dropped_domains(before: Option<&Proxy>, after: &AppSpec) -> Vec<String> {
    let stays = |name: &String| {
        after.proxy.as_ref().is_some_and(|proxy| proxy.serves(name) || proxy.names().any(|kept| kept == name))
    };
    let Some(before) = before else { return Vec::new() };
    let mut dropped = Vec::from_iter(before.names().filter(|name| !stays(name)).cloned());
    if let Some(path) = &before.domains_from
        && after.proxy.as_ref().is_none_or(|proxy| proxy.domains_from.is_none())
    {
        let when = if after.proxy.is_some() { " (after 24 hours)" } else { "" };
        dropped.push(format!("the names listed at {path}{when}"));
    }
    dropped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(proxy: Option<&str>) -> AppSpec {
        let proxy = proxy.map(|keys| format!("[proxy]\nports = [4000]\n{keys}")).unwrap_or_default();
        crate::spec::parse(&format!("name = 'shop'\n{proxy}")).unwrap()
    }

    const PASSWORD: &str = "password = '{{secret.P}}'";
    const OFFICE: &str = "allow = ['203.0.113.0/24']";

    #[test]
    fn a_list_of_domains_becomes_public_unless_its_path_stays() {
        let listing = |path: &str| spec(Some(&format!("domains = ['a.org']\ndomains_from = '{path}'")));
        let plain = spec(Some("domains = ['a.org']"));
        for after in [&plain, &spec(None), &listing("/other")] {
            assert!(public_site(&listing("/domains"), after).is_some());
        }
        assert!(public_site(&listing("/domains"), &listing("/domains")).is_none());
        assert!(public_site(&plain, &listing("/domains")).is_none());
    }

    #[test]
    fn a_site_becomes_public_when_no_protection_is_left() {
        let halves = "allow = ['0.0.0.0/1', '128.0.0.0/1']";
        for (before, after, is_risk) in [
            (PASSWORD, Some(""), true),
            (OFFICE, Some(""), true),
            (PASSWORD, None, true),
            (OFFICE, Some(halves), true),
            (PASSWORD, Some(format!("{PASSWORD}\nallow = ['2000::/3']").as_str()), true),
            (OFFICE, Some(format!("{OFFICE}\ntrusted = ['0.0.0.0/1']").as_str()), true),
            (halves, Some(""), true),
            (halves, Some(halves), false),
            (PASSWORD, Some(OFFICE), false),
            (OFFICE, Some(PASSWORD), false),
            (OFFICE, Some("allow = ['10.0.0.0/8', 'fc00::/7', '198.51.100.7']"), false),
            ("", None, false),
        ] {
            assert_eq!(
                public_site(&spec(Some(before)), &spec(after)).is_some(),
                is_risk,
                "{before} to {after:?}"
            );
        }
    }

    #[test]
    fn a_name_is_dropped_unless_the_app_still_responds_to_it() {
        let before =
            spec(Some("domains = ['a.org', 'x.b.org', 'c.org']\nredirects = { 'www.a.org' = 'a.org' }"));
        let after = spec(Some("domains = ['*.b.org', 'd.org']\nredirects = { 'c.org' = 'd.org' }"));
        assert_eq!(dropped_domains(before.proxy.as_deref(), &after), ["a.org", "www.a.org"]);
        assert_eq!(dropped_domains(before.proxy.as_deref(), &spec(None)).len(), 4);
    }
}
