//! Runs an operator's one-off command in the same way as a task. Unlike a task, it must not outlive its caller, who
//! needs all of its output and its exit code. So it is stopped when the polls stop, and its files are deleted once the
//! result has been read.

use super::error::{LaunchError, io_error};
use super::exec::print;
use super::raw::{self, Pipes};
use super::task::{
    Files, GRACE, POLL_INTERVAL, PRIVATE, RunTaskArgs, TaskArgs, is_locked, make_directory, spawn, take_lock,
    unreadable,
};
use crate::files::{AtPath as _, PathError, read_optional};
use crate::service::logs::part::{PART, text};
use relupd_proto::peer::v1::{RawRunQuestion, RunAnswer};
use relupd_sys::durable::{self, if_found};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

/// The directory in [`PRIVATE`] that has a directory for each command. They are kept apart from the tasks, so that they
/// never displace the result of one.
const COMMANDS: &str = "commands";

/// A command is stopped if it has not been polled for this long.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a poll waits for output.
const WAIT: Duration = Duration::from_millis(500);

/// How long a poll lets a command refill or empty its pipes.
const REFILL: Duration = Duration::from_millis(2);

/// A command is stopped if its unread output takes more disk space than this, in bytes.
const MAX_UNREAD: u64 = 256 << 20;

#[derive(Clone, Debug, clap::Args)]
pub struct PollCommandArgs {
    #[command(flatten)]
    pub task: TaskArgs,
    /// Position in the output to read from; earlier output is deleted
    #[arg(long)]
    pub from: u64,
    /// Ask the command to exit, and kill it after a grace period
    #[arg(long)]
    pub stop: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandEnd {
    /// As in a shell, the code is 128 plus the signal's number if a signal ended the command.
    Exited { code: i32 },
    /// The command did not start, or did not run to its end.
    Failed { reason: String },
}

/// The result of a poll.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandOutput {
    /// Whole lines, so that secrets can be recognized. The last line and very long ones are exceptions.
    pub text: String,
    /// The position to read from next.
    pub next: u64,
    /// Set together with the last output.
    pub end: Option<CommandEnd>,
    /// `text` is not exactly what the command wrote.
    pub is_altered: bool,
    /// Set together with `end`, if some of the output came from stderr.
    pub has_stderr: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// stdin is empty, and both output streams go to a log.
    Text,
    Raw,
}

impl CommandEnd {
    pub fn add_to(self, answer: &mut RunAnswer) {
        match self {
            Self::Exited { code } => answer.exit_code = Some(code),
            Self::Failed { reason } => answer.failure = reason,
        }
    }
}

fn files_of(args: &TaskArgs) -> Files {
    let directory = args.home.join(PRIVATE).join(COMMANDS).join(args.id.to_string());
    Files { home: args.home.clone(), directory, id: args.id }
}

const fn rounds(time: Duration) -> u128 {
    time.as_millis() / POLL_INTERVAL.as_millis()
}

/// `relupd run-one-off`: runs the program, and waits until its result has been read.
pub fn run(args: &RunTaskArgs, mode: Mode) -> Result<(), LaunchError> {
    run_while_polled(args, mode, POLL_TIMEOUT)
}

fn run_while_polled(args: &RunTaskArgs, mode: Mode, timeout: Duration) -> Result<(), LaunchError> {
    let files = files_of(&args.task);
    let temporary = files.path("tmp");
    make_directory(&temporary)?;
    let lock = files.open("lock").map_err(unreadable)?;
    take_lock(&lock, &files)?;
    let mut log = files.open("log").map_err(unreadable)?;
    let (mut pipes, streams) = open_streams(&files, &log, mode).map_err(unreadable)?;
    // The daemon waits for this line, and may disconnect afterwards.
    let _written = writeln!(io::stdout(), "begun");
    remove_interrupted(&args.task);
    let end = spawn(args, &files, &lock, &temporary, streams)
        .and_then(|child| supervise(child, &files, &log, pipes.as_mut(), timeout))
        .unwrap_or_else(|error| CommandEnd::Failed { reason: relupd_core::chain(&error) });
    if log.stream_position().is_ok_and(|position| position > 0) {
        let _only_for_a_warning = files.open("has-stderr");
    }
    let json = serde_json::to_vec(&end).expect("it contains only strings and numbers");
    let path = files.path("end");
    // The reader removes the directory as soon as it has the result, possibly before that is synced.
    let written = if_found(durable::replace(&path, &json, 0o600));
    let written = written.map(drop).map_err(|source| io_error("write", &path, source));
    let mut polls = Polls::of(&files, timeout);
    while written.is_ok() && files.directory.exists() && polls.are_recent() {
        thread::sleep(POLL_INTERVAL);
    }
    let _read = fs::remove_dir_all(&files.directory);
    written
}

