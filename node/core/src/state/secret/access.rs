//! Which secrets an app uses, and which nodes may read them.

use super::{SecretOrigin, SecretVersion, Secrets};
use crate::ids::{AppName, NodeId, RaftId, SettingsId};
use crate::spec::AppSpec;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::app::https::KEYS;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl App {
    /// The secrets that a VM with these settings needs.
    pub(crate) fn secrets_of(&self, settings: SettingsId) -> impl Iterator<Item = &Arc<SecretVersion>> {
        let spec = self.settings.get(&settings).map_or(&self.spec, Arc::as_ref);
        let used = spec.used_secrets().into_iter();
        used.filter_map(|(name, version)| self.secrets.get(name)?.get(&version?))
    }

    /// The newest version of a secret. `None` if it is not set.
    #[must_use]
    pub fn newest_secret(&self, name: &str) -> Option<&Arc<SecretVersion>> {
        self.secrets.get(name)?.get(self.spec.secrets.get(name)?)
    }

    /// The newest version of a secret that is still stored. One that was removed stays for the revisions that use it.
    pub(crate) fn last_version_of(&self, secret: &str) -> Option<u64> {
        self.secrets.get(secret)?.keys().next_back().copied()
    }

    /// Whether these settings have the last value that the secret was given.
    #[must_use]
    pub fn has_newest_secret(&self, settings: &AppSpec, secret: &str) -> bool {
        settings.secrets.get(secret).copied() == self.last_version_of(secret)
    }

    /// The secret that holds the site's password. A site keeps it for as long as the app runs behind the proxy.
    #[must_use]
    pub fn password_secret(&self) -> Option<&str> {
        self.proxy()?.password_secret.as_deref()
    }

    /// Whether a proxy needs this secret to serve the site: it holds the keys of its certificates, or its password before
    /// or after a running deploy.
    #[must_use]
    pub fn is_site_secret(&self, name: &str) -> bool {
        name == KEYS || self.password_secret() == Some(name) || self.spec.password_secret() == Some(name)
    }

    /// Whether this node can unseal every secret that these settings need, the keys of its certificates, and the site's
    /// password, before and after a running deploy.
    #[must_use]
    pub fn opens_on(&self, node: NodeId, settings: SettingsId) -> bool {
        let issued = self.https.issued.values().map(|issued| &issued.certificate);
        let keys = issued.chain(self.https.own.as_deref()).map(|one| one.key).chain(self.listed.keys());
        let served = keys.filter_map(|key| self.secrets.get(KEYS)?.get(&key));
        let passwords = self.password_secret().into_iter().chain(self.spec.password_secret());
        let passwords = passwords.filter_map(|name| self.newest_secret(name));
        // A key that no node has must not keep the app from being deployed.
        let of_proxy = served.chain(passwords).filter(|secret| !secret.keys.is_empty());
        self.secrets_of(settings).chain(of_proxy).all(|secret| secret.keys.contains_key(&node))
            && self.is_certified_on(node, settings)
    }

    /// The spec without the secrets that it passed to the app before the proxy came to use them. A rollback would
    /// otherwise give the app their current values.
    #[must_use]
    pub fn without_site_secrets(&self, spec: &AppSpec) -> AppSpec {
        let mut kept = spec.clone();
        kept.environment
            .retain(|name, _| !(self.learned.site_secrets.contains(name) && spec.passes_secret(name)));
        kept
    }

    /// The names of the secrets that the spec uses but that are not set.
    #[must_use]
    pub fn unset_secrets(&self) -> Vec<String> {
        let required = self.spec.required_secrets().into_iter();
        required.filter(|name| !self.spec.secrets.contains_key(*name)).map(str::to_owned).collect()
    }

    /// Drops the versions that no settings need.
    pub(crate) fn forget_secrets(&mut self) {
        let used = self.settings.values().flat_map(|spec| {
            let used = spec.used_secrets().into_iter();
            used.filter_map(|(name, version)| Some((name.to_owned(), version?)))
        });
        // A later spec may use secrets that are already set.
        let set = self.spec.secrets.iter().map(|(name, version)| (name.clone(), *version));
        let keys = self.https.keys().chain(self.listed.keys()).map(|key| (KEYS.to_owned(), key));
        let needed: BTreeSet<(String, u64)> = used.chain(set).chain(keys).collect();
        for (name, versions) in &mut self.secrets {
            versions.retain(|version, _| needed.contains(&(name.clone(), *version)));
        }
        self.secrets.retain(|_, versions| !versions.is_empty());
    }
}

