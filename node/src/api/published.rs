//! Keeps the keys that reach beyond an app in the hands of admins: `proxy.services`, `proxy.paths` and `proxy.domains_from`.
//!
//! A service publishes a port that its owner has kept on loopback, and its name is often not in the spec that a team
//! deploys every day.

use relupd_core::spec::{AppSpec, Proxy};
use relupd_core::{Message, bail, ensure, message};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Adds the services of the `applied` spec that an operator's spec lacks. Returns a warning for each service that is
/// missing in `spec`, also for an admin, whose spec does remove it.
pub(super) fn reconcile(
    applied: Option<&AppSpec>,
    spec: &mut AppSpec,
    is_admin: bool,
) -> Result<Vec<Message>, Message> {
    let published = applied.map(services).unwrap_or_default();
    let wanted = services(spec);
    let missing = published.iter().filter(|(name, _)| !wanted.contains_key(*name));
    if is_admin {
        let removal = |name| message!("the service {name} is no longer published with this spec"; hint: "to keep it, add it to `proxy.services`");
        return Ok(missing.map(|(name, _)| removal(name)).collect());
    }
    if let Some(proxy) = spec.proxy.as_deref() {
        refuse_new_reach(applied.and_then(|applied| applied.proxy.as_deref()), proxy)?;
    }
    for (name, address) in &wanted {
        ensure!(
            published.get(name) == Some(address),
            "only an admin can publish {address} as {name}";
            hint: "have an admin deploy this spec once, or remove the entry from `proxy.services`"
        );
    }
    let guard = applied.and_then(|applied| applied.proxy.as_deref()).filter(|proxy| proxy.is_private());
    if let Some(guard) = guard
        && let Some(name) = published.keys().next()
    {
        let is_kept = |proxy: &Proxy| {
            proxy.allow == guard.allow
                && proxy.password_secret == guard.password_secret
                && proxy.trusted == guard.trusted
        };
        ensure!(
            spec.proxy.as_deref().is_some_and(is_kept),
            "only an admin can change `proxy.allow`, `proxy.password` or `proxy.trusted`, because they protect the service {name}";
            hint: "keep them as they are, or have an admin deploy this spec once"
        );
    }
    let mut warnings = Vec::new();
    for (name, address) in missing {
        let Some(proxy) = spec.proxy.as_mut().filter(|proxy| proxy.names().all(|taken| taken != name)) else {
            bail!(
                "only an admin can remove the service {name}, which this spec leaves no room for";
                hint: "keep it in `proxy.services`, or have an admin deploy this spec once"
            );
        };
        proxy.services.insert(name.clone(), *address);
        warnings.push(message!(
            "the spec lacks the service {name}, which stays published because only an admin can remove it";
            hint: "add it to `proxy.services`, or have an admin deploy this spec once"
        ));
    }
    Ok(warnings)
}

/// A path shares the origin of another app, with its cookies. A list lets the app take any name that is still free.
fn refuse_new_reach(applied: Option<&Proxy>, wanted: &Proxy) -> Result<(), Message> {
    const HINT: &str = "have an admin deploy this spec once";
    let has_paths = |applied: &Proxy| {
        wanted.paths.is_subset(&applied.paths) && wanted.domains.is_subset(&applied.domains)
    };
    ensure!(
        wanted.paths.is_empty() || applied.is_some_and(has_paths),
        "only an admin can give an app paths on a domain with `proxy.paths`"; hint: "{HINT}"
    );
    ensure!(
        wanted.domains_from.is_none() || applied.is_some_and(|applied| applied.domains_from == wanted.domains_from),
        "only an admin can set `proxy.domains_from`"; hint: "{HINT}"
    );
    Ok(())
}

pub(super) fn services(spec: &AppSpec) -> BTreeMap<String, SocketAddr> {
    spec.proxy.as_ref().map(|proxy| proxy.services.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "proxy = { ports = [4000], domains = ['a.org'] }";
    const WITH_SERVICE: &str =
        "proxy = { ports = [4000], domains = ['a.org'], services = { 'b.org' = '127.0.0.1:3000' } }";

    fn spec(lines: &str) -> AppSpec {
        relupd_core::spec::parse(&format!("name = 'shop'\n{lines}")).unwrap()
    }

    #[test]
    fn a_spec_without_a_service_removes_it_only_for_an_admin() {
        for (is_admin, expected, warning) in [
            (false, WITH_SERVICE, "b.org, which stays published"),
            (true, PLAIN, "b.org is no longer published"),
        ] {
            let mut next = spec(PLAIN);
            let warnings = reconcile(Some(&spec(WITH_SERVICE)), &mut next, is_admin).unwrap();
            assert_eq!(next, spec(expected));
            assert!(warnings[0].text.contains(warning), "{warnings:?}");
        }
    }

    #[test]
    fn only_an_admin_can_add_paths_or_a_list_and_an_operator_can_keep_or_remove_them() {
        let with = |keys: &str| spec(&format!("proxy = {{ ports = [4000], {keys} }}"));
        let blog = with("domains = ['a.org'], paths = ['/blog', '/news']");
        let shop = with("domains = ['a.org'], domains_from = '/domains'");
        for (applied, next, is_allowed) in [
            (&spec(PLAIN), &blog, false),
            (&spec(PLAIN), &shop, false),
            (&blog, &with("domains = ['a.org'], paths = ['/login']"), false),
            (&blog, &with("domains = ['a.org', 'b.org'], paths = ['/blog']"), false),
            (&shop, &with("domains = ['a.org'], domains_from = '/other'"), false),
            (&blog, &with("domains = ['a.org'], paths = ['/blog']"), true),
            (&shop, &shop, true),
            (&shop, &spec(PLAIN), true),
        ] {
            assert_eq!(
                reconcile(Some(applied), &mut next.clone(), false).is_ok(),
                is_allowed,
                "{:?}",
                next.proxy
            );
            assert!(reconcile(Some(applied), &mut next.clone(), true).is_ok());
        }
    }

    #[test]
    fn only_an_admin_can_open_a_private_service() {
        let private = spec(&WITH_SERVICE.replace("ports =", "allow = ['10.0.0.0/8'], ports ="));
        for lines in [PLAIN, WITH_SERVICE] {
            let refusal = reconcile(Some(&private), &mut spec(lines), false).unwrap_err();
            assert!(refusal.text.contains("protect the service b.org"), "{lines}");
            assert!(reconcile(Some(&private), &mut spec(lines), true).is_ok());
        }
        assert_eq!(reconcile(Some(&private), &mut private.clone(), false), Ok(Vec::new()));
    }

    #[test]
    fn an_operator_can_neither_displace_a_service_nor_add_one() {
        for lines in ["", "proxy = { ports = [4000], domains = ['b.org'] }"] {
            let refusal = reconcile(Some(&spec(WITH_SERVICE)), &mut spec(lines), false).unwrap_err();
            assert!(refusal.text.starts_with("only an admin can remove the service b.org"), "{lines}");
        }
        assert!(reconcile(Some(&spec(PLAIN)), &mut spec(WITH_SERVICE), false).is_err());
        assert_eq!(reconcile(Some(&spec(WITH_SERVICE)), &mut spec(WITH_SERVICE), false), Ok(Vec::new()));
    }
}
