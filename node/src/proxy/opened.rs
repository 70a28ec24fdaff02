//! Decrypts the certificates that an app's domains are served with.

use super::site::Served;
use crate::cluster::SecretKeeper;
use jiff::Timestamp;
use relupd_core::format::{Change, Format};
use relupd_core::https::Domain;
use relupd_core::ids::Digest;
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

    pub(super) fn of(
        &mut self,
        app: &App,
        domains: &[Domain<'_>],
        format: Format,
        now: Timestamp,
    ) -> BTreeMap<String, Served> {
        let mut all: BTreeMap<String, Served> = BTreeMap::new();
        for domain in domains {
            let Some(certificate) = domain.served else { continue };
            // 0.4.0 expects a file for each domain, and can be put back until the format is raised.
            let is_shared = domain.is_own && format.has(Change::Sites);
            // A domain may be longer than a file name.
            let name = if is_shared { "own".to_owned() } else { Digest::of(domain.name.as_bytes()).short() };
            let file = format!("{}.{name}.pem", app.name());
            if let Some(shared) = all.get_mut(&file) {
                shared.others.push(domain.name.to_owned());
                continue;
            }
            let key = certificate.key;
            let earlier = self.last.get(&file).filter(|known| known.key == key);
            let open = || match self.secrets.open_https_key(app, key) {
                Ok(secret) => Some((certificate.chain.pem.clone() + &secret).into()),
                Err(error) => {
                    // Each call tries again, so only the first failure with this key is logged.
                    if earlier.is_none() {
                        tracing::warn!(domain = %domain.name, error = error.line(), "cannot serve the certificate; retrying");
                    }
                    None
                }
            };
            let served = Served {
                domain: domain.name.to_owned(),
                others: Vec::new(),
                is_own: domain.is_own,
                is_valid: domain.is_valid(now),
                key,
                pem: earlier.and_then(|known| known.pem.clone()).or_else(open),
            };
            all.insert(file, served);
        }
        self.last.clone_from(&all);
        all
    }
}
