//! The settings in a spec: the values that a VM gets at startup, and its health checks. The rest of a spec is policy,
//! which takes effect as soon as it is applied.

use super::app::{AppSpec, DriverKind, ServiceKind};
use super::derived::Derived;
use super::distribution::Distribution;
use super::template::{names_label, secrets_in};
use std::collections::{BTreeMap, BTreeSet};

impl AppSpec {
    /// This spec, with the settings of another one.
    #[must_use]
    pub fn with_settings_of(&self, other: &Self) -> Self {
        Self {
            environment: other.environment.clone(),
            secrets: other.secrets.clone(),
            arguments: other.arguments.clone(),
            user: other.user.clone(),
            health: other.health.clone(),
            listen: other.listen.clone(),
            // An instance that still runs behind the proxy keeps its domains after the section was removed.
            proxy: other.proxy.as_ref().map(|earlier| self.proxy.as_ref().unwrap_or(earlier).clone()),
            distribution: Box::new(Distribution {
                mode: other.distribution.mode,
                ..*self.distribution.clone()
            }),
            derived: self.derived.as_deref().map(|own| {
                let variables =
                    other.derived.as_ref().map(|other| other.variables.clone()).unwrap_or_default();
                Box::new(Derived { variables, ..own.clone() })
            }),
            ..self.clone()
        }
    }

    #[must_use]
    pub fn has_settings_of(&self, other: &Self) -> bool {
        self.starts_like(other) && self.health == other.health
    }

    /// Whether both specs start a VM with the same values.
    #[must_use]
    pub fn starts_like(&self, other: &Self) -> bool {
        self.changed_settings(other).is_empty()
    }

    /// The key `paths.writable`, if it differs. The cluster stores it as policy, but a node changes the links in a
    /// release only when it installs or restarts it, because a running VM may have files open there.
    #[must_use]
    pub fn changed_paths(&self, other: &Self) -> Option<String> {
        (self.driver == DriverKind::Erlang && self.paths != other.paths).then(|| "paths.writable".to_owned())
    }

    /// Whether it lists a package that the other spec does not.
    pub(crate) fn adds_packages_to(&self, other: &Self) -> bool {
        self.packages.iter().any(|package| !other.packages.contains(package))
    }

    /// Whether any value uses this label of the node.
    #[must_use]
    pub fn uses_label(&self, label: &str) -> bool {
        let checks = self.upgrade.gates.iter().flat_map(|gates| &gates.prometheus);
        let mut gates = checks.flat_map(|check| [&check.url, &check.query]);
        self.templates().any(|text| names_label(text, label)) || gates.any(|text| names_label(text, label))
    }

    /// Whether relupd itself needs the label to find, reach or check the app. The app reads its variables and arguments
    /// only when it starts, so a label that only they use may change while it runs.
    pub(crate) fn is_managed_by_label(&self, label: &str) -> bool {
        Self { environment: BTreeMap::new(), arguments: Vec::new(), ..self.clone() }.uses_label(label)
    }

    /// The secrets that the environment uses, with their versions in these settings.
    #[must_use]
    pub fn used_secrets(&self) -> BTreeMap<&str, Option<u64>> {
        self.environment.values().flat_map(|value| self.secrets_of(value)).collect()
    }

    /// The secret in `proxy.password`. It is not a setting: the proxy always uses its newest version.
    #[must_use]
    pub fn password_secret(&self) -> Option<&str> {
        self.proxy.as_ref()?.password_secret.as_deref()
    }

    /// The secrets of `proxy.https.dns_command`. Like the site's password, they are not settings.
    pub fn dns_secrets(&self) -> impl Iterator<Item = &str> {
        let acme = self.proxy.as_ref().and_then(|proxy| proxy.https.as_ref());
        acme.into_iter().flat_map(|acme| &acme.dns_secrets).map(String::as_str)
    }

    /// The secrets that must be set for this spec: those of the environment, the site's password, and those for DNS.
    #[must_use]
    pub fn required_secrets(&self) -> BTreeSet<&str> {
        self.used_secrets().into_keys().chain(self.password_secret()).chain(self.dns_secrets()).collect()
    }

    /// The variables that hold this secret, and the keys of `[proxy]` that name it.
    #[must_use]
    pub fn users_of_secret(&self, secret: &str) -> Vec<String> {
        let variables = self.environment.iter().filter(|(_, value)| secrets_in(value).contains(&secret));
        let mut users = Vec::from_iter(variables.map(|(name, _)| name.clone()));
        if self.password_secret() == Some(secret) {
            users.push("proxy.password".to_owned());
        }
        if self.dns_secrets().any(|name| name == secret) {
            users.push("proxy.https.dns_secrets".to_owned());
        }
        users
    }