/// As text, only stderr shares its position with `log`, which therefore shows whether the command has written to it.
fn open_streams(files: &Files, log: &File, mode: Mode) -> Result<(Option<Pipes>, [Stdio; 3]), PathError> {
    if mode == Mode::Raw {
        let (pipes, streams) = Pipes::create(files).at(&files.directory)?;
        return Ok((Some(pipes), streams));
    }
    let stderr = log.try_clone().at(&files.directory)?;
    Ok((None, [Stdio::null(), files.open("log")?.into(), stderr.into()]))
}

/// Removes what a power cut left behind. A command creates its log only while it holds its lock.
fn remove_interrupted(args: &TaskArgs) {
    for entry in fs::read_dir(args.home.join(PRIVATE).join(COMMANDS)).into_iter().flatten().flatten() {
        let Ok(id) = entry.file_name().to_string_lossy().parse() else { continue };
        let other = files_of(&TaskArgs { id, ..args.clone() });
        if other.path("log").exists() && is_locked(&other.path("lock")).is_ok_and(|is_held| !is_held) {
            let _later = fs::remove_dir_all(&other.directory);
        }
    }
}

/// Measures the time since the last poll, in rounds of [`POLL_INTERVAL`].
struct Polls<'a> {
    files: &'a Files,
    allowed: u128,
    missed: u128,
}

impl<'a> Polls<'a> {
    const fn of(files: &'a Files, timeout: Duration) -> Self {
        Self { files, allowed: rounds(timeout), missed: 0 }
    }

    /// Call this once in each round.
    fn are_recent(&mut self) -> bool {
        self.missed = if fs::remove_file(self.files.path("polled")).is_ok() { 0 } else { self.missed + 1 };
        self.missed <= self.allowed
    }
}

fn supervise(
    mut child: Child,
    files: &Files,
    log: &File,
    mut pipes: Option<&mut Pipes>,
    timeout: Duration,
) -> Result<CommandEnd, LaunchError> {
    let (group, mut polls) = (Pid::from_child(&child), Polls::of(files, timeout));
    let (mut stopped, mut grace) = (None, rounds(GRACE));
    let status = loop {
        if let Some(status) = child.try_wait().transpose() {
            break status;
        }
        if let Some(pipes) = &mut pipes {
            pipes.close_input_if_complete(files);
        }
        if stopped.is_none() {
            stopped = reason_to_stop(files, log, polls.are_recent());
            if stopped.is_some() {
                let _ended = kill_process_group(group, Signal::TERM);
            }
        } else if grace == 0 {
            let _ended = kill_process_group(group, Signal::KILL);
        } else {
            grace -= 1;
        }
        thread::sleep(POLL_INTERVAL);
    };
    // Nothing would stop its background processes later.
    let _none_left = kill_process_group(group, Signal::KILL);
    let status = status.map_err(|source| io_error("wait for", Path::new("the command"), source))?;
    Ok(match stopped {
        // A VM exits with 0 on SIGTERM, which must not count as a success.
        Some(why) => CommandEnd::Failed { reason: format!("the command was stopped {why}") },
        None => {
            CommandEnd::Exited { code: status.code().unwrap_or(128 + status.signal().unwrap_or_default()) }
        }
    })
}

fn reason_to_stop(files: &Files, log: &File, is_polled: bool) -> Option<&'static str> {
    // Removing the app deletes the directory.
    if files.path("stop").exists() || !files.directory.exists() {
        Some("before it finished")
    } else if !is_polled {
        Some("because its output was not being read")
    } else if log.metadata().is_ok_and(|log| log.blocks() * 512 > MAX_UNREAD) {
        Some("because it printed too much output")
    } else {
        None
    }
}

