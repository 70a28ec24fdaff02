//! Reads an app's crash dumps through jobs that run as its user.

use crate::launcher::dumps::CrashDump;
use crate::redact::Redactor;
use crate::service::job::{Job, JobError};
use crate::service::output::last_lines;
use crate::tasks::TaskHost;
use data_encoding::BASE64;
use relupd_core::chain;
use relupd_core::driver::DriverError;
use std::time::Duration;

const JOB_TIMEOUT: Duration = Duration::from_secs(20);

impl TaskHost {
    /// Oldest first.
    pub async fn dumps(&self) -> Result<Vec<CrashDump>, DriverError> {
        let mut dumps: Vec<CrashDump> =
            serde_json::from_str(&self.examine(&[]).await?).map_err(|error| failed(error.to_string()))?;
        let redactor = Redactor::of(self.app.as_str());
        redactor.add_variables(
            self.service.last_launch(self.app.as_str()).await?.iter().flat_map(|launch| &launch.environment),
        );
        for dump in &mut dumps {
            dump.slogan = last_lines(&redactor.mask(&dump.slogan)).unwrap_or_default();
        }
        Ok(dumps)
    }

    /// Empty at the end of the dump.
    pub async fn part_of_dump(&self, name: &str, from: u64) -> Result<Vec<u8>, DriverError> {
        let encoded = self.examine(&["--", name, &from.to_string()]).await?;
        BASE64.decode(encoded.as_bytes()).map_err(|error| failed(error.to_string()))
    }

    async fn examine(&self, own: &[&str]) -> Result<String, DriverError> {
        let common = ["postmortem".into(), self.app.as_str().into(), self.home.clone().into()];
        let job = Job {
            program: self.relupd.clone(),
            arguments: common.into_iter().chain(own.iter().map(Into::into)).collect(),

            user: self.user.as_ref().map(|user| (user.uid, user.gid)),
            ..Job::default()
        };
        self.service.job(job, JOB_TIMEOUT).await.map_err(|error| match error {
            JobError::Ended { output, .. } => failed(output),
            error => failed(chain(&error)),
        })
    }
}

fn failed(reason: String) -> DriverError {
    DriverError::Failed { what: "read the crash dumps", reason }
}
