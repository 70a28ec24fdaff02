//! Adds the variables that a spec need not list: those of a web app, and the app's secrets.

use crate::spec::app::AppSpec;
use crate::spec::listen::{is_wildcard, names_port};
use crate::spec::template::only_secret;

pub(super) const PORT: &str = "PORT";

/// Phoenix signs its cookies with this secret.
pub const SIGNING_KEY: &str = "SECRET_KEY_BASE";

impl AppSpec {
    pub(super) fn add_web_variables(&mut self) {
        let Some(proxy) = &self.proxy else { return };
        let host = proxy.first_domain().filter(|domain| !is_wildcard(domain)).map(str::to_owned);
        if !self.environment.values().any(|value| names_port(value)) {
            self.add_variable(PORT, "{{app.port}}");
        }
        if self.has_library("phoenix") {
            self.add_variable("PHX_SERVER", "true");
            host.iter().for_each(|host| self.add_variable("PHX_HOST", host));
        }
    }

    /// Gives the app each of these secrets under its own name, unless the spec mentions the secret or has such a
    /// variable. They replace the ones that it got in this way before.
    pub(crate) fn pass_secrets<'n>(&mut self, names: impl IntoIterator<Item = &'n String>) {
        let Some(derived) = &mut self.derived else { return };
        let is_passed = |name: &String, value: &mut String| {
            derived.variables.contains(name) && only_secret(value).is_some()
        };
        let passed = Vec::from_iter(self.environment.extract_if(.., is_passed).map(|(name, _)| name));
        derived.variables.retain(|name| !passed.contains(name));

        let mentioned = self.required_secrets();
        let is_free = |name: &&String| !mentioned.contains(name.as_str()) && !is_set_by_relupd(name);
        for name in Vec::from_iter(names.into_iter().filter(is_free)) {
            self.add_variable(name, &format!("{{{{secret.{name}}}}}"));
        }
    }

    /// Whether the app gets this secret although its spec does not mention it.
    #[must_use]
    pub fn passes_secret(&self, name: &str) -> bool {
        self.derives_variable(name)
            && self.environment.get(name).is_some_and(|value| only_secret(value).is_some())
    }

    /// Whether relupd may generate [`SIGNING_KEY`] for a first deploy. A worker has no proxy, and needs the web app's key.
    #[must_use]
    pub fn may_generate_signing_key(&self) -> bool {
        let written = self.as_written();
        let is_mentioned =
            written.environment.contains_key(SIGNING_KEY) || written.required_secrets().contains(SIGNING_KEY);
        self.is_behind_proxy() && self.has_library("phoenix") && !is_mentioned
    }

    /// The spec's own variable wins.
    pub(super) fn add_variable(&mut self, name: &str, value: &str) {
        if !self.environment.contains_key(name) {
            self.environment.insert(name.to_owned(), value.to_owned());
            self.derived.get_or_insert_default().variables.insert(name.to_owned());
        }
    }
}

/// The variables with which relupd starts a release. The cookie is a team's to choose.
fn is_set_by_relupd(name: &str) -> bool {
    let is_of_release = name.starts_with("RELEASE_") && name != "RELEASE_COOKIE";
    name.starts_with("RELUPD_") || is_of_release || ["HOME", "PATH", "PWD"].contains(&name)
}
