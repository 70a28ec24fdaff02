//! Jobs are short programs that run as an app's user. They test a release's runtime system, render its configuration,
//! generate a relup, or run health checks and hooks. They inherit nothing from the daemon's environment, and are killed
//! along with their descendants if they time out.

use super::process::{self, ProcessGroup};
use crate::redact::Redactor;
use crate::variables::START_VARIABLES;
use futures::FutureExt as _;
use futures::future::FusedFuture as _;
use relupd_core::Message;
use relupd_core::duration;
use relupd_core::ids::Digest;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

/// The maximum output kept from a job, in bytes. The rest is read and discarded, so that the program does not block.
const MAX_OUTPUT: usize = 4 << 20;

/// The number of characters of a failed job's output to include in the error.
const MAX_ERROR_OUTPUT: usize = 600;

/// How long to wait for the rest of the output. A background process may keep it open after the program has exited.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(100);

/// A program to run. It has no `Debug`, because its environment may contain secrets.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// An absolute path.
    pub program: PathBuf,
    /// Must not contain secrets, because every user on the host can read them.
    pub arguments: Vec<OsString>,
    /// The whole environment.
    pub environment: Vec<(OsString, OsString)>,
    /// Defaults to the root directory.
    #[serde(default)]
    pub directory: Option<PathBuf>,
    /// A process of the same user whose environment and working directory the job copies.
    #[serde(default)]
    #[serde(rename = "beside")]
    pub app_process: Option<u32>,
    /// The user and group, if they are not the daemon's own. Only root can switch to others.
    pub user: Option<(u32, u32)>,
    /// The job outlives the daemon, and counts as started once it prints something.
    #[serde(default)]
    pub is_detached: bool,
    /// The job needs the current host variables.
    #[serde(default)]
    pub reads_variables: bool,
    /// Masks the values of environment variables in the error, which any operator can read.
    #[serde(default)]
    pub hides_values: bool,
    /// With `hides_values`, the variables that are not masked.
    #[serde(default)]
    pub declared: BTreeSet<Digest>,
    /// What the job reads from stdin.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub input: String,
    #[serde(skip)]
    pub unit: JobUnit,
}

/// Where systemd runs a job. A unit rereads the host variables only once all of its jobs have ended. An operator's
/// command may run for hours, so it gets a unit that no rollout waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobUnit {
    #[default]
    Run,
    Command,
}

impl Job {
    /// Copies the environment and working directory of `app_process`.
    fn placed(self) -> Result<Self, JobError> {
        let Some(pid) = self.app_process else { return Ok(self) };
        let not_run = |reason: Message| JobError::NotRun { reason };
        let mut environment =
            process::variables_of(pid).map_err(|error| not_run(error.to_string().into()))?;
        if environment.is_empty() {
            return Err(not_run("the app has exited".into()));
        }
        environment.retain(|name, _| !START_VARIABLES.contains(&name.as_str()));
        let environment = environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        // This needs the same permission as the environment, so it fails only if the app has just exited.
        let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).ok();
        Ok(Self { environment, directory, ..self })
    }

    /// The values to mask in the job's error.
    fn hidden(&self) -> Redactor {
        let text = |text: &OsString| text.to_string_lossy().into_owned();
        let redactor = Redactor::with_declared(self.declared.clone());
        if self.hides_values {
            let variables: BTreeMap<_, _> =
                self.environment.iter().map(|(name, value)| (text(name), text(value))).collect();
            redactor.add_variables(&variables);
        }
        redactor
    }
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum JobError {
    #[error("{error}{}", why_not_found(program, error))]
    Start { program: PathBuf, error: io::Error },
    #[error("it exited with {status}: {output}")]
    Ended { status: String, output: String },
    #[error("it timed out after {}", duration::format(*after))]
    TimedOut { after: Duration },
    /// The job started, and may still be running.
    #[error("its result is unknown: {0}")]
    Lost(io::Error),
    /// The job could not be run.
    #[error("{reason}")]
    #[diagnostic(forward(reason))]
    NotRun { reason: Message },
}

