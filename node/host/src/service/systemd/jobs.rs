//! Errands where systemd starts the app. The daemon itself runs nothing of a release there.
//!
//! The daemon starts an instance of `relupd-run@.service`, whose user only root can set. That calls at the app's own
//! socket and takes an errand; then it calls again, to take another one beside it. It ends when no errand has come for a
//! while, and when the host's own variables have changed, which systemd reads at its start. What outlives the daemon keeps
//! the unit, and the next daemon finds it there.

use super::SystemdService;
use crate::service::STATE_DIRECTORIES;
use crate::service::job::{Job, JobError};
use serde::{Deserialize, Serialize};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

/// How long the unit may take to start, and to take an errand.
const TAKEN_WITHIN: Duration = Duration::from_secs(20);

/// A unit that ends in the moment in which it is needed is started once more after this time.
const START_AGAIN: Duration = Duration::from_millis(200);

/// The socket in the app's run directory. Only relupd can write there, and only the app can enter.
pub(crate) fn socket(run: &Path) -> PathBuf {
    run.join("errands.sock")
}

/// What the unit answers, one on each line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// It begins. Without this, another call may take the errand.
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
    pub(super) async fn run_job(&self, job: Job, patience: Duration) -> Result<String, JobError> {
        let failed = |source| JobError::Start { program: socket(&self.run), source };
        let asked = serde_json::to_vec(&job).map_err(|error| failed(error.into()))?;
        let handing_over = async {
            loop {
                // One that waited may have left meanwhile.
                if let Some(caller) = hand_over(self.caller().await?, &asked).await {
                    return Ok(caller);
                }
            }
        };
        let taken = tokio::time::timeout(TAKEN_WITHIN, handing_over).await;
        let mut caller = taken.map_err(|_| JobError::Nobody {
            reason: format!("relupd-run@{0} takes nothing; see `journalctl -u relupd-run@{0}`", self.app),
        })??;
        let answer = tokio::time::timeout(patience, next(&mut caller)).await;
        match answer.map_err(|_| JobError::TimedOut { after: patience })?.map_err(JobError::Lost)? {
            Answer::Done { output } => Ok(output),
            Answer::Ended { status, output } => Err(JobError::Ended { status, output }),
            Answer::NotRun { reason } => Err(JobError::Nobody { reason }),
            Answer::Taken => Err(failed(io::ErrorKind::InvalidData.into())),
        }
    }

    /// The next call from the app's unit, which is started if it does not run.
    async fn caller(&self) -> Result<UnixStream, JobError> {
        let listening = Arc::clone(self.bus.jobs.lock().await.entry(self.app.clone()).or_default());
        let mut listening = listening.lock().await;
        let path = socket(&self.run);
        let failed = |source| JobError::Start { program: path.clone(), source };
        // The directory may have been made anew.
        let listener = match listening.take().filter(|_| path.exists()) {
            Some(listener) => listener,
            None => {
                let _old = std::fs::remove_file(&path);
                let listener = UnixListener::bind(&path).map_err(failed)?;
                std::fs::set_permissions(&path, Permissions::from_mode(0o666)).map_err(failed)?;
                listener
            }
        };
        let listener = &*listening.insert(listener);
        let unit = format!("relupd-run@{}.service", self.app);
        if let Ok(called) = tokio::time::timeout(Duration::ZERO, self.accept(listener)).await {
            return called.map_err(failed);
        }
        loop {
            self.start_unit(&unit).await.map_err(|error| JobError::Nobody {
                reason: format!(
                    "{unit} does not start ({error}): run `relupctl app setup {}` as root on this node",
                    self.app
                ),
            })?;
            if let Ok(called) = tokio::time::timeout(START_AGAIN, self.accept(listener)).await {
                return called.map_err(failed);
            }
        }
    }

    /// The next call from the app's user. Its group may reach the socket, too, and errands have secrets.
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

/// Returns the caller once it has taken the errand.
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
