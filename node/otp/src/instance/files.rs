//! Keeps the copies of a release's files in step with a running VM. A VM that starts gets them from `relupd launch`.

use crate::error::Result;
use crate::launcher::copy_files::{CopyAction, CopyArgs};
use crate::launcher::rehearsal::ScriptArgs;
use crate::observe::observer::Observer;
use crate::root::copies;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use relupd_core::driver::DriverError;
use relupd_core::ids::ReleaseVersion;
use relupd_core::message::escaped;
use relupd_core::{Message, chain};
use relupd_host::files::blocking;
use relupd_host::service::Service;
use std::sync::Arc;
use std::time::Duration;

const WHAT: &str = "copy the release's files to the working directory";

const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct WorkingFiles {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) observer: Arc<Observer>,
}

impl WorkingFiles {
    pub(crate) async fn switch_to(&self, version: &ReleaseVersion) -> Result<()> {
        if self.are_needed().await? { self.run(CopyAction::Update, version).await.map(drop) } else { Ok(()) }
    }

    /// Call this when the app continues with an earlier VM or version. It only logs a failure, which must not stop a
    /// rollback.
    pub(crate) async fn follow_running(&self) {
        let followed = async {
            if self.are_needed().await?
                && let Some(version) = self.observer.observation().await?.version()
            {
                self.run(CopyAction::Update, version).await?;
            }
            Ok::<_, DriverError>(())
        };
        if let Err(error) = followed.await {
            tracing::warn!(
                app = %self.settings.app,
                error = chain(&error),
                "the working directory may have the files of another release until the app restarts"
            );
        }
    }

    /// The files that this version changes, but that were also changed on this host.
    pub(crate) async fn conflicts(&self, version: &ReleaseVersion) -> Result<Vec<String>> {
        if !self.are_needed().await? {
            return Ok(Vec::new());
        }
        let found = self.run(CopyAction::Check, version).await?;
        Ok(found.lines().filter(|line| !line.is_empty()).map(escaped).collect())
    }

    async fn are_needed(&self) -> Result<bool> {
        let layout = self.root.layout.clone();
        blocking(WHAT, move || copies::are_needed(&layout)).await
    }

    async fn run(&self, action: CopyAction, version: &ReleaseVersion) -> Result<String> {
        let ErlangSettings { app, root, run_directory, home, relupd, .. } = (*self.settings).clone();
        let script = ScriptArgs { app, root, run_directory, release: version.clone(), home };
        let job = CopyArgs { action, script }.job(relupd, self.settings.jobs_user());
        let copied = self.service.job(job, TIMEOUT).await;
        copied.map_err(|error| DriverError::Failed { what: WHAT, reason: Message::of(&error) })
    }
}