    fn secrets_of<'a>(&self, value: &'a str) -> Vec<(&'a str, Option<u64>)> {
        secrets_in(value).into_iter().map(|name| (name, self.secrets.get(name).copied())).collect()
    }

    /// Whether systemd runs the app. It takes the user and the arguments from the app's unit, which only root can change.
    const fn is_unit(&self) -> bool {
        matches!(self.service, ServiceKind::Systemd { .. })
    }

    fn changed_keys(&self, other: &Self) -> Vec<String> {
        let keys =
            [("restart.arguments", self.arguments != other.arguments), ("user", self.user != other.user)];
        keys.into_iter().filter(|(_, changed)| *changed).map(|(key, _)| key.to_owned()).collect()
    }

    /// Changed keys that take effect only after root sets up the app again on its hosts.
    #[must_use]
    pub fn changed_in_unit(&self, other: &Self) -> Vec<String> {
        if self.is_unit() { self.changed_keys(other) } else { Vec::new() }
    }

    /// The names of the variables and spec keys that differ at VM startup. Values are omitted, because they may be
    /// secrets.
    #[must_use]
    pub fn changed_settings(&self, other: &Self) -> Vec<String> {
        let names: BTreeSet<&String> = self.environment.keys().chain(other.environment.keys()).collect();
        let value = |spec: &Self, name: &String| {
            let value = spec.environment.get(name)?;
            Some((
                value.clone(),
                spec.secrets_of(value).into_iter().map(|(_, version)| version).collect::<Vec<_>>(),
            ))
        };
        let variables = names.into_iter().filter(|name| value(self, name) != value(other, name));
        let keys = if self.is_unit() { Vec::new() } else { self.changed_keys(other) };
        let mode =
            (self.distribution.mode != other.distribution.mode).then(|| "distribution.mode".to_owned());
        let section = if self.is_behind_proxy() || other.is_behind_proxy() { "proxy" } else { "listen" };
        let listen = (self.listen != other.listen).then(|| section.to_owned());
        variables.cloned().chain(keys).chain(mode).chain(listen).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::samples::spec;
    use crate::spec::app::ServiceKind;

    #[test]
    fn changed_settings_are_named_without_their_values() {
        let mut old = spec();
        old.environment = [("PORT", "80"), ("LANG", "C"), ("GONE", "secret")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let mut new = old.clone();
        assert!(new.has_settings_of(&old) && new.changed_settings(&old).is_empty());
        new.health.healthy_after += 1;
        assert!(new.starts_like(&old) && !new.has_settings_of(&old));
        new.environment.insert("PORT".to_owned(), "81".to_owned());
        new.environment.remove("GONE");
        new.user = Some("www".to_owned());
        assert_eq!(new.changed_settings(&old), ["GONE", "PORT", "user"]);
        assert_eq!(old.changed_settings(&new), ["GONE", "PORT", "user"]);
        new.service = ServiceKind::Systemd { unit: "shop.service".to_owned() };
        assert_eq!(new.changed_settings(&old), ["GONE", "PORT"]);
        assert_eq!(new.changed_in_unit(&old), ["user"]);
    }

    #[test]
    fn a_new_version_of_a_secret_changes_the_variables_that_hold_it() {
        let mut old = spec();
        let url = "db://{{secret.NAME}}:{{secret.PASSWORD}}@db";
        old.environment =
            [("URL", url), ("LANG", "C")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        old.secrets = [("NAME", 1), ("PASSWORD", 1), ("UNUSED", 1)]
            .map(|(name, version)| (name.to_owned(), version))
            .into();
        let mut new = old.clone();
        new.secrets.insert("UNUSED".to_owned(), 2);
        assert!(new.starts_like(&old));
        new.secrets.insert("PASSWORD".to_owned(), 2);
        assert_eq!(new.changed_settings(&old), ["URL"]);
        assert_eq!(new.used_secrets(), [("NAME", Some(1)), ("PASSWORD", Some(2))].into());
        assert_eq!(new.with_settings_of(&old), old);
    }

    #[test]
    fn policy_is_not_a_setting() {
        let (old, mut new) = (spec(), spec());
        new.upgrade.canary = 7;
        new.environment.insert("PORT".to_owned(), "81".to_owned());
        let mixed = new.with_settings_of(&old);
        assert!(mixed.has_settings_of(&old) && mixed.upgrade.canary == 7);
    }
}
