//! Decrypts the certificates that an app's domains are served with.

use super::site::Served;
use crate::cluster::SecretKeeper;
use jiff::Timestamp;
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
        now: Timestamp,
    ) -> BTreeMap<String, Served> {
        let mut all: BTreeMap<String, Served> = BTreeMap::new();
        for domain in domains {
            let Some(certificate) = domain.served else { continue };
            // A domain may be longer than a file name.
            let name =
                if domain.is_own { "own".to_owned() } else { Digest::of(domain.name.as_bytes()).short() };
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
            let pem = earlier.and_then(|known| known.pem.clone()).or_else(open);
            let served = Served {
                domain: domain.name.to_owned(),
                others: Vec::new(),
                is_own: domain.is_own,
                // Without the key, the proxy keeps the file that it has, and that certificate may have expired.
                is_valid: pem.is_some() && domain.is_valid(now),
                key,
                pem,
            };
            all.insert(file, served);
        }
        self.last.clone_from(&all);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;
    use relupd_core::state::app::https::{Chain, SiteCertificate};
    use relupd_core::state::rollout::Phase;
    use relupd_net::identity::SealingSecret;
    use std::collections::BTreeSet;

    #[test]
    fn a_renewal_whose_key_cannot_be_opened_is_not_valid() {
        let file = "shop.own.pem";
        let state = samples::cluster_with(samples::rollout(Phase::Completed, []));
        let app = &state.apps[&samples::app()];
        let secrets = SecretKeeper::new(samples::node(1), SealingSecret::from_bytes([1; 32]).into());
        let mut opened = OpenedCertificates::new(secrets);
        // The app has no sealed keys, so only this one is available.
        opened.last.insert(file.to_owned(), Served { key: 1, pem: Some("old".into()), ..Served::default() });
        for (key, is_valid) in [(1, true), (2, false)] {
            let chain = Chain {
                pem: String::new(),
                names: BTreeSet::new(),
                issuer: String::new(),
                not_before: Timestamp::UNIX_EPOCH,
                not_after: Timestamp::MAX,
            };
            let certificate = SiteCertificate { chain, key };
            let domain = Domain {
                name: "shop.example.com",
                served: Some(&certificate),
                is_own: true,
                acme: None,
                issued: None,
                request: None,
            };
            let served = opened.of(app, &[domain], Timestamp::UNIX_EPOCH);
            assert_eq!(served[file].is_valid, is_valid, "key {key}");
        }
    }
}
