//! The rules that depend on a request's path: those that give a prefix of a domain to another app, and those that keep
//! visitors from an app's list of domains.

use super::access;
use super::site::{Site, Sites};
use super::syntax::{is_for, is_word, names_acl};
use relupd_core::ids::AppName;
use std::cmp::Reverse;

/// Holds if an app with `paths` gets the request.
pub(super) const HAS_GUEST: &str = "{ var(txn.guest) -m found }";

fn guests(sites: &Sites) -> impl Iterator<Item = (&AppName, &Site)> {
    sites.iter().filter(|(_, site)| !site.proxy.paths.is_empty())
}

fn domains_acl(app: &AppName, site: &Site) -> Vec<String> {
    names_acl(&format!("guest.{app}"), "txn.host", &site.proxy.domains)
}

/// Sets `txn.guest` to the app with the longest prefix of the path. Only requests for a shared domain run Lua.
pub(super) fn find_guest(sites: &Sites) -> Vec<String> {
    let mut lines = Vec::new();
    let mut prefixes = Vec::new();
    for (app, site) in guests(sites) {
        let acl = domains_acl(app, site);
        if acl.is_empty() {
            continue;
        }
        lines.extend(acl);
        lines.push(format!("http-request set-var(txn.normal_path) path,lua.normal_path if guest.{app}"));
        prefixes.extend(site.proxy.paths.iter().filter(|path| is_word(path)).map(|path| (path, app)));
    }
    prefixes.sort_by_key(|(path, _)| Reverse(path.len()));
    lines.extend(prefixes.into_iter().map(|(path, app)| {
        format!(
            "http-request set-var(txn.guest,ifnotset) str({app}) if guest.{app} {{ var(txn.normal_path),concat(/) -m beg {path}/ }}"
        )
    }));
    lines
}

/// Applies each site's protection, and hands the request to its guest, if any.
///
/// A private guest has its own protection. Any other has that of the domain's app, so that no part of a private site
/// is public by accident.
pub(super) fn admit(sites: &Sites) -> Vec<String> {
    let mut lines = Vec::new();
    let private = Vec::from_iter(guests(sites).filter(|(_, site)| site.proxy.is_private()));
    if !private.is_empty() {
        lines.push(format!("http-request set-var(txn.owner) var(txn.app) if {HAS_GUEST}"));
    }
    for (app, _) in &private {
        lines.push(format!(
            "http-request set-var(txn.app) str({app}) if {{ var(txn.guest) -m str -- {app} }}"
        ));
    }
    for (app, site) in sites {
        lines.extend(access::rules(app, site, has_https(site, sites)));
    }
    if !private.is_empty() {
        // A browser sends the password of the domain's app to every path.
        let is_owner = |app| format!("{{ var(txn.owner) -m str -- {app} }}");
        lines.extend(sites.iter().filter_map(|(app, site)| access::remove_password(site, &is_owner(app))));
    }
    // A browser may also send a guest's password to the other paths of the domain.
    let shared = private.iter().filter(|(app, site)| !domains_acl(app, site).is_empty());
    lines.extend(shared.filter_map(|(app, site)| access::remove_password(site, &format!("guest.{app}"))));
    if guests(sites).next().is_some() {
        lines.push(format!("http-request set-var(txn.app) var(txn.guest) if {HAS_GUEST}"));
        // The guest gets the path that was matched, so no spelling reaches its routes outside the prefix.
        lines.push(format!("http-request set-path %[var(txn.normal_path)] if {HAS_GUEST}"));
    }
    lines
}

/// A guest's certificates are those of the apps that have its domains, or may list them.
fn has_https(site: &Site, sites: &Sites) -> bool {
    let is_host = |other: &Site| {
        let has_domain = || site.proxy.domains.iter().any(|domain| other.proxy.serves(domain));
        !site.proxy.paths.is_empty() && (other.has_listed_names || has_domain())
    };
    site.proxy.https.is_some() || sites.values().any(|other| other.proxy.https.is_some() && is_host(other))
}

/// Responds with 404 to every spelling of the paths at which apps list their domains. Lua runs only for a path that
/// could be one.
pub(super) fn hide(sites: &Sites) -> Vec<String> {
    let mut lines = Vec::new();
    for (app, site) in sites {
        let refuse = format!(
            r#"http-request return status 404 content-type text/plain string "Not found.\n" if {}"#,
            is_for(app)
        );
        for path in site.hidden_paths.iter().filter(|path| is_word(path)).map(|path| path.to_lowercase()) {
            let last_segment = path.rsplit('/').next().unwrap_or_default();
            lines.push(format!(
                "{refuse} {{ path -i -m sub -- % {last_segment} }} {{ path,lua.may_mean({path}) -m bool }}"
            ));
        }
        if !site.hidden_paths.is_empty() {
            // The app might find a path in a target in which HAProxy finds none.
            lines.push(format!("{refuse} !{{ path -m found }}"));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::site::HashedPassword;
    use relupd_core::spec::Proxy;

    #[test]
    fn the_password_of_a_guest_is_removed_on_its_whole_domain_after_it_was_checked() {
        let proxy = Proxy {
            domains: ["a.org".to_owned()].into(),
            paths: ["/admin".to_owned()].into(),
            password_secret: Some("DOOR".to_owned()),
            ..Proxy::default()
        };
        let password = Some(HashedPassword { salt: "00".to_owned(), digest: "11".to_owned() });
        let lines = admit(&[("admin".parse().unwrap(), Site { proxy, password, ..Site::default() })].into());
        let position = |part: &str| lines.iter().position(|line| line.contains(part)).unwrap();
        assert!(position("status 401") < position("del-header authorization if guest.admin {"));
    }
}
