//! Decrypts the certificates that an app's domains are served with.

use super::site::Served;
use crate::cluster::SecretKeeper;
use jiff::Timestamp;
use relupd_core::https;
use relupd_core::ids::Digest;
use relupd_core::spec::Proxy;
use relupd_core::state::app::App;
use std::collections::BTreeMap;

pub(super) struct OpenedCertificates {
    secrets: SecretKeeper,
    /// Routes are decided several times a second, and a key is decrypted only once.
    last: BTreeMap<String, Served>,
}

impl OpenedCertificates {
    pub(super) const fn new(secrets: SecretKeeper) -> Self {
        Self { secrets, last: BTreeMap::new() }
    }

    pub(super) fn of(&mut self, app: &App, proxy: &Proxy, now: Timestamp) -> BTreeMap<String, Served> {
        let mut all = BTreeMap::new();
        for domain in https::domains(&app.https, proxy, now) {
            let Some(certificate) = domain.served else { continue };
            // A domain may be longer than a file name.
            let (name, key) = (Digest::of(domain.name.as_bytes()).short(), certificate.key);
            let file = format!("{}.{name}.pem", app.name());
            let known =
                self.last.get(&file).filter(|known| known.key == key).and_then(|known| known.pem.clone());
            let open = || {
                Some((certificate.chain.pem.clone() + &self.secrets.open_https_key(app, key).ok()?).into())
            };
            let (is_valid, pem) = (domain.is_valid(now), known.or_else(open));
            all.insert(file, Served { domain: domain.name.to_owned(), is_valid, key, pem });
        }
        self.last.clone_from(&all);
        all
    }
}
