//! `[proxy.https]`, which turns on automatic certificates.

use super::check;
use crate::toml_reader::Section;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use url::Url;

pub(super) const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// What Let's Encrypt allows an account in three hours.
const DEFAULT_ORDER_LIMIT: u32 = 300;

const TERMS: &str =
    "to agree to the terms of the CA; those of Let's Encrypt are at https://letsencrypt.org/repository/";

/// A CA whose terms the operator has accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acme {
    pub directory: String,
    /// The kind of certificate to order, by the CA's name for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// The program that sets and removes TXT records, with its first arguments. If empty, no wildcard is ordered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_command: Vec<String>,
    /// The secrets that this program gets as variables.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dns_secrets: BTreeSet<String>,
    /// How many orders the CA allows in three hours, if the spec says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order_limit: Option<u32>,
}

impl Acme {
    /// How many orders the CA allows an account in three hours.
    #[must_use]
    pub fn order_limit(&self) -> u32 {
        self.order_limit.unwrap_or(DEFAULT_ORDER_LIMIT)
    }
}

pub(super) fn https(proxy: &mut Section<'_, '_>) -> Option<Acme> {
    if proxy.has("https") && !proxy.has_table("https") {
        proxy.refuse("https", format_args!("write `https = {{ accept_terms = true }}` {TERMS}"));
        return None;
    }
    let is_present = proxy.has("https");
    let mut section = proxy.section("https");
    if section.boolean("accept_terms") != Some(true) && is_present {
        section.reject("accept_terms", format_args!("add `accept_terms = true` {TERMS}"));
    }
    let directory = directory(&mut section);
    let profile = profile(&mut section);
    let dns_command = dns_command(&mut section);
    let dns_secrets = dns_secrets(&mut section, &dns_command);
    let has_limit = section.has("order_limit");
    let order_limit = section.integer("order_limit", 10..=1_000_000, DEFAULT_ORDER_LIMIT);
    section.finish();
    let directory = directory.filter(|_| is_present)?;
    Some(Acme { directory, profile, dns_command, dns_secrets, order_limit: has_limit.then_some(order_limit) })
}

fn directory(section: &mut Section<'_, '_>) -> Option<String> {
    let directory = section.string("directory").unwrap_or_else(|| LETS_ENCRYPT.to_owned());
    let is_usable =
        |url: &Url| url.scheme() == "https" && url.username().is_empty() && url.password().is_none();
    let url = Url::parse(&directory).ok().filter(is_usable);
    if url.is_none() {
        section.reject(
            "directory",
            format_args!("expected an https URL without credentials, e.g. {LETS_ENCRYPT:?}"),
        );
    }
    url.map(Url::into)
}

fn profile(section: &mut Section<'_, '_>) -> Option<String> {
    let profile = section.string("profile")?;
    if !(1..=64).contains(&profile.len()) || !profile.bytes().all(|byte| byte.is_ascii_graphic()) {
        section.reject(
            "profile",
            format_args!("expected the name of one of the CA's profiles, e.g. \"tlsserver\""),
        );
    }
    Some(profile)
}

/// Unlike a task, the program may be outside the release, where a deploy cannot replace it.
fn dns_command(section: &mut Section<'_, '_>) -> Vec<String> {
    let Some(command) = section.strings("dns_command") else { return Vec::new() };
    match command.first() {
        None => section.reject("dns_command", "the list is empty; name a program, e.g. [\"bin/dns-record\"]"),
        Some(program) if program.starts_with('/') => {}
        Some(program) => {
            if let Err(why) = check::relative_program(program) {
                section.reject("dns_command", why);
            }
        }
    }
    if command.iter().any(|word| word.contains("{{") || word.contains('\0')) {
        section.reject(
            "dns_command",
            "expected plain words without placeholders; to pass a secret, list its name in `dns_secrets`",
        );
    }
    command
}

/// The error does not quote the entry, which may be the secret itself.
fn dns_secrets(section: &mut Section<'_, '_>, command: &[String]) -> BTreeSet<String> {
    let names = section.strings("dns_secrets").unwrap_or_default();
    if names.iter().any(|name| check::check_secret_name(name).is_err()) {
        section.reject("dns_secrets", "expected the names of secrets, e.g. [\"DNS_TOKEN\"]");
    }
    if !names.is_empty() && command.is_empty() {
        section.reject("dns_secrets", "needs `dns_command`, the program that gets them");
    }
    BTreeSet::from_iter(names)
}

#[cfg(test)]
mod tests {
    use crate::spec::{AppSpec, SpecErrors, parse, to_toml};

    fn spec(keys: &str) -> Result<AppSpec, SpecErrors> {
        let proxy = "[proxy]\nports = [4000]\ndomains = ['*.a.org']";
        parse(&format!("name = 'shop'\n{proxy}\n[proxy.https]\naccept_terms = true\n{keys}"))
    }

    #[test]
    fn the_secrets_of_the_dns_command_are_required_but_are_no_settings() {
        let spec =
            spec("dns_command = ['bin/dns', '-v']\ndns_secrets = ['TOKEN']\norder_limit = 900").unwrap();
        assert_eq!(parse(&to_toml(&spec)).unwrap(), spec);
        assert_eq!(Vec::from_iter(spec.required_secrets()), ["TOKEN"]);
        assert_eq!(spec.users_of_secret("TOKEN"), ["proxy.https.dns_secrets"]);
        assert!(spec.used_secrets().is_empty());
    }

    #[test]
    fn mistakes_are_explained_without_quoting_a_secret() {
        for (keys, expected) in [
            ("dns_command = []", "the list is empty"),
            ("dns_command = ['../dns']", "dns_command"),
            ("dns_command = ['bin/dns', '{{secret.TOKEN}}']", "list its name in `dns_secrets`"),
            ("dns_command = ['/usr/bin/dns']\ndns_secrets = ['hunter-2']", "the names of secrets"),
            ("dns_secrets = ['TOKEN']", "needs `dns_command`"),
            ("order_limit = 0", "order_limit"),
        ] {
            let error = spec(keys).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter"), "{keys}: {error}");
        }
    }
}
