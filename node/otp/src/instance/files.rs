//! Keeps the copies of a release's files in step with a running VM. A VM that starts gets them from `relupd launch`.

use crate::error::Result;
use crate::launcher::rehearsal::ScriptArgs;
use crate::observe::observer::Observer;
use crate::root::copies;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use relupd_core::driver::DriverError;
use relupd_core::ids::ReleaseVersion;
use relupd_core::{Message, chain};
use relupd_host::files::blocking;
use relupd_host::service::Service;
use relupd_host::service::job::Job;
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
        if self.are_needed().await? { self.copy(version).await } else { Ok(()) }
    }

    /// Call this when the app continues with an earlier VM or version. It only logs a failure, which must not stop a
    /// rollback.
    pub(crate) async fn follow_running(&self) {
        let followed = async {
            if self.are_needed().await?
                && let Some(version) = self.observer.observation().await?.version()
            {
                self.copy(version).await?;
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

    async fn are_needed(&self) -> Result<bool> {
        let layout = self.root.layout.clone();
        blocking(WHAT, move || copies::are_needed(&layout)).await
    }

    async fn copy(&self, version: &ReleaseVersion) -> Result<()> {
        let ErlangSettings { app, root, run_directory, home, relupd, .. } = (*self.settings).clone();
        let words = ScriptArgs { app, root, run_directory, release: version.clone(), home }.words();
        let job = Job {
            program: relupd,
            arguments: ["copy-files".into()].into_iter().chain(words).collect(),
            user: self.settings.jobs_user(),
            ..Job::default()
        };
        let copied = self.service.job(job, TIMEOUT).await;
        copied.map(drop).map_err(|error| DriverError::Failed { what: WHAT, reason: Message::of(&error) })
    }
}
