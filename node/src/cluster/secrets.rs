//! Seals app secrets, and opens those for which this node has a key.

use relupd_core::ids::{AppName, NodeId, RaftId, SettingsId};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app_cluster::AppCredentials;
use relupd_core::state::https::{KEYS, KeyId, SealedKey};
use relupd_core::state::secret::{SealedFor, SecretVersion};
use relupd_core::{Message, causes, ensure, message};
use relupd_net::identity::{CredentialSecrets, Keyring, SealError, SealingPublic, SealingSecret, random};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone)]
pub struct SecretKeeper {
    me: NodeId,
    sealing: Keyring,
}

/// A sealed value, and its key for each node.
pub(crate) struct Sealed {
    pub(crate) value: Vec<u8>,
    pub(crate) keys: BTreeMap<NodeId, Vec<u8>>,
}

impl SecretKeeper {
    #[must_use]
    pub const fn new(me: NodeId, sealing: Keyring) -> Self {
        Self { me, sealing }
    }

    /// Seals a new version for these nodes. Each version has its own key, so a node that joins later needs only that
    /// key.
    pub(crate) fn seal(
        state: &ClusterState,
        value: &[u8],
        nodes: &BTreeSet<NodeId>,
    ) -> Result<Sealed, SealError> {
        let own = SealingSecret::from_bytes(random());
        let mut keys = BTreeMap::new();
        for node in nodes {
            if let Ok(record) = state.present(*node) {
                keys.insert(
                    *node,
                    SealingPublic::from_slice(&record.sealing_key)?.seal_bytes(&own.to_bytes())?,
                );
            }
        }
        Ok(Sealed { value: own.public().seal_bytes(value)?, keys })
    }

    /// Seals a private key of the proxy for the nodes that may read the app's secrets.
    pub(crate) fn seal_https_key(
        state: &ClusterState,
        app: &AppName,
        pem: &str,
        voters: &BTreeSet<RaftId>,
    ) -> Result<SealedKey, Message> {
        let sealed = Self::seal(state, pem.as_bytes(), &state.keepers(app, voters));
        let Sealed { value, keys } =
            sealed.map_err(|error| causes(&error).context("cannot encrypt the key"))?;
        Ok(SealedKey { value, keys })
    }

    pub(crate) fn open_https_key(&self, app: &App, key: KeyId) -> Result<String, Message> {
        let sealed = app.secrets.get(KEYS).and_then(|keys| keys.get(&key));
        let pem = sealed.and_then(|sealed| String::from_utf8(self.open(sealed).ok()?).ok());
        pem.ok_or_else(|| message!("a key of app {} is not sealed for this node yet", app.name()))
    }

    /// Seals the keys that this node has for the nodes that lack them.
    pub(crate) fn seal_missing(
        &self,
        state: &ClusterState,
        leader: Option<NodeId>,
        voters: &BTreeSet<RaftId>,
    ) -> BTreeMap<AppName, Vec<SealedFor>> {
        let mut sealed: BTreeMap<AppName, Vec<SealedFor>> = BTreeMap::new();
        for (app, name, version, nodes) in state.unsealed(self.me, leader, voters) {
            let secret = state.secrets(&app).and_then(|secrets| secrets.get(&name)?.get(&version));
            let Some(key) = secret.and_then(|secret| self.key(secret).ok()) else { continue };
            for node in nodes {
                let public =
                    state.present(node).ok().map(|record| SealingPublic::from_slice(&record.sealing_key));
                let Some(Ok(public)) = public else { continue };
                if let Ok(key) = public.seal_bytes(&key.to_bytes()) {
                    sealed.entry(app.clone()).or_default().push(SealedFor {
                        node,
                        name: name.clone(),
                        version,
                        key,
                    });
                }
            }
        }
        sealed
    }

