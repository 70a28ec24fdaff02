//! Applies changes to apps' secrets.

use crate::ids::{AppName, NodeId};
use crate::spec::AppSpec;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::migrate::rules::Change;
use crate::state::rejection::Rejection;
use crate::state::secret::{SealedFor, SecretOrigin, SecretVersion};
use crate::state::{ClusterState, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl ClusterState {
    /// Stores a new version of a secret. It takes effect with the next rollout, or at once as a site's password.
    pub(in crate::state) fn set_secret(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        secret: &str,
        value: &[u8],
        keys: &BTreeMap<NodeId, Vec<u8>>,
        origin: SecretOrigin,
    ) -> Outcome {
        if origin == SecretOrigin::Generated && self.secret_versions(name).contains_key(secret) {
            return DONE;
        }
        if !self.format.has(Change::EarlySecrets) {
            self.app(name)?;
        }
        // Never reused, even after the secret or the app is removed: a late `SealSecrets` may still refer to it.
        let version = self.next.event;
        let sealed = Arc::new(SecretVersion {
            value: value.to_vec(),
            keys: keys.clone(),
            set_at: context.at,
            former_readers: BTreeSet::new(),
            origin,
        });
        if let Some(app) = self.apps.get_mut(name) {
            app.secrets.entry(secret.to_owned()).or_default().insert(version, sealed);
            app.spec.secrets.insert(secret.to_owned(), version);
            app.basis += 1;
            app.forget_secrets();
        } else {
            self.early_secrets
                .entry(name.clone())
                .or_default()
                .insert(secret.to_owned(), [(version, sealed)].into());
        }
        self.pass_secrets(name);
        self.add_event(context, About::app(name), EventDetail::SecretSet { name: secret.to_owned() });
        DONE
    }

    pub(in crate::state) fn remove_secret(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        secret: &str,
    ) -> Outcome {
        if self.early_secrets.get_mut(name).and_then(|early| early.remove(secret)).is_some() {
            self.early_secrets.retain(|_, early| !early.is_empty());
            self.add_event(context, About::app(name), EventDetail::SecretRemoved { name: secret.to_owned() });
            return DONE;
        }
        let app = self.app(name)?;
        if !app.spec.secrets.contains_key(secret) {
            return Err(Rejection::NoSuchSecret { app: name.clone(), name: secret.to_owned() });
        }
        let needs_it = |spec: &AppSpec| spec.as_written().required_secrets().contains(secret);
        if needs_it(&app.spec)
            || app.previous_spec().is_some_and(needs_it)
            || app.password_secret() == Some(secret)
        {
            return Err(Rejection::SecretInUse { app: name.clone(), name: secret.to_owned() });
        }
        if let Some(app) = self.apps.get_mut(name) {
            app.spec.secrets.remove(secret);
            app.basis += 1;
            app.forget_secrets();
        }
        self.pass_secrets(name);
        self.add_event(context, About::app(name), EventDetail::SecretRemoved { name: secret.to_owned() });
        DONE
    }

    /// Brings the variables of the app's spec in line with its secrets.
    pub(super) fn pass_secrets(&mut self, name: &AppName) {
        let secrets = self.secrets_to_pass(name);
        if let Some(app) = self.apps.get_mut(name) {
            app.spec.pass_secrets(&secrets);
        }
    }

    /// Stores the keys of secrets that were sealed for more nodes. Ignores versions that have been dropped.
    pub(in crate::state) fn seal_secrets(&mut self, name: &AppName, sealed: &[SealedFor]) -> Outcome {
        if !self.early_secrets.contains_key(name) {
            self.app(name)?;
        }
        for SealedFor { node, name: secret, version, key } in sealed {
            let is_present = self.present(*node).is_ok();
            let versions = self
                .apps
                .get_mut(name)
                .map(|app| &mut app.secrets)
                .or(self.early_secrets.get_mut(name))
                .and_then(|secrets| secrets.get_mut(secret));
            if is_present && let Some(secret) = versions.and_then(|versions| versions.get_mut(version)) {
                Arc::make_mut(secret).keys.insert(*node, key.clone());
            }
        }
        DONE
    }
}
