//! Runs jobs for apps that systemd starts. The daemon itself never runs the release's code for these apps.
//!
//! The daemon starts an instance of `relupd-run@.service`, whose user only root can set. The unit connects to the app's
//! socket and receives a job, then connects again for the next one, which runs concurrently. It exits when it is idle,
//! or when the host variables have changed, because systemd reads them only at startup. A job that outlives the daemon
//! keeps the unit running, and the restarted daemon finds it there.

use super::SystemdService;
use crate::service::STATE_DIRECTORIES;
use crate::service::job::{Job, JobError, JobUnit};
use relupd_core::{Message, message};
use serde::{Deserialize, Serialize};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

/// How long the unit may take to start and accept a job.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(60);

/// The delay before starting the unit again, in case it exited just as it was needed.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// The socket in the app's run directory. Only relupd can write there, and only the app can enter.
pub(crate) fn socket(run: &Path, unit: JobUnit) -> PathBuf {
    match unit {
        JobUnit::Run => run.join("errands.sock"),
        JobUnit::Command => run.join("commands.sock"),
    }
}

/// The unit's responses, one per line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The job is starting. Without this response, the job may be sent to another connection.
    Taken,
    Done {
        output: String,
    },
    Ended {
        status: String,
        output: String,
    },
    NotRun {
        reason: String,
    },
}

impl SystemdService {
    pub(super) async fn run_job(&self, job: Job, limit: Duration) -> Result<String, JobError> {
        let failed = |error| JobError::Start { program: socket(&self.run, job.unit), error };
        let request = serde_json::to_vec(&job).map_err(|error| failed(error.into()))?;
        let handing_over = async {
            loop {
                // A queued connection may have closed in the meantime.
                if let Some(caller) = hand_over(self.caller(job.unit).await?, &request).await {
                    return Ok(caller);
                }
            }
        };
        let taken = tokio::time::timeout(ACCEPT_TIMEOUT, handing_over).await;
        let unit = self.job_unit(job.unit);
        let mut caller = taken.map_err(|_| JobError::NotRun {
            reason: message!(
                "{unit} is not accepting jobs"; hint: "see `journalctl -u {unit}`"
            ),
        })??;
        let answer = tokio::time::timeout(limit, next(&mut caller)).await;
        match answer.map_err(|_| JobError::TimedOut { after: limit })?.map_err(JobError::Lost)? {
            Answer::Done { output } => Ok(output),
            Answer::Ended { status, output } => Err(JobError::Ended { status, output }),
            Answer::NotRun { reason } => Err(JobError::NotRun { reason: Message::from_line(&reason) }),
            Answer::Taken => Err(failed(io::ErrorKind::InvalidData.into())),
        }
    }

    fn job_unit(&self, unit: JobUnit) -> String {
        match unit {
            JobUnit::Run => format!("relupd-run@{}.service", self.app),
            JobUnit::Command => format!("relupd-command@{}.service", self.app),
        }
    }

    /// The next connection from the app's job unit, which is started if it is not running.
    async fn caller(&self, unit: JobUnit) -> Result<UnixStream, JobError> {
        let listening = Arc::clone(self.bus.jobs.lock().await.entry((self.app.clone(), unit)).or_default());
        let mut listening = listening.lock().await;
        let path = socket(&self.run, unit);
        let failed = |error| JobError::Start { program: path.clone(), error };
        // The directory may have been recreated.
        let listener = match listening.take() {
            Some(listener) if path.exists() => listener,
            Some(_) | None => {
                let _old = std::fs::remove_file(&path);
                let listener = UnixListener::bind(&path).map_err(failed)?;
                std::fs::set_permissions(&path, Permissions::from_mode(0o666)).map_err(failed)?;
                listener
            }
        };
        let listener = &*listening.insert(listener);
        let unit = self.job_unit(unit);
        if let Ok(called) = tokio::time::timeout(Duration::ZERO, self.accept(listener)).await {
            return called.map_err(failed);
        }
        loop {
            self.start_unit(&unit).await.map_err(|error| JobError::NotRun {
                reason: message!(
                    "cannot start {unit} ({error})";
                    hint: "run `relupctl app setup {}` as root on this node", self.app
                ),
            })?;
            if let Ok(called) = tokio::time::timeout(RESTART_DELAY, self.accept(listener)).await {
                return called.map_err(failed);
            }
        }
    }

    /// Accepts only the app's user, because its group can also reach the socket and jobs contain secrets.
    async fn accept(&self, listener: &UnixListener) -> io::Result<UnixStream> {
        loop {
            let (caller, _) = listener.accept().await?;
            let user = Path::new(STATE_DIRECTORIES).join(self.app.as_str()).metadata()?.uid();
            if caller.peer_cred()?.uid() == user {
                return Ok(caller);
            }
        }
    }
}

pub(crate) type Caller = BufReader<UnixStream>;

/// Returns the connection once the unit has accepted the job.
/// `None` means that it has not, as when an idle unit exits at that moment.
pub(crate) async fn hand_over(caller: UnixStream, job: &[u8]) -> Option<Caller> {
    let mut caller = BufReader::new(caller);
    caller.write_all(job).await.ok()?;
    caller.write_all(b"\n").await.ok()?;
    (next(&mut caller).await.ok()? == Answer::Taken).then_some(caller)
}

pub(crate) async fn next(caller: &mut Caller) -> io::Result<Answer> {
    let mut line = String::new();
    caller.read_line(&mut line).await?;
    Ok(serde_json::from_str(&line)?)
}
