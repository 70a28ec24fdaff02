//! Errands are short programs that run beside an app, as its user. They try a release's runtime system, complete its
//! configuration, make a relup, or are health checks and hooks. They see nothing of the daemon's environment, and are
//! killed with all that they have started if they take too long.

use super::process::{self, ProcessGroup};
use crate::redact::Redactor;
use crate::variables::START_VARIABLES;
use futures::FutureExt as _;
use futures::future::FusedFuture as _;
use relupd_core::ids::Digest;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};

/// How much of an errand's output is kept, in bytes. The rest is read and dropped, so that the program does not block.
const MAX_OUTPUT: usize = 4 << 20;

/// How much of the output of a failed errand is in the error, in characters.
const TOLD: usize = 600;

/// How long to wait for the rest of the output. A background process may keep it open after the program has ended.
const OUTPUT_PATIENCE: Duration = Duration::from_millis(100);

/// A program to run. It has no `Debug`, because its environment may contain secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Job {
    /// An absolute path.
    pub program: PathBuf,
    /// They must not contain secrets: everybody on the host can read them.
    pub arguments: Vec<OsString>,
    /// The whole environment.
    pub environment: Vec<(OsString, OsString)>,
    /// `None`: the root directory.
    #[serde(default)]
    pub directory: Option<PathBuf>,
    /// Takes environment and directory from this process of the same user.
    #[serde(default)]
    #[serde(rename = "beside")]
    pub app_process: Option<u32>,
    /// User and group, if they are not the daemon's own. Only root can change to others.
    pub user: Option<(u32, u32)>,
    /// It has begun once it prints something, and then outlives the daemon.
    #[serde(default)]
    pub is_detached: bool,
    /// It reads the host's own variables, and needs them as they are now.
    #[serde(default)]
    pub reads_variables: bool,
    /// The error does not show values of the environment, because everybody can read it.
    #[serde(default)]
    pub hides_values: bool,
    /// With `hides_values`: the variables that it may show.
    #[serde(default)]
    pub declared: BTreeSet<Digest>,
}

impl Job {
    /// With the environment and the directory of the process that it runs beside.
    fn placed(self) -> Result<Self, JobError> {
        let Some(pid) = self.app_process else { return Ok(self) };
        let nobody = |reason: String| JobError::Nobody { reason };
        let mut environment = process::variables_of(pid).map_err(|error| nobody(error.to_string()))?;
        if environment.is_empty() {
            return Err(nobody("the app has ended".to_owned()));
        }
        environment.retain(|name, _| !START_VARIABLES.contains(&name.as_str()));
        let environment = environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).ok();
        Ok(Self { environment, directory, ..self })
    }

    /// What its error must not show.
    fn hidden(&self) -> Redactor {
        let text = |text: &OsString| text.to_string_lossy().into_owned();
        let variables = self.environment.iter().filter(|_| self.hides_values);
        let variables: BTreeMap<_, _> = variables.map(|(name, value)| (text(name), text(value))).collect();
        let redactor = Redactor::with_declared(self.declared.clone());
        redactor.add_variables(&variables);
        redactor
    }
}

#[derive(Debug, thiserror::Error)]
pub enum JobError {
    #[error("{source}{}", why_not_found(program, source))]
    Start { program: PathBuf, source: io::Error },
    #[error("it ended with {status}: {output}")]
    Ended { status: String, output: String },
    #[error("it did not end within {}", humantime::format_duration(*after))]
    TimedOut { after: Duration },
    /// It had begun, and may go on.
    #[error("nobody can tell how it has ended: {0}")]
    Lost(io::Error),
    /// Nothing is there that could run it.
    #[error("{reason}")]
    Nobody { reason: String },
}

/// The system has the same error for three mistakes. This tells which one it is.
fn why_not_found(program: &Path, error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound if std::fs::read(program).is_ok_and(|text| text.starts_with(b"#!")) => {
            ": the program in its first line is not there; a script must have the line ends of Unix"
        }
        io::ErrorKind::NotFound if program.to_string_lossy().contains(' ') => {
            ": write the program and each argument as a text of its own"
        }
        _ => "",
    }
}

