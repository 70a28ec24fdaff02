//! The parts of HAProxy's configuration that serve HTTPS. Names and thumbprints have been validated, and are checked
//! again here, so that no stored value can add a line.

use super::site::Site;
use relupd_core::ids::AppName;
use std::collections::BTreeMap;

/// A CA asks for this path, followed by a token.
pub(crate) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// Nothing else is echoed. A regular expression would fail validation, because the daemon's unit forbids compiling one.
const TOKEN_CHARACTERS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// If two apps have a certificate for one name, the first line wins, which must be that of the app that claims it.
pub(super) fn certificate_list(sites: &BTreeMap<AppName, Site>) -> String {
    let mut sites = Vec::from_iter(sites.values());
    sites.sort_by_key(|site| site.proxy.domains.is_empty());
    let files = sites.into_iter().flat_map(|site| &site.certificates);
    files
        .filter(|(_, served)| is_name(&served.domain))
        .map(|(file, served)| {
            format!(
                "{file} {}
",
                served.domain
            )
        })
        .collect()
}

/// Answers challenges and redirects to HTTPS. Needs the variables `app`, `host` and `scheme`.
pub(super) fn rules(app: &AppName, site: &Site) -> Vec<String> {
    let (is_app, is_challenge) =
        (format!("{{ var(txn.app) -m str -- {app} }}"), format!("{{ path_beg {CHALLENGE_PATH} }}"));
    let answer = site.thumbprint.iter().filter(|thumbprint| is_name(thumbprint)).map(|thumbprint| {
        format!(
            "http-request return status 200 content-type text/plain lf-string \"%[path,field(4,/)].{thumbprint}\" \
             if {is_challenge} {is_app} {{ path,field(4,/,0),rtrim({TOKEN_CHARACTERS}) -m len 0 }}"
        )
    });
    let valid = site.certificates.values().filter(|served| served.is_valid).map(|served| &served.domain);
    let mut lines =
        Vec::from_iter(valid.filter(|name| is_name(name)).map(|name| match name.strip_prefix("*.") {
            Some(parent) => format!("acl secure.{app} var(txn.host),field(2,.,0) -m str -- {parent}"),
            None => format!("acl secure.{app} var(txn.host) -m str -- {name}"),
        }));
    if !lines.is_empty() {
        // Unlike 301, this status keeps the method and the body.
        lines.push(format!(
            "http-request redirect prefix https://%[var(txn.host)] code 308 \
             if {{ var(txn.scheme) -m str http }} {is_app} secure.{app} !{is_challenge}"
        ));
    }
    lines.extend(answer);
    lines
}

fn is_name(text: &str) -> bool {
    let text = text.strip_prefix("*.").unwrap_or(text);
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b))
}
