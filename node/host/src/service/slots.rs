//! An app's two slots as the service manager sees them: two instances, and a record of which one is current.

use super::job::{Job, JobError};
use super::{Launch, PreviousLaunch, Service, ServiceState};
use crate::files::read_optional;
use crate::redact::Redactor;
use async_trait::async_trait;
use relupd_core::driver::ServiceError;
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_core::slots::{Slot, Slots};
use relupd_sys::durable;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Holds a process's slot. May be unset in slot a.
pub const SLOT_VARIABLE: &str = "RELUPD_LIFE";

/// The suffix of the instance name in slot b. App names cannot contain dots.
const OF_B: &str = ".b";

/// The name of the app's instance in this slot.
pub fn instance(app: &str, slot: Slot) -> String {
    match slot {
        Slot::A => app.to_owned(),
        Slot::B => format!("{app}{OF_B}"),
    }
}

pub(super) fn app_of(instance: &str) -> &str {
    instance.strip_suffix(OF_B).unwrap_or(instance)
}

pub(super) fn slot_of(instance: &str) -> Slot {
    if instance.ends_with(OF_B) { Slot::B } else { Slot::A }
}

/// The record in the app's run directory. An app that has only ever used slot a has no file.
#[derive(Clone, Debug)]
pub struct SlotsFile(PathBuf);

impl SlotsFile {
    #[must_use]
    pub fn new(run_directory: &Path, app: &AppName) -> Self {
        Self::within(&run_directory.join(app.as_str()))
    }

    pub fn within(run: &Path) -> Self {
        Self(run.join("lives"))
    }

    /// A corrupt record is ignored. If an instance is running in slot b, it is stopped when it connects.
    pub fn read(&self) -> Result<Slots, ServiceError> {
        let text =
            read_optional(&self.0).map_err(|source| ServiceError::Io { path: self.0.clone(), source })?;
        Ok(text
            .and_then(|text| {
                serde_json::from_slice(&text).ok_or_debug("the record of an app's slots is corrupt")
            })
            .unwrap_or_default())
    }

    /// For read-only callers: falls back to slot a.
    pub fn current(&self) -> Slot {
        self.read().ok_or_debug("cannot read an app's slots").unwrap_or_default().current
    }

    pub fn write(&self, slots: &Slots) -> Result<(), ServiceError> {
        let text = serde_json::to_vec(slots).expect("it contains only strings");
        let written = match *slots == Slots::default() {
            true => durable::remove(&self.0),
            false => durable::replace(&self.0, &text, 0o644),
        };
        written.map_err(|source| ServiceError::Io { path: self.0.clone(), source })
    }
}

/// A service that acts on the app's current slot. Instances that predate numbered settings always ran in slot a.
pub struct CurrentSlot {
    both: Arc<dyn Service>,
    record: SlotsFile,
    redactor: Redactor,
}

impl CurrentSlot {
    #[must_use]
    pub fn of(both: Arc<dyn Service>, record: SlotsFile, app: &AppName) -> Arc<dyn Service> {
        Arc::new(Self { both, record, redactor: Redactor::of(app.as_str()) })
    }

    fn instance(&self, app: &str) -> Result<String, ServiceError> {
        Ok(instance(app, self.record.read()?.current))
    }
}

#[async_trait]
impl Service for CurrentSlot {
    async fn start(&self, launch: &Launch) -> Result<(), ServiceError> {
        let mut launch = Launch { instance: self.instance(&launch.instance)?, ..launch.clone() };
        if slot_of(&launch.instance) == Slot::B {
            launch.environment.insert(SLOT_VARIABLE.to_owned(), Slot::B.to_string());
        }
        self.both.start(&launch).await
    }

    async fn stop(&self, app: &str, grace: Duration) -> Result<(), ServiceError> {
        self.both.stop(&self.instance(app)?, grace).await
    }

    async fn save_previous(&self, version: &ReleaseVersion, planned: &Launch) -> Result<(), ServiceError> {
        self.both.save_previous(version, planned).await
    }

    async fn save_found(&self, found: PreviousLaunch) -> Result<(), ServiceError> {
        self.both.save_found(found).await
    }

    async fn previous(&self, app: &str) -> Result<Option<PreviousLaunch>, ServiceError> {
        self.both.previous(app).await
    }

    async fn last_launch(&self, app: &str) -> Result<Option<Launch>, ServiceError> {
        self.both.last_launch(&self.instance(app)?).await
    }

    async fn forget_previous(&self, app: &str) -> Result<(), ServiceError> {
        self.both.forget_previous(app).await
    }

    /// Acts on both slots, because the other one has a record of its own.
    async fn forget_launch(&self, app: &str) -> Result<(), ServiceError> {
        self.both.forget_launch(&instance(app, Slot::A)).await?;
        self.both.forget_launch(&instance(app, Slot::B)).await
    }

    async fn former_address(&self, app: &str) -> Result<Option<IpAddr>, ServiceError> {
        self.both.former_address(&self.instance(app)?).await
    }

    fn user(&self, app: &str) -> Option<Option<String>> {
        self.both.user(&instance(app, self.record.current()))
    }

    async fn own_variables(&self) -> Result<BTreeMap<String, String>, ServiceError> {
        self.both.own_variables().await
    }

    async fn may_use_low_ports(&self, user: Option<&str>) -> Result<bool, ServiceError> {
        self.both.may_use_low_ports(user).await
    }

    async fn job(&self, job: Job, timeout: Duration) -> Result<String, JobError> {
        let declared = if job.hides_values { self.redactor.declared() } else { job.declared };
        self.both.job(Job { declared, ..job }, timeout).await.map_err(|error| match error {
            JobError::Ended { status, output } => {
                JobError::Ended { status, output: self.redactor.mask(&output) }
            }
            error => error,
        })
    }

    async fn mask(&self, app: &str, text: &str) -> Option<String> {
        let launch = self.last_launch(app).await.ok_or_debug("cannot read the variables to mask")?;
        self.redactor.add_variables(launch.iter().flat_map(|launch| &launch.environment));
        self.both.mask(app, text).await
    }

    async fn redirect(&self, app: &str) -> Result<(), ServiceError> {
        self.both.redirect(app).await
    }

    async fn last_output(&self, app: &str) -> String {
        self.both.last_output(&instance(app, self.record.current())).await
    }

    async fn state(&self, app: &str) -> Result<ServiceState, ServiceError> {
        self.both.state(&self.instance(app)?).await
    }
}

/// The prefix of the app units that the package installs.
pub(crate) const APP_UNITS: &str = "relupd-app@";

/// The prefix of the units for slot b.
pub(crate) const SECOND_UNITS: &str = "relupd-app-b@";

/// The app's unit for slot b.
pub(crate) fn second_unit(app: &AppName) -> String {
    format!("{SECOND_UNITS}{app}.service")
}