/// Runs an errand as a child of this process, and returns its output.
///
/// # Errors
/// If it cannot be started, if its exit status is not 0, or if it takes too long.
pub async fn run_here(job: Job, patience: Duration) -> Result<String, JobError> {
    let job = job.placed()?;
    let running = async {
        if job.is_detached {
            // Dropped, it runs on.
            return begin(job).await.map(|_child| String::new());
        }
        let hidden = job.hidden();
        output(start(job)?, &hidden).await
    };
    tokio::time::timeout(patience, running).await.unwrap_or(Err(JobError::TimedOut { after: patience }))
}

/// Starts a detached errand, and waits until it has begun.
pub(crate) async fn begin(job: Job) -> Result<Child, JobError> {
    let hidden = job.hidden();
    let mut child = start(job)?;
    let mut said = [0];
    if let Some(stdout) = &mut child.stdout
        && stdout.read_exact(&mut said).await.is_ok()
    {
        return Ok(child);
    }
    let ended = output(child, &hidden).await;
    Err(ended.err().unwrap_or_else(|| JobError::Nobody { reason: "it ended too early".to_owned() }))
}

/// Starts an errand in a process group of its own.
fn start(job: Job) -> Result<Child, JobError> {
    let Job { program, arguments, environment, directory, user, is_detached, .. } = job;
    let mut command = Command::new(&program);
    command
        .args(arguments)
        .env_clear()
        .envs(environment)
        .current_dir(directory.as_deref().unwrap_or(Path::new("/")))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(!is_detached);
    if let Some((uid, gid)) = user {
        command.uid(uid).gid(gid);
    }
    command.spawn().map_err(|source| JobError::Start { program, source })
}

/// Waits for the end. If this is dropped before, the whole process group is killed. The error does not show the values of
/// `hidden`.
async fn output(mut child: Child, hidden: &Redactor) -> Result<String, JobError> {
    let mut group = ProcessGroup::of(&child);
    let (mut output, mut errors) = (Vec::new(), Vec::new());
    let status = {
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let reading = async { tokio::join!(drain(stdout, &mut output), drain(stderr, &mut errors)) };
        let mut reading = pin!(reading.fuse());
        let status = loop {
            tokio::select! {
                status = child.wait() => break status,
                _ = &mut reading, if !reading.is_terminated() => {}
            }
        };
        group.has_ended();
        if !reading.is_terminated() {
            // Late output is worth little, and its absence is no failure.
            let _late = tokio::time::timeout(OUTPUT_PATIENCE, &mut reading).await;
        }
        status.map_err(|error| JobError::Nobody { reason: error.to_string() })?
    };
    let text = String::from_utf8_lossy(&output).into_owned();
    if status.success() {
        return Ok(text);
    }
    let said = format!("{} {}", text.trim(), String::from_utf8_lossy(&errors).trim());
    let output = hidden.mask(end_of(said.trim()));
    Err(JobError::Ended { status: status.to_string(), output })
}

/// The end of the output tells why it failed. A word that is cut is left out, because a short rest of a secret could not be
/// recognized.
fn end_of(said: &str) -> &str {
    let Some((begins, _)) = said.char_indices().rev().nth(TOLD) else { return said };
    said[begins..].split_once(char::is_whitespace).map_or(&said[begins..], |(_, rest)| rest)
}

/// Reads to the end, and keeps the beginning.
async fn drain(stream: Option<impl AsyncRead + Unpin>, kept: &mut Vec<u8>) {
    let Some(mut stream) = stream else { return };
    let mut buffer = vec![0; 8192];
    // A broken pipe ends the output like a closed one: only the exit status counts.
    while let Ok(length @ 1..) = stream.read(&mut buffer).await {
        kept.extend_from_slice(&buffer[..length.min(MAX_OUTPUT - kept.len())]);
    }
}