    fn key(&self, secret: &SecretVersion) -> Result<SealingSecret, SealError> {
        let sealed = secret.keys.get(&self.me).ok_or(SealError::DoesNotOpen)?;
        let key: [u8; 32] =
            self.sealing.open_bytes(sealed)?.try_into().map_err(|_| SealError::DoesNotOpen)?;
        Ok(SealingSecret::from_bytes(key))
    }

    pub(crate) fn open(&self, secret: &SecretVersion) -> Result<Vec<u8>, SealError> {
        self.key(secret)?.open_bytes(&secret.value)
    }

    pub(crate) fn open_credentials(
        &self,
        credentials: &AppCredentials,
    ) -> Result<CredentialSecrets, SealError> {
        self.sealing
            .open_bytes(&credentials.sealed)?
            .try_into()
            .map(CredentialSecrets)
            .map_err(|_| SealError::DoesNotOpen)
    }

    /// The values of the secrets that a VM with these settings needs, by name.
    pub(crate) fn open_all(
        &self,
        app: &App,
        settings: SettingsId,
    ) -> Result<BTreeMap<String, String>, Message> {
        let spec = app.settings.get(&settings).map_or(&app.spec, Arc::as_ref);
        let mut values = BTreeMap::new();
        for (name, version) in spec.used_secrets() {
            let Some(secret) = version.and_then(|version| app.secrets.get(name)?.get(&version)) else {
                continue;
            };
            ensure!(
                secret.keys.contains_key(&self.me),
                "secret {name} is not sealed for this node yet; a voter will seal it within seconds"
            );
            let value = self
                .open(secret)
                .map_err(|error| causes(&error).context(format!("cannot decrypt secret {name}")))?;
            let value = String::from_utf8(value).map_err(|_| message!("secret {name} is not valid UTF-8"))?;
            values.insert(name.to_owned(), value);
        }
        Ok(values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;

    #[test]
    fn a_key_holder_seals_the_secret_for_a_joining_node() {
        let [first, second] = [1, 2].map(|number| SealingSecret::from_bytes([number; 32]));
        let mut state = samples::genesis();
        let joined = |number, sealing: &SealingSecret| {
            let mut admission = samples::admission(number);
            admission.sealing_key = sealing.public().as_bytes().to_vec();
            Arc::new(admission.record(relupd_core::ids::RaftId(number), jiff::Timestamp::UNIX_EPOCH))
        };
        let [one, two] = [1, 2].map(samples::node);
        state.nodes.insert(one, joined(1, &first));
        let sealed = SecretKeeper::seal(&state, b"hunter2", &[one].into()).expect("sealed");
        let secret = SecretVersion {
            value: sealed.value,
            keys: sealed.keys,
            set_at: jiff::Timestamp::UNIX_EPOCH,
            former_readers: BTreeSet::new(),
        };
        let keeper = SecretKeeper::new(one, first.into());
        assert_eq!(keeper.open(&secret).expect("for us"), b"hunter2");
        let other = SecretKeeper::new(two, second.clone().into());
        other.open(&secret).expect_err("not for us");

        state.nodes.insert(two, joined(2, &second));
        let mut app =
            samples::cluster_with(samples::rollout(relupd_core::state::rollout::Phase::Completed, []));
        let mut app = app.apps.remove(&samples::app()).expect("an app");
        app.secrets.entry("PASSWORD".to_owned()).or_default().insert(1, Arc::new(secret.clone()));
        state.apps.insert(samples::app(), app);
        let voters = [1, 2].map(RaftId).into();
        assert!(other.seal_missing(&state, Some(two), &voters).is_empty(), "it has no key");
        // The leader lacks the key, so this node has to seal it.
        let mut sealed = keeper.seal_missing(&state, Some(two), &voters);
        let sealed = sealed.remove(&samples::app()).expect("one is missing");
        let [SealedFor { node, key, .. }] = &sealed[..] else { panic!("{sealed:?}") };
        assert_eq!(*node, two);
        let mut secret = secret;
        secret.keys.insert(two, key.clone());
        assert_eq!(other.open(&secret).expect("for us now"), b"hunter2");
    }
}
