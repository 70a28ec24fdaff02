//! The parts of HAProxy's configuration that serve HTTPS.

use super::site::{Site, Sites};
use super::syntax::{is_for, is_word, listed, names_acl};
use relupd_core::ids::AppName;

/// A CA asks for this path, followed by a token.
pub(crate) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The proxy responds to this path with [`SCHEME_PREFIX`] and the scheme that it takes the request to have. Through a
/// CDN, that can differ from the one that the client has used.
pub(crate) const SCHEME_PATH: &str = "/.relupd/scheme";
pub(crate) const SCHEME_PREFIX: &str = "relupd-scheme=";

/// Nothing else is echoed. A regular expression would fail validation, because the daemon's unit forbids compiling one.
const TOKEN_CHARACTERS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The first line has the default certificate, so it needs a name, which no client can have.
const NO_NAME: &str = "default.invalid";

/// The file for clients that send no name, or one without a certificate. An operator's own certificate comes first.
pub(super) fn default_certificate(sites: &Sites) -> Option<&str> {
    let site = sites.values().find(|site| site.proxy.default_certificate)?;
    let (file, _) = site.certificates.iter().min_by_key(|(_, served)| (!served.is_own, &served.domain))?;
    Some(file)
}

/// If two apps have a certificate for one name, the first line wins, which must be that of the app that claims it.
pub(super) fn certificate_list(sites: &Sites) -> String {
    let mut lines = Vec::from_iter(default_certificate(sites).map(|file| format!("{file} {NO_NAME}")));
    let mut sites = Vec::from_iter(sites.values());
    sites.sort_by_key(|site| site.proxy.domains.is_empty());
    for (file, served) in sites.into_iter().flat_map(|site| &site.certificates) {
        lines.extend(listed(file, served.domains()));
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Answers challenges and redirects to HTTPS. Needs the variables `app`, `domain` and `scheme`.
pub(super) fn rules(app: &AppName, site: &Site) -> Vec<String> {
    let is_app = is_for(app);
    let mut lines = Vec::new();
    if site.thumbprint.is_some() || !site.certificates.is_empty() {
        // The daemons request this regularly, which must not count as the app's traffic.
        let is_check = format!("{is_app} {{ path {SCHEME_PATH} }}");
        lines.push(format!("http-request set-log-level silent if {is_check}"));
        lines.push(format!(
            "http-request return status 200 content-type text/plain lf-string \"{SCHEME_PREFIX}%[var(txn.scheme)]\" \
             hdr cache-control no-store if {is_check}"
        ));
    }
    let mut secure = names_acl(&format!("secure.{app}"), "txn.domain", site.secure_domains());
    if site.has_listed_names {
        secure.push(format!("acl secure.{app} var(txn.listed) -m str -- {app}/https"));
    }
    if !secure.is_empty() {
        lines.extend(secure);
        // Unlike 301, this status keeps the method and the body.
        lines.push(format!(
            "http-request redirect prefix https://%[var(txn.domain)] code 308 \
             if {{ var(txn.scheme) -m str http }} {is_app} secure.{app} !challenge"
        ));
    }
    if let Some(thumbprint) = site.thumbprint.as_ref().filter(|thumbprint| is_word(thumbprint)) {
        lines.push(format!(
            "http-request return status 200 content-type text/plain lf-string \"%[path,field(4,/)].{thumbprint}\" \
             if challenge {is_app} {{ path,field(4,/,0),rtrim({TOKEN_CHARACTERS}) -m len 0 }}"
        ));
    }
    lines
}
