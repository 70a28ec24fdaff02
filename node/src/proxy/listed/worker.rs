//! Brings the listed names of the running worker in line with the files.

use crate::proxy::files::Files;
use crate::proxy::master::Master;
use crate::proxy::names::{LISTED_CERTIFICATES, LISTED_MAP};
use relupd_core::Message;
use std::collections::BTreeSet;

/// What a worker is known to have.
#[derive(Default)]
pub(super) struct LoadedNames {
    worker: Option<u32>,
    certificates: BTreeSet<String>,
    /// `None` if it is unknown.
    map: Option<String>,
}

impl LoadedNames {
    /// Old workers accept no connections, so only the current one is changed.
    pub(super) async fn update(
        &mut self,
        master: &Master,
        files: &Files,
        worker: u32,
        certificates: &BTreeSet<String>,
        map: String,
    ) -> Result<(), Message> {
        // If this fails halfway, the next call asks the worker again.
        if self.worker.take() != Some(worker) {
            // A worker from before the first list lacks it. Its successor will read the files.
            let Some(listed) = master.certificates(worker, LISTED_CERTIFICATES).await? else { return Ok(()) };
            *self = Self { worker: None, certificates: listed, map: None };
        }
        // The map comes after the certificates, because it turns on the redirect to HTTPS. One certificate that the worker
        // rejects must not keep it from the others, or from new names.
        let mut result = Ok(());
        for file in Vec::from_iter(certificates.difference(&self.certificates).cloned()) {
            let pem = files.read_certificate(&file).await?;
            match master.add_certificate(worker, LISTED_CERTIFICATES, &file, &pem).await? {
                true => drop(self.certificates.insert(file)),
                false => result = Err(format!("the proxy did not accept the certificate in {file}").into()),
            }
        }
        if self.map.as_ref() != Some(&map) {
            master.replace_map(worker, LISTED_MAP, &map).await?;
            self.map = Some(map);
        }
        for file in Vec::from_iter(self.certificates.extract_if(.., |file| !certificates.contains(file))) {
            master.remove_certificate(worker, LISTED_CERTIFICATES, &file).await?;
        }
        self.worker = Some(worker);
        result
    }
}