impl ClusterState {
    /// The nodes that can unseal a secret of an app: those that hold the CA's key, and those that [need it](Self::needs_secret).
    #[must_use]
    pub fn keepers(&self, app: &AppName, secret: &str, voters: &BTreeSet<RaftId>) -> BTreeSet<NodeId> {
        let users =
            self.present_nodes().map(|node| node.id).filter(|node| self.needs_secret(*node, app, secret));
        users.filter(|node| self.authority.may_seal_for(*node)).chain(self.signers(voters)).collect()
    }

    /// Whether the node runs the app, or has a proxy that serves the app's site with this secret.
    #[must_use]
    pub fn needs_secret(&self, node: NodeId, app: &AppName, secret: &str) -> bool {
        self.apps.get(app).is_some_and(|app| {
            app.instances.contains_key(&node)
                || (self.present(node).is_ok_and(|node| node.runs_proxy) && app.is_site_secret(secret))
        })
    }

    /// The secrets of an app, whether or not it has a spec yet.
    #[must_use]
    pub fn secrets(&self, app: &AppName) -> Option<&Secrets> {
        self.apps.get(app).map(|app| &app.secrets).or_else(|| self.early_secrets.get(app))
    }

    /// The newest version of each secret that is set.
    #[must_use]
    pub fn secret_versions(&self, app: &AppName) -> BTreeMap<String, u64> {
        let early = self.early_secrets.get(app).into_iter().flatten();
        let early = early.filter_map(|(name, versions)| Some((name.clone(), *versions.keys().next()?)));
        self.apps.get(app).map_or_else(|| early.collect(), |app| app.spec.secrets.clone())
    }

    /// The newest version of a secret, whether or not its app has a spec yet.
    #[must_use]
    pub fn newest_secret(&self, app: &AppName, name: &str) -> Option<&Arc<SecretVersion>> {
        self.secrets(app)?.get(name)?.get(self.secret_versions(app).get(name)?)
    }

    /// The secrets that may reach the app although its spec does not mention them.
    #[must_use]
    pub fn secrets_to_pass(&self, app: &AppName) -> Vec<String> {
        let is_for_site =
            |name: &String| self.apps.get(app).is_some_and(|app| app.learned.site_secrets.contains(name));
        let may_pass = |(name, version): &(String, u64)| {
            let secret = self.secrets(app).and_then(|secrets| secrets.get(name)?.get(version));
            !is_for_site(name)
                && secret.is_some_and(|secret| secret.origin != SecretOrigin::UnusedBeforeRaise)
        };
        self.secret_versions(app).into_iter().filter(may_pass).map(|(name, _)| name).collect()
    }

    /// The version keys that `holder` must seal for keepers that lack them. The leader does this; if the leader lacks a
    /// key, any node that has it does.
    #[must_use]
    pub fn unsealed(
        &self,
        holder: NodeId,
        leader: Option<NodeId>,
        voters: &BTreeSet<RaftId>,
    ) -> Vec<(AppName, String, u64, Vec<NodeId>)> {
        let mut found = Vec::new();
        for (app, secrets) in
            self.apps.iter().map(|(name, app)| (name, &app.secrets)).chain(&self.early_secrets)
        {
            for (name, versions) in secrets {
                let keepers = self.keepers(app, name, voters);
                for (version, secret) in versions {
                    let leader_does_it = leader.is_some_and(|leader| secret.keys.contains_key(&leader));
                    if !secret.keys.contains_key(&holder) || (leader_does_it && leader != Some(holder)) {
                        continue;
                    }
                    let lacking = keepers.iter().filter(|node| !secret.keys.contains_key(node));
                    let lacking: Vec<NodeId> = lacking.copied().collect();
                    if !lacking.is_empty() {
                        found.push((app.clone(), name.clone(), *version, lacking));
                    }
                }
            }
        }
        found
    }
}
