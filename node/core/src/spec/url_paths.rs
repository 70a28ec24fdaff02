//! Reads and checks the paths in `[proxy]`: the prefixes that an app gets, and the one at which it lists domains.

use super::listen::Proxy;
use crate::toml_reader::Section;
use crate::{Message, ensure};

const MAX_LENGTH: usize = 200;

/// The path without its final slash. Its characters have only one meaning in a URL, so the proxy can compare it with
/// any spelling.
pub(super) fn path(text: &str) -> Result<String, Message> {
    let path = text.strip_suffix('/').unwrap_or(text);
    let is_segment = |segment: &str| {
        !["", ".", ".."].contains(&segment)
            && segment.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
    };
    ensure!(
        path.len() <= MAX_LENGTH
            && path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment)),
        "{text:?} is not a plain path; start with `/`, and use only letters, digits, `-`, `.` and `_` \
         between slashes, without a host, a query or `*`"
    );
    ensure!(
        !["/.relupd/", "/.well-known/acme-challenge/"].iter().any(|own| format!("{path}/").starts_with(own)),
        "{text:?} is a path that the proxy itself responds to; use another one"
    );
    Ok(path.to_owned())
}

pub(super) fn domains_from(section: &mut Section<'_, '_>) -> Option<String> {
    let text = section.string("domains_from")?;
    path(&text).map_err(|why| section.reject("domains_from", why)).ok()
}

/// An app with `paths` is a guest on its domains, so it cannot set what applies to a whole domain.
pub(super) fn check(section: &Section<'_, '_>, proxy: &Proxy) {
    if proxy.domains_from.is_some() && proxy.domains.is_empty() {
        section.reject("domains_from", "needs `domains`; list the app's own names there");
    }
    if proxy.paths.is_empty() {
        return;
    }
    if proxy.domains.is_empty() {
        section.reject("paths", "needs `domains`; list the domains on which the app gets these paths");
    }
    let of_whole_domain = [
        ("https", proxy.https.is_some()),
        ("trusted", !proxy.trusted.is_empty()),
        ("redirects", !proxy.redirects.is_empty()),
        ("services", !proxy.services.is_empty()),
        ("default_certificate", proxy.default_certificate),
        ("domains_from", proxy.domains_from.is_some()),
    ];
    for (key, _) in of_whole_domain.into_iter().filter(|(_, is_set)| *is_set) {
        section.reject(key, "not allowed with `paths`; set it in the app that has the rest of the domain");
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{AppSpec, SpecErrors, parse, to_toml};

    fn spec(keys: &str) -> Result<AppSpec, SpecErrors> {
        parse(&format!("name = 'shop'\n[proxy]\nports = [4000]\n{keys}"))
    }

    #[test]
    fn paths_are_stored_without_a_final_slash_and_written_back() {
        let blog = spec("domains = ['a.org']\npaths = ['/blog/', '/docs/v1.2']").unwrap();
        assert_eq!(parse(&to_toml(&blog)).unwrap(), blog);
        assert_eq!(Vec::from_iter(blog.proxy.unwrap().paths), ["/blog", "/docs/v1.2"]);

        let shop = spec("domains = ['a.org']\ndomains_from = '/internal/domains/'").unwrap();
        assert_eq!(parse(&to_toml(&shop)).unwrap(), shop);
        assert_eq!(shop.proxy.unwrap().domains_from.unwrap(), "/internal/domains");
    }

    #[test]
    fn a_path_with_several_meanings_is_refused() {
        for path in [
            "",
            "/",
            "blog",
            "//blog",
            "/a/../b",
            "/a b",
            "/%61",
            "/a?b",
            "/blog/*",
            "/.relupd",
            "http://a/b",
        ] {
            for line in [format!("paths = [{path:?}]"), format!("domains_from = {path:?}")] {
                assert!(spec(&format!("domains = ['a.org']\n{line}")).is_err(), "{line}");
            }
        }
    }

    #[test]
    fn mistakes_are_explained() {
        for (keys, expected) in [
            ("paths = ['/blog']", "needs `domains`"),
            ("domains_from = '/domains'", "needs `domains`"),
            ("domains = ['a.org']\npaths = ['/blog']\nhttps.accept_terms = true", "the rest of the domain"),
        ] {
            let error = spec(keys).unwrap_err().to_string();
            assert!(error.contains(expected), "{keys}: {error}");
        }
    }
}