/// `relupd poll-one-off`: reports new output and the result to the daemon.
pub fn poll(args: &PollCommandArgs) -> Result<(), LaunchError> {
    let output = wait_for_output(args).map_err(unreadable)?;
    print(&serde_json::to_string(&output).expect("it contains only strings and numbers"))
}

/// `relupd poll-raw`: reads a question from stdin, and prints its answer.
pub fn poll_raw(args: &TaskArgs) -> Result<(), LaunchError> {
    let question = io::read_to_string(io::stdin()).and_then(|text| raw::decode(&text));
    let question = question.map_err(|source| io_error("read", Path::new("standard input"), source))?;
    print(&raw::encode(&exchange(&files_of(args), &question).map_err(unreadable)?))
}

/// Passes data in both directions until it stops flowing. If none flows, it waits briefly for some.
fn exchange(files: &Files, question: &RawRunQuestion) -> Result<RunAnswer, PathError> {
    mark_polled(files, question.stop)?;
    let mut answer = RunAnswer::default();
    let mut taken = 0;
    let mut passed = 0;
    for _ in 0..WAIT.as_millis() / REFILL.as_millis() {
        // Once there is a result, the pipes hold all remaining output.
        let end = read_end(files)?;
        taken += raw::write(files, &question.stdin[taken..]).at(&files.directory)?;
        if question.end_of_input && taken == question.stdin.len() {
            raw::end_input(files).at(&files.directory)?;
        }
        if question.paused {
            break;
        }
        raw::read(files, "stdout", &mut answer.stdout).at(&files.directory)?;
        raw::read(files, "stderr", &mut answer.stderr).at(&files.directory)?;
        if answer.stdout.len().max(answer.stderr.len()) == raw::MAX_PART {
            break;
        }
        if let Some(end) = end {
            end.add_to(&mut answer);
            let _later = fs::remove_dir_all(&files.directory);
            break;
        }
        let total = taken + answer.stdout.len() + answer.stderr.len();
        if total > 0 && total == passed {
            break;
        }
        passed = total;
        thread::sleep(REFILL);
    }
    answer.taken = taken as u64;
    Ok(answer)
}

fn mark_polled(files: &Files, stop: bool) -> Result<(), PathError> {
    for mark in ["polled"].into_iter().chain(stop.then_some("stop")) {
        let path = files.path(mark);
        if_found(fs::write(&path, "")).at(&path)?;
    }
    Ok(())
}

fn wait_for_output(args: &PollCommandArgs) -> Result<CommandOutput, PathError> {
    let files = files_of(&args.task);
    mark_polled(&files, args.stop)?;
    let mut output = inspect(&files, args.from)?;
    for _ in 0..rounds(WAIT) {
        if output.next != args.from || output.end.is_some() {
            break;
        }
        thread::sleep(POLL_INTERVAL);
        output = inspect(&files, args.from)?;
    }
    if output.end.is_some() {
        // The output and the rendered configuration may contain secrets. `run` tries again if this fails.
        let _later = fs::remove_dir_all(&files.directory);
    }
    Ok(output)
}

fn read_end(files: &Files) -> Result<Option<CommandEnd>, PathError> {
    // In this order, a command that finishes in between neither counts as interrupted nor loses its last output.
    let is_running = is_locked(&files.path("lock"))?;
    let path = files.path("end");
    Ok(match read_optional(&path).at(&path)? {
        Some(json) => Some(serde_json::from_slice(&json).map_err(io::Error::from).at(&path)?),
        None if is_running => None,
        None => {
            let reason = "the command was interrupted, and its result is unknown".to_owned();
            Some(CommandEnd::Failed { reason })
        }
    })
}

