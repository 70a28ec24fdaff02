//! What the defaults of a spec need to know about its release.

use regex::Regex;
use std::collections::BTreeSet;
use std::sync::LazyLock;

/// A library is only a hint: it may be unused.
const KNOWN_LIBRARIES: [&str; 13] = [
    "cubdb", "ekka", "eleveldb", "esqlite", "exqlite", "khepri", "mnesia", "mnesiac", "mria", "phoenix",
    "ra", "rocksdb", "ssl",
];

static NODE_NAME: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?:(?:^|\s)-s?name\s+|\bRELEASE_NODE=)["']?([^\s"']+)"#).expect("a regular expression")
});

static COOKIE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?:-setcookie\s+|\bRELEASE_COOKIE=)["']?([^\s"']+)"#).expect("a regular expression")
});

/// The length of the cookie that OTP generates.
const LONG_ENOUGH: usize = 20;

const WORDS_OF_TEMPLATES: [&str; 5] = ["cookie", "secret", "changeme", "change_me", "password"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReleaseTraits {
    pub libraries: BTreeSet<String>,
    /// Its own files name the VM, which then listens on all addresses.
    pub names_vm: bool,
    /// That name has a host, so the release was made for a cluster.
    pub names_host: bool,
    pub has_guessable_cookie: bool,
}

impl ReleaseTraits {
    /// `start_texts` are the contents of its `vm.args` and `env.sh`.
    pub fn new(has_library: impl Fn(&str) -> bool, start_texts: &[String]) -> Self {
        let lines = start_texts
            .iter()
            .flat_map(|text| text.lines())
            .filter(|line| !line.trim_start().starts_with('#'));
        let values = |pattern: &Regex| {
            Vec::from_iter(lines.clone().filter_map(|line| Some(pattern.captures(line)?.get(1)?.as_str())))
        };
        let names = values(&NODE_NAME);
        Self {
            libraries: KNOWN_LIBRARIES
                .into_iter()
                .filter(|name| has_library(name))
                .map(str::to_owned)
                .collect(),
            names_vm: !names.is_empty(),
            names_host: names.into_iter().any(has_host),
            has_guessable_cookie: values(&COOKIE).into_iter().any(is_guessable),
        }
    }
}

/// A variable may stand for any name.
fn has_host(name: &str) -> bool {
    match name.split_once('@') {
        Some((_, host)) => host != "localhost" && !host.starts_with("127."),
        None => name.contains('$'),
    }
}

fn is_guessable(cookie: &str) -> bool {
    let is_from_template = WORDS_OF_TEMPLATES.iter().any(|word| cookie.to_lowercase().contains(word));
    !cookie.contains(['$', '`']) && (cookie.len() < LONG_ENOUGH || is_from_template)
}
