//! The rules that keep strangers out of a private site. A request is refused unless one of them admits it.

use super::site::{HashedPassword, Site};
use super::syntax::{is_for, is_word, listed};
use relupd_core::ids::AppName;
use relupd_core::spec::Proxy;

const ADMIT: &str = "http-request set-var(txn.is_admitted) bool(1)";
const IS_ADMITTED: &str = "{ var(txn.is_admitted) -m found }";

/// Also holds if a trusted balancer has ended the visitor's TLS.
const IS_HTTPS: &str = "{ var(txn.scheme) -m str https }";

/// Needs the variables `app`, `client`, `scheme` and `is_balancer`. No path is exempt, because the app may read a path
/// differently. What must stay public has been answered by earlier rules.
pub(super) fn rules(app: &AppName, site: &Site, has_https: bool) -> Vec<String> {
    if !site.proxy.is_private() {
        return Vec::new();
    }
    let is_app = is_for(app);
    let needs_https = has_https && site.proxy.password_secret.is_some();
    let mut lines = Vec::new();
    let refusal = match has_password(site) {
        _ if site.proxy.password_secret.is_none() => response(403, "This site is private."),
        Some(has_password) => {
            // A client whose password worked over plain HTTP would keep sending it that way.
            let is_safe = if needs_https { format!(" {IS_HTTPS}") } else { String::new() };
            lines.push(format!("{ADMIT} if {is_app}{is_safe} {has_password}"));
            lines.extend(remove_password(site, &is_app));
            let challenge = format!(r#"hdr www-authenticate 'Basic realm="{app}", charset="UTF-8"'"#);
            format!("{} {challenge}", response(401, "This site needs a password."))
        }
        None => {
            lines.push(format!(
                "http-request del-header authorization if {is_app} {{ req.fhdr(authorization) -i -m beg basic }}"
            ));
            response(503, "This site is private, and cannot check passwords now.")
        }
    };
    lines.extend(admit_networks(app, &site.proxy));
    if needs_https {
        // Only a name without a valid certificate gets here, because the others are redirected.
        let refusal = response(403, "This site is private, and asks for its password only over HTTPS.");
        lines.push(format!("{refusal} if {is_app} !{IS_ADMITTED} !{IS_HTTPS}"));
    }
    lines.push(format!("{refusal} if {is_app} !{IS_ADMITTED}"));
    lines
}

/// The app might log the password. Any other credentials are the app's own.
pub(super) fn remove_password(site: &Site, condition: &str) -> Option<String> {
    Some(format!("http-request del-header authorization if {condition} {}", has_password(site)?))
}

/// The condition that a request has the site's password. `None` if the site accepts none.
fn has_password(site: &Site) -> Option<String> {
    let HashedPassword { salt, digest } = site.password.as_ref()?;
    (is_word(salt) && is_word(digest))
        .then(|| format!("{{ http_auth_pass,concat({salt}),sha2(256),hex -m str {digest} }}"))
}

fn admit_networks(app: &AppName, proxy: &Proxy) -> Vec<String> {
    let mut lines = listed(&format!("acl allowed.{app} var(txn.client) -m ip --"), &proxy.allow);
    if lines.is_empty() {
        return lines;
    }
    // The client is still the balancer if the visitor's address cannot be read, which a visitor can cause.
    lines.push(format!("{ADMIT} if {} allowed.{app} !{{ var(txn.is_balancer) -m found }}", is_for(app)));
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
        rules(&"shop".parse().unwrap(), &Site { proxy, password, ..Site::default() }, false).join("\n")
    }

    #[test]
    fn with_https_plain_http_is_refused_before_a_password_is_requested() {
        let proxy = Proxy { password_secret: Some("DOOR".to_owned()), ..Proxy::default() };
        let password = Some(HashedPassword { salt: "00".to_owned(), digest: "11".to_owned() });
        let lines = rules(&"shop".parse().unwrap(), &Site { proxy, password, ..Site::default() }, true);
        let [admit, _, plain, challenge] = &lines[..] else { panic!("{lines:?}") };
        assert!(admit.starts_with(ADMIT) && admit.contains(IS_HTTPS), "{admit}");
        assert!(plain.contains("status 403") && plain.ends_with(&format!("!{IS_HTTPS}")), "{plain}");
        assert!(challenge.contains("status 401"), "{challenge}");
        assert!(!rules_of(&[], Some("DOOR"), Some("11")).contains(IS_HTTPS));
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