fn inspect(files: &Files, from: u64) -> Result<CommandOutput, PathError> {
    let end = read_end(files)?;
    let path = files.path("log");
    let mut bytes = read_from(&path, from).at(&path)?;
    let is_full = bytes.len() == PART;
    let end = if is_full { None } else { end };
    if end.is_none() {
        let lines = bytes.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1);
        // A line that fills a part is split before its last character, which may be incomplete.
        let piece = || bytes.iter().rposition(|byte| byte & 0xc0 != 0x80).filter(|at| *at > 0);
        let length = lines.unwrap_or_else(|| if is_full { piece().unwrap_or(PART) } else { 0 });
        bytes.truncate(length);
    }
    let is_altered = str::from_utf8(&bytes).is_err();
    let has_stderr = end.is_some() && files.path("has-stderr").exists();
    Ok(CommandOutput { text: text(&bytes), next: from + bytes.len() as u64, end, is_altered, has_stderr })
}

/// Reads at most one part, and frees the disk space of the output before it.
fn read_from(path: &Path, from: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut log) = if_found(OpenOptions::new().read(true).write(true).open(path))? {
        // On a file system without holes, all output counts as unread.
        let _unsupported = fallocate(&log, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, from);
        log.seek(SeekFrom::Start(from))?;
        log.take(PART as u64).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::launcher::task::HostArgs;
    use relupd_core::ids::CommandId;
    use std::ffi::OsString;

    fn args(home: &Path, number: u64, script: &str) -> RunTaskArgs {
        let id = CommandId::from_parts(number, 1);
        RunTaskArgs {
            task: TaskArgs { app: "shop".parse().unwrap(), home: home.to_owned(), id, schedule: None },
            deadline: None,
            host: HostArgs::default(),
            command: ["/bin/sh", "-c", script].map(OsString::from).into(),
        }
    }

    /// Runs a command to its end, and asks it to stop once it has printed `stop`.
    fn follow(args: &RunTaskArgs) -> (String, CommandEnd) {
        thread::scope(|scope| {
            scope.spawn(|| run(args, Mode::Text).unwrap());
            while !files_of(&args.task).path("log").exists() {
                thread::sleep(POLL_INTERVAL);
            }
            let (mut printed, mut from) = (String::new(), 0);
            loop {
                let poll = PollCommandArgs { task: args.task.clone(), from, stop: printed == "stop\n" };
                let output = wait_for_output(&poll).unwrap();
                (printed, from) = (printed + &output.text, output.next);
                if let Some(end) = output.end {
                    return (printed, end);
                }
            }
        })
    }

    #[test]
    fn all_output_and_the_exit_code_arrive_and_no_file_is_left() {
        let home = tempfile::tempdir().unwrap();
        let interrupted = files_of(&args(home.path(), 1, "").task);
        make_directory(&interrupted.directory).unwrap();
        interrupted.open("log").unwrap();
        let script = "yes für | head -n 200000; printf a; yes ü | head -n 200000 | tr -d '\\n' >&2; exit 7";
        let (printed, end) = follow(&args(home.path(), 2, script));
        assert!(printed == format!("{}a{}", "für\n".repeat(200_000), "ü".repeat(200_000)));
        assert_eq!(end, CommandEnd::Exited { code: 7 });
        assert_eq!(fs::read_dir(home.path().join(PRIVATE).join(COMMANDS)).unwrap().count(), 0);
        assert_eq!(follow(&args(home.path(), 3, "kill -9 $$")).1, CommandEnd::Exited { code: 137 });
    }

    #[test]
    fn a_stopped_command_fails_even_if_it_exits_with_0() {
        let home = tempfile::tempdir().unwrap();
        let (_, end) = follow(&args(home.path(), 1, "trap 'exit 0' TERM; echo stop; sleep 600 & wait"));
        let reason = "the command was stopped before it finished".to_owned();
        assert_eq!(end, CommandEnd::Failed { reason });
    }

    #[test]
    fn a_command_that_is_not_polled_is_stopped() {
        let home = tempfile::tempdir().unwrap();
        let args = args(home.path(), 1, "sleep 60; touch finished");
        run_while_polled(&args, Mode::Text, POLL_INTERVAL).unwrap();
        assert!(!home.path().join("finished").exists() && !files_of(&args.task).directory.exists());
        let late = wait_for_output(&PollCommandArgs { task: args.task, from: 0, stop: false }).unwrap();
        assert!(matches!(late.end, Some(CommandEnd::Failed { .. })), "{late:?}");
    }
}
