//! The listed names and certificates that the cluster wants a proxy to serve.

use crate::cluster::SecretKeeper;
use crate::proxy::names::LISTED_SUFFIX;
use crate::proxy::syntax::is_word;
use jiff::Timestamp;
use relupd_core::Message;
use relupd_core::ids::{AppName, Digest};
use relupd_core::state::ClusterState;
use relupd_core::state::app::https::KeyId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) struct WantedNames {
    state: Arc<ClusterState>,
    /// Each app's names, with the file of each one's certificate.
    apps: BTreeMap<AppName, Vec<(String, Option<String>)>>,
    /// The app and the name of each file. A file is named after its content, so a renewal is another file.
    files: BTreeMap<String, (AppName, String)>,
}

impl WantedNames {
    /// An expired certificate is left out, because it could hide a valid one from the spec.
    pub(super) fn of(
        state: Arc<ClusterState>,
        served: &BTreeSet<AppName>,
        serves_https: bool,
        now: Timestamp,
    ) -> Self {
        let mut apps = BTreeMap::new();
        let mut files = BTreeMap::new();
        for app in served.iter().filter_map(|app| state.apps.get(app)) {
            let has_https = serves_https && app.proxy().is_some_and(|proxy| proxy.https.is_some());
            let mut names = Vec::new();
            for (name, known) in app.listed.names.iter().filter(|(name, _)| is_word(name)) {
                let certificate = known.valid_certificate(now).filter(|_| has_https);
                let file = certificate
                    .map(|valid| format!("{}{LISTED_SUFFIX}", Digest::of(valid.leaf.as_bytes()).short()));
                files.extend(file.clone().map(|file| (file, (app.name().clone(), name.clone()))));
                names.push((name.clone(), file));
            }
            apps.insert(app.name().clone(), names);
        }
        Self { state, apps, files }
    }

    /// Whether the proxy's configuration uses the names.
    pub(super) fn has_apps(&self) -> bool {
        !self.apps.is_empty()
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    pub(super) fn has(&self, file: &str) -> bool {
        self.files.contains_key(file)
    }

    /// The chain and the key for one of the files. `keys` keeps those that were decrypted before.
    pub(super) fn pem(
        &self,
        file: &str,
        secrets: &SecretKeeper,
        keys: &mut BTreeMap<KeyId, Result<String, Message>>,
    ) -> Result<String, Message> {
        let (app, name) = &self.files[file];
        let app = &self.state.apps[app];
        let certificate = app.listed.names[name].certificate.as_ref();
        let (certificate, chain) =
            certificate.zip(app.listed.chain(name)).ok_or("a stored chain is incomplete")?;
        let key = keys.entry(certificate.key).or_insert_with(|| secrets.open_https_key(app, certificate.key));
        Ok(chain.pem + &key.clone()?)
    }

    /// The content of the map, if the proxy has these files.
    pub(super) fn map(&self, usable: &BTreeSet<String>) -> String {
        let mut text = String::new();
        for (app, names) in &self.apps {
            for (name, file) in names {
                let is_secure = file.as_ref().is_some_and(|file| usable.contains(file));
                text.extend([name.as_str(), " ", app.as_str(), if is_secure { "/https\n" } else { "\n" }]);
            }
        }
        text
    }
}
