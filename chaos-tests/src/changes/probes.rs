//! What an app answers.

use crate::http;
use anyhow::{Context as _, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// The answer of each feature of the app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Probes(BTreeMap<String, String>);

impl Probes {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) async fn of(app: SocketAddr) -> anyhow::Result<Self> {
        let response = http::get(app, "/probe").await?;
        ensure!(response.status == 200 && !response.body.is_empty(), "/probe answers {response:?}");
        let line =
            |line: &str| line.split_once(": ").map(|(name, value)| (name.to_owned(), value.to_owned()));
        response
            .body
            .lines()
            .map(line)
            .collect::<Option<_>>()
            .map(Self)
            .context("/probe has a line without a name")
    }
}

/// The probes of a release that was booted without relupd.
#[derive(Clone, Debug)]
pub(super) struct Reference {
    pub(super) empty: Probes,
    pub(super) loaded: Probes,
}

impl Reference {
    /// Whether this release can give a line of the form `name: value`.
    pub(super) fn can_give(&self, line: &str) -> bool {
        let Some((name, value)) = line.split_once(": ") else { return false };
        [&self.empty, &self.loaded].iter().any(|probes| probes.0.get(name).is_some_and(|own| own == value))
    }

    /// `has_state` selects the probes that should answer as in a loaded VM.
    pub(super) fn differences(&self, found: &Probes, has_state: impl Fn(&str) -> bool) -> Vec<String> {
        let names: BTreeSet<_> = found.0.keys().chain(self.loaded.0.keys()).collect();
        let difference = |name: &String| {
            let expected = if has_state(name) { &self.loaded } else { &self.empty }.0.get(name);
            let found = found.0.get(name);
            (found != expected).then(|| format!("{name} is {found:?}, but {expected:?} after a fresh boot"))
        };
        names.into_iter().filter_map(difference).collect()
    }
}
