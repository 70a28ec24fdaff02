//! Reads an app's crash dumps through jobs that run as its user.

use crate::launcher::dumps::CrashDump;
use data_encoding::BASE64;
use relupd_core::Message;
use relupd_core::driver::DriverError;
use relupd_host::redact::Redactor;
use relupd_host::service::job::{Job, JobError};
use relupd_host::service::output::printable;
use relupd_host::tasks::TaskHost;
use std::time::Duration;

const JOB_TIMEOUT: Duration = Duration::from_secs(20);

/// Oldest first.
pub async fn list(host: &TaskHost) -> Result<Vec<CrashDump>, DriverError> {
    let mut dumps: Vec<CrashDump> =
        serde_json::from_str(&examine(host, &[]).await?).map_err(|error| failed(error.to_string().into()))?;
    let redactor = Redactor::of(host.app.as_str());
    redactor.add_variables(
        host.service.last_launch(host.app.as_str()).await?.iter().flat_map(|launch| &launch.environment),
    );
    for dump in &mut dumps {
        dump.slogan = printable(&redactor.mask(&dump.slogan));
    }
    Ok(dumps)
}

/// Empty at the end of the dump.
pub async fn read_part(host: &TaskHost, name: &str, from: u64) -> Result<Vec<u8>, DriverError> {
    let encoded = examine(host, &["--", name, &from.to_string()]).await?;
    BASE64.decode(encoded.as_bytes()).map_err(|error| failed(error.to_string().into()))
}

async fn examine(host: &TaskHost, own: &[&str]) -> Result<String, DriverError> {
    let common = ["postmortem".into(), host.app.as_str().into(), host.home.clone().into()];
    let job = Job {
        program: host.relupd.clone(),
        arguments: common.into_iter().chain(own.iter().map(Into::into)).collect(),
        user: host.user.as_ref().map(|user| (user.uid, user.gid)),
        ..Job::default()
    };
    host.service.job(job, JOB_TIMEOUT).await.map_err(|error| match error {
        JobError::Ended { output, .. } => failed(Message::from_line(&output)),
        error => failed(Message::of(&error)),
    })
}

fn failed(reason: Message) -> DriverError {
    DriverError::Failed { what: "read the crash dumps", reason }
}
