//! Seals app secrets, and opens those for which this node has a key.

use relupd_core::ids::{AppName, NodeId, RaftId, SettingsId};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app::cluster::AppCredentials;
use relupd_core::state::app::https::{KEYS, KeyId, SealedKey};
use relupd_core::state::secret::{SealedFor, SecretVersion};
use relupd_core::{Message, causes, ensure, message};
use relupd_net::identity::{CredentialSecrets, Keyring, SealError, SealingPublic, SealingSecret, random};
use relupd_sys::failure::LogFailure as _;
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
        let sealed = Self::seal(state, pem.as_bytes(), &state.keepers(app, KEYS, voters));
        let Sealed { value, keys } =
            sealed.map_err(|error| causes(&error).context("cannot encrypt the key"))?;
        Ok(SealedKey { value, keys })
    }

    pub(crate) fn open_https_key(&self, app: &App, key: KeyId) -> Result<String, Message> {
        let sealed = app.secrets.get(KEYS).and_then(|keys| keys.get(&key));
        let Some(sealed) = sealed.filter(|sealed| sealed.keys.contains_key(&self.me)) else {
            return Err(message!("a key of app {} is not sealed for this node yet", app.name()));
        };
        let pem = self
            .open(sealed)
            .map_err(|error| causes(&error).context(format!("cannot decrypt a key of app {}", app.name())))?;
        String::from_utf8(pem).map_err(|_| message!("a key of app {} is not valid UTF-8", app.name()))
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
            let Some(secret) = secret else { continue };
            let Some(key) =
                self.key(secret).ok_or_debug("cannot open a secret's key to seal it for other nodes")
            else {
                continue;
            };
            for node in nodes {
                let Ok(record) = state.present(node) else { continue };
                let for_node = SealingPublic::from_slice(&record.sealing_key)
                    .and_then(|public| public.seal_bytes(&key.to_bytes()));
                if let Some(key) = for_node.ok_or_debug("cannot seal a secret's key for another node") {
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
            values.insert(name.to_owned(), self.open_text(name, secret)?);
        }
        Ok(values)
    }

    /// The newest values of these secrets, by name.
    pub(crate) fn open_newest(
        &self,
        app: &App,
        names: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, String>, Message> {
        let open = |name: &String| {
            let secret = app.newest_secret(name).ok_or_else(
                || message!("secret {name} is not set"; hint: "run `relupctl secrets set {} {name}`", app.name()),
            )?;
            Ok((name.clone(), self.open_text(name, secret)?))
        };
        names.iter().map(open).collect()
    }

    fn open_text(&self, name: &str, secret: &SecretVersion) -> Result<String, Message> {
        ensure!(
            secret.keys.contains_key(&self.me),
            "secret {name} is not sealed for this node yet; a voter will seal it within seconds"
        );
        let value = self
            .open(secret)
            .map_err(|error| causes(&error).context(format!("cannot decrypt secret {name}")))?;
        String::from_utf8(value).map_err(|_| message!("secret {name} is not valid UTF-8"))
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
            origin: Default::default(),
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

    #[test]
    fn a_damaged_key_is_not_reported_as_one_that_is_still_to_be_sealed() {
        let rollout = samples::rollout(relupd_core::state::rollout::Phase::Completed, []);
        let mut app = samples::cluster_with(rollout).apps.remove(&samples::app()).expect("an app");
        let damaged = SecretVersion {
            value: Vec::new(),
            keys: [(samples::node(1), vec![0; 80])].into(),
            set_at: jiff::Timestamp::UNIX_EPOCH,
            former_readers: BTreeSet::new(),
            origin: Default::default(),
        };
        app.secrets.entry(KEYS.to_owned()).or_default().insert(1, Arc::new(damaged));
        let error = |number| {
            let keeper = SecretKeeper::new(samples::node(number), SealingSecret::from_bytes([1; 32]).into());
            keeper.open_https_key(&app, 1).expect_err("it cannot be opened").text
        };
        assert!(error(1).starts_with("cannot decrypt a key"), "{}", error(1));
        assert!(error(2).ends_with("is not sealed for this node yet"), "{}", error(2));
    }
}
