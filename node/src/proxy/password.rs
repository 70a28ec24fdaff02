//! Decrypts a site's password, and keeps only its salted digest.

use super::site::HashedPassword;
use crate::cluster::SecretKeeper;
use data_encoding::HEXUPPER;
use relupd_core::ids::Digest;
use relupd_core::spec::Proxy;
use relupd_core::state::app::App;
use relupd_core::{Message, causes, message};
use ring::digest::{SHA256, digest};

const SALT_BYTES: usize = 16;

pub(super) struct SitePassword {
    secrets: SecretKeeper,
    /// Routes are decided several times a second, and each version is decrypted only once.
    last: Option<Result<HashedPassword, Message>>,
}

impl SitePassword {
    pub(super) const fn new(secrets: SecretKeeper) -> Self {
        Self { secrets, last: None }
    }

    /// `None` if the site has no password, or if it cannot be read. An earlier one is never kept, because it may have
    /// been replaced to lock somebody out.
    pub(super) fn of(&mut self, app: &App, proxy: &Proxy) -> Option<HashedPassword> {
        let hashed = proxy.password_secret.as_deref().map(|name| self.open(app, name));
        if let Some(Err(problem)) = &hashed
            && self.problem().is_none()
        {
            tracing::warn!(app = %app.name(), error = problem.line(), "cannot read the site's password; retrying");
        }
        self.last.clone_from(&hashed);
        hashed?.ok()
    }

    /// Why the last call found no password for a site that has one.
    pub(super) fn problem(&self) -> Option<Message> {
        self.last.clone()?.err()
    }

    fn open(&self, app: &App, name: &str) -> Result<HashedPassword, Message> {
        let Some(secret) = app.newest_secret(name) else {
            return Err(message!(
                "the site accepts no password, because secret {name} is not set";
                hint: "run `relupctl secrets set {} {name}`", app.name()
            ));
        };
        let salt = salt_of(&secret.value);
        if let Some(Ok(known)) = &self.last
            && known.salt == salt
        {
            return Ok(known.clone());
        }
        match self.secrets.open(secret) {
            Ok(password) => Ok(hash(&password, salt)),
            Err(error) => Err(message!(
                "the site accepts no password, because secret {name} cannot be decrypted: {}", causes(&error).line();
                hint: "if this lasts, set a new value with `relupctl secrets set {} {name}`", app.name()
            )),
        }
    }
}

/// Each version is sealed with a random key. Unlike a new random salt, this one causes no reload when the daemon starts.
pub(super) fn salt_of(sealed: &[u8]) -> String {
    HEXUPPER.encode(&Digest::of(sealed).as_bytes()[..SALT_BYTES])
}

fn hash(password: &[u8], salt: String) -> HashedPassword {
    let salted = [password, salt.as_bytes()].concat();
    HashedPassword { digest: HEXUPPER.encode(digest(&SHA256, &salted).as_ref()), salt }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use relupd_core::samples;
    use relupd_core::state::rollout::Phase;
    use relupd_core::state::secret::SecretVersion;
    use relupd_net::identity::SealingSecret;
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    #[test]
    fn the_salt_follows_the_password() {
        // This is the SHA-256 of "abc".
        let expected = "BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD";
        assert_eq!(hash(b"ab", "c".to_owned()).digest, expected);
    }

    #[test]
    fn an_earlier_password_is_not_kept_if_the_secret_is_missing_or_cannot_be_opened() {
        let mut state = samples::cluster_with(samples::rollout(Phase::Completed, []));
        let mut app = state.apps.remove(&samples::app()).unwrap();
        let proxy = Proxy { password_secret: Some("DOOR".to_owned()), ..Proxy::default() };
        let secrets = SecretKeeper::new(samples::node(1), SealingSecret::from_bytes([1; 32]).into());
        let mut password = SitePassword::new(secrets);
        let mut problem = |app: &App| {
            password.last = Some(Ok(hash(b"earlier", salt_of(b"earlier"))));
            assert!(password.of(app, &proxy).is_none());
            password.problem().unwrap().text
        };
        assert!(problem(&app).contains("is not set"));

        let unsealed = SecretVersion {
            value: vec![0; 80],
            keys: BTreeMap::new(),
            set_at: Timestamp::UNIX_EPOCH,
            former_readers: BTreeSet::new(),
            origin: Default::default(),
        };
        app.secrets.entry("DOOR".to_owned()).or_default().insert(1, Arc::new(unsealed));
        app.spec.secrets.insert("DOOR".to_owned(), 1);
        assert!(problem(&app).contains("cannot be decrypted"));
    }
}
