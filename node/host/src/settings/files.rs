//! The files that hold an app's settings. They are stored under the release root, so that the app can boot without the
//! daemon. Only relupd and the app's group can read them.

use super::pointers::Pointers;
use super::start::{Environment, HostSnapshot, StartSettings};
use crate::files::{AtPath as _, PathError, blocking, read_optional};
use relupd_core::driver::{DriverError, Revision};
use relupd_core::ids::{ReleaseVersion, SettingsId};
use relupd_core::message;
use relupd_sys::durable;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Mutex;

/// The contents of `versions/.settings`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    pointers: Pointers,
    /// For starts without the daemon. Has an entry for all settings that a pointer refers to.
    boots: BTreeMap<SettingsId, BootSettings>,
    /// The settings whose secrets the app's user stores. That user must delete them when they are no longer needed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    with_secrets: BTreeSet<SettingsId>,
}

/// What a unit needs to start an app without the daemon.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootSettings {
    /// The spec's variables, except for those that hold secrets.
    pub environment: Environment,
    pub host: HostSnapshot,
    /// The names of the variables that hold secrets. The app's user stores their values.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub secrets: BTreeSet<String>,
}

/// The paths of one app's settings.
#[derive(Clone, Debug)]
pub struct SettingsFiles {
    stored: PathBuf,
    /// In the run directory, which a reboot empties.
    trial: PathBuf,
    /// Serializes writes: the daemon also writes when it first inspects an app, possibly during a step.
    changing: Arc<Mutex<()>>,
}

impl SettingsFiles {
    pub fn new(root: &Path, run: &Path) -> Self {
        Self {
            stored: root.join("versions").join(".settings"),
            trial: run.join("settings"),
            changing: Arc::default(),
        }
    }

    fn read(&self) -> Result<Stored, PathError> {
        let broken = |path: &Path, error: serde_json::Error| PathError {
            path: path.to_owned(),
            source: io::Error::other(message!(
                "the file is corrupt ({error})"; hint: "delete it, then run `relupctl node repair NODE`"
            )),
        };
        let stored = read_optional(&self.stored).at(&self.stored)?;
        let mut stored: Stored = match stored {
            Some(text) => serde_json::from_slice(&text).map_err(|error| broken(&self.stored, error))?,
            None => Stored::default(),
        };
        let trial = read_optional(&self.trial).at(&self.trial)?;
        // A torn trial file is ignored, because the permanent revision can always boot.
        stored.pointers.trial = trial.and_then(|text| serde_json::from_slice(&text).ok());
        Ok(stored)
    }

    fn write(&self, stored: &Stored) -> Result<(), PathError> {
        let directory = self.stored.parent().unwrap_or(Path::new("/"));
        crate::files::ensure_directory(directory, 0o755).at(directory)?;
        let text = serde_json::to_vec(stored).expect("it contains only strings and numbers");
        durable::replace(&self.stored, &text, 0o640).at(&self.stored)
    }

    async fn load(&self) -> Result<Stored, DriverError> {
        let files = self.clone();
        blocking("read the app's settings", move || files.read()).await
    }

    /// Reads the stored settings, and writes them back if `edit` returns true.
    async fn update(
        &self,
        edit: impl FnOnce(&mut Stored) -> bool + Send + 'static,
    ) -> Result<(), DriverError> {
        let files = self.clone();
        let _changing = self.changing.lock().await;
        blocking("write the app's settings", move || {
            let mut stored = files.read()?;
            if edit(&mut stored) { files.write(&stored) } else { Ok(()) }
        })
        .await
    }

    /// Stores the settings for a boot without the daemon.
    pub async fn keep(&self, settings: &StartSettings) -> Result<(), DriverError> {
        let id = settings.id;
        let boot = BootSettings {
            environment: settings.encoded_environment(),
            host: settings.host,
            secrets: settings.secrets.keys().cloned().collect(),
        };
        self.update(move |stored| stored.boots.insert(id, boot.clone()) != Some(boot)).await
    }

    /// The stored settings that need secrets, and those whose secrets the app's user has stored.
    pub(super) async fn with_secrets(
        &self,
    ) -> Result<(BTreeSet<SettingsId>, BTreeSet<SettingsId>), DriverError> {
        let Stored { boots, with_secrets, .. } = self.load().await?;
        let needed = boots.into_iter().filter(|(_, boot)| !boot.secrets.is_empty()).map(|(id, _)| id);
        Ok((needed.collect(), with_secrets))
    }

    pub(super) async fn handed_over(&self, with_secrets: BTreeSet<SettingsId>) -> Result<(), DriverError> {
        self.update(move |stored| {
            let is_new = stored.with_secrets != with_secrets;
            stored.with_secrets = with_secrets;
            is_new
        })
        .await
    }

    /// Removes the settings pointer of a removed version.
    pub async fn forget(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        let version = version.clone();
        self.update(move |stored| stored.pointers.permanent.remove(&version).is_some()).await
    }

    /// The settings of this version's next start; `None` if they have no number.
    pub(crate) fn next_start(
        &self,
        version: &ReleaseVersion,
    ) -> Result<Option<(SettingsId, BootSettings)>, PathError> {
        let Stored { pointers, mut boots, .. } = self.read()?;
        let settings = pointers.start_of(pointers.next_start(version));
        Ok(boots.remove(&settings).map(|boot| (settings, boot)))
    }

    pub async fn pointers(&self) -> Result<Pointers, DriverError> {
        Ok(self.load().await?.pointers)
    }

    /// Also removes environments that no pointer refers to.
    pub(super) async fn write_pointers(&self, pointers: &Pointers) -> Result<(), DriverError> {
        let pointers = pointers.clone();
        self.update(move |stored| {
            let booted =
                pointers.permanent.values().chain(pointers.trial.iter().map(|trial| &trial.settings));
            let needed: Vec<SettingsId> = booted
                .chain([&SettingsId::UNNUMBERED])
                .map(|settings| pointers.start_of(*settings))
                .collect();
            stored.boots.retain(|settings, _| settings.is_unnumbered() || needed.contains(settings));
            stored.pointers = pointers;
            true
        })
        .await
    }

    pub async fn write_trial(&self, trial: Option<&Revision>) -> Result<(), DriverError> {
        let (path, trial) = (self.trial.clone(), trial.cloned());
        blocking("write the trial's settings", move || match trial {
            Some(trial) => {
                let text = serde_json::to_vec(&trial).expect("a revision is a string");
                durable::replace(&path, &text, 0o644).at(&path)
            }
            None => durable::remove(&path).at(&path),
        })
        .await
    }
}
