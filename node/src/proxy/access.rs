//! The rules that keep strangers out of a private site. A request is refused unless one of them admits it.

use super::site::{HashedPassword, Site};
use super::syntax::{is_for, is_word, listed};
use relupd_core::ids::AppName;
use relupd_core::spec::Proxy;

const ADMIT: &str = "http-request set-var(txn.is_admitted) bool(1)";
const IS_ADMITTED: &str = "{ var(txn.is_admitted) -m found }";

/// Needs the variables `app` and `client`, and the ACL `trusted.APP` if the app has balancers. No path is exempt, because
/// the app may read a path differently. What must stay public has been answered by earlier rules.
pub(super) fn rules(app: &AppName, site: &Site) -> Vec<String> {
    if !site.proxy.is_private() {
        return Vec::new();
    }
    let is_app = is_for(app);
    let mut lines = Vec::new();
    let refusal = match &site.password {
        _ if site.proxy.password_secret.is_none() => response(403, "This site is private."),
        Some(HashedPassword { salt, digest }) if is_word(salt) && is_word(digest) => {
            lines.push(format!(
                "{ADMIT} if {is_app} {{ http_auth_pass,concat({salt}),sha2(256),hex -m str {digest} }}"
            ));
            // The app might log the password. Any other credentials are the app's own.
            lines.push(format!("http-request del-header authorization if {is_app} {IS_ADMITTED}"));
            let challenge = format!(r#"hdr www-authenticate 'Basic realm="{app}", charset="UTF-8"'"#);
            format!("{} {challenge}", response(401, "This site needs a password."))
        }
        Some(_) | None => {
            lines.push(format!(
                "http-request del-header authorization if {is_app} {{ req.fhdr(authorization) -i -m beg basic }}"
            ));
            response(503, "This site is private, and cannot check passwords now.")
        }
    };
    lines.extend(admit_networks(app, &site.proxy));
    lines.push(format!("{refusal} if {is_app} !{IS_ADMITTED}"));
    lines
}

fn admit_networks(app: &AppName, proxy: &Proxy) -> Vec<String> {
    let mut lines = listed(&format!("acl allowed.{app} var(txn.client) -m ip --"), &proxy.allow);
    if lines.is_empty() {
        return lines;
    }
    let mut rule = format!("{ADMIT} if {} allowed.{app}", is_for(app));
    if proxy.trusted.iter().any(|network| is_word(network)) {
        // The client is still the balancer if the visitor's address cannot be read, which a visitor can cause.
        rule = format!("{rule} !trusted.{app}");
    }
    lines.push(rule);
    lines
}

fn response(status: u16, text: &str) -> String {
    format!(
        r#"http-request return status {status} content-type text/plain string "{text}\n" hdr cache-control no-store"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules_of(allow: &[&str], secret: Option<&str>, digest: Option<&str>) -> String {
        let proxy = Proxy {
            allow: allow.iter().map(|network| (*network).to_owned()).collect(),
            password_secret: secret.map(str::to_owned),
            ..Proxy::default()
        };
        let password =
            digest.map(|digest| HashedPassword { salt: "00".to_owned(), digest: digest.to_owned() });
        rules(&"shop".parse().unwrap(), &Site { proxy, password, ..Site::default() }).join("\n")
    }

    #[test]
    fn a_public_site_has_no_rules() {
        assert_eq!(rules_of(&[], None, None), "");
    }

    #[test]
    fn a_value_that_is_missing_or_unusable_admits_nobody() {
        for (rules, status) in [
            (rules_of(&["a b"], None, None), "status 403"),
            (rules_of(&[], Some("DOOR"), None), "status 503"),
            (rules_of(&[], Some("DOOR"), Some("")), "status 503"),
        ] {
            assert!(rules.contains(status) && !rules.contains(ADMIT), "{rules}");
        }
    }
}