/// Three different mistakes cause the same error. This explains which one applies.
fn why_not_found(program: &Path, error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound if std::fs::read(program).is_ok_and(|text| text.starts_with(b"#!")) => {
            ": the interpreter in its `#!` line was not found; scripts must use Unix line endings"
        }
        io::ErrorKind::NotFound if program.to_string_lossy().contains(' ') => {
            ": write the program and each argument as separate strings"
        }
        _ => "",
    }
}

/// Runs a job as a child of this process, and returns its output. A non-zero exit status is an error.
pub async fn run_here(job: Job, limit: Duration) -> Result<String, JobError> {
    let job = job.placed()?;
    let running = async {
        if job.is_detached {
            // It keeps running when dropped.
            return begin(job).await.map(|_child| String::new());
        }
        let hidden = job.hidden();
        output(start(job)?, &hidden).await
    };
    tokio::time::timeout(limit, running).await.unwrap_or(Err(JobError::TimedOut { after: limit }))
}

/// Starts a detached job, and waits for its first output.
pub(crate) async fn begin(job: Job) -> Result<Child, JobError> {
    let hidden = job.hidden();
    let mut child = start(job)?;
    let mut first_byte = [0];
    if let Some(stdout) = &mut child.stdout
        && stdout.read_exact(&mut first_byte).await.is_ok()
    {
        return Ok(child);
    }
    let ended = output(child, &hidden).await;
    Err(ended.err().unwrap_or_else(|| JobError::NotRun { reason: "it exited too early".into() }))
}

/// Starts a job in its own process group.
fn start(job: Job) -> Result<Child, JobError> {
    let Job { program, arguments, environment, directory, user, is_detached, input, .. } = job;
    let mut command = Command::new(&program);
    command
        .args(arguments)
        .env_clear()
        .envs(environment)
        .current_dir(directory.as_deref().unwrap_or(Path::new("/")))
        .stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(!is_detached);
    if let Some((uid, gid)) = user {
        command.uid(uid).gid(gid);
    }
    let mut child = command.spawn().map_err(|error| JobError::Start { program, error })?;
    if let Some(mut stdin) = child.stdin.take() {
        // This ends at the latest when the job does, whose exit status then tells what went wrong.
        tokio::spawn(async move { stdin.write_all(input.as_bytes()).await });
    }
    Ok(child)
}

/// Waits for the job to exit, and kills its process group if dropped earlier. The error masks the values in `hidden`.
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
            // Late output is rarely useful, so missing it is not an error.
            let _late = tokio::time::timeout(OUTPUT_TIMEOUT, &mut reading).await;
        }
        status.map_err(|error| JobError::NotRun { reason: error.to_string().into() })?
    };
    let text = String::from_utf8_lossy_owned(output);
    if status.success() {
        return Ok(text);
    }
    let printed = format!("{} {}", text.trim(), String::from_utf8_lossy(&errors).trim());
    let output = hidden.mask(end_of(printed.trim()));
    Err(JobError::Ended { status: status.to_string(), output })
}

/// The end of the output, which explains a failure. A partial first word is dropped, because a short fragment of a
/// secret would not be recognized.
fn end_of(printed: &str) -> &str {
    let Some((begins, _)) = printed.char_indices().rev().nth(MAX_ERROR_OUTPUT) else { return printed };
    printed[begins..].split_once(char::is_whitespace).map_or(&printed[begins..], |(_, rest)| rest)
}

/// Reads to the end, and keeps the beginning.
async fn drain(stream: Option<impl AsyncRead + Unpin>, kept: &mut Vec<u8>) {
    let Some(mut stream) = stream else { return };
    let mut buffer = vec![0; 8192];
    // A broken pipe is treated like a closed one: only the exit status matters.
    while let Ok(length @ 1..) = stream.read(&mut buffer).await {
        kept.extend_from_slice(&buffer[..length.min(MAX_OUTPUT - kept.len())]);
    }
}
