//! Runs a task as the app's user, outlives the daemon, and writes the task's output and result to disk. This process
//! and its children hold a lock while the task runs, which distinguishes a running task from an interrupted one.

use super::environment::{self, CREDENTIAL_VARIABLES};
use super::error::{LaunchError, io_error};
use super::exec::{print, set_default, set_defaults};
use crate::files::{AtPath as _, PathError, read_optional};
use crate::service::process::{self, Identity};
use crate::settings::start::{Environment, HostSnapshot};
use relupd_core::agent::task::Trace;
use relupd_core::ids::{AppName, CommandId};
use relupd_core::state::rollout::task::{Printed, TaskEnd};
use relupd_sys::clock::uptime;
use relupd_sys::durable;
use rustix::io::FdFlags;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

/// The subdirectory of the app's working directory for files that only the app may read.
pub const PRIVATE: &str = ".release";

/// The directory in [`PRIVATE`] that holds the results of tasks.
pub(super) const TASKS: &str = "tasks";

/// How often to check whether the task has finished.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The number of attempts to acquire the lock.
const LOCK_ATTEMPTS: u32 = 40;

/// A task's log is emptied when it exceeds this size, in bytes.
const MAX_LOG: u64 = 16 << 20;

/// The maximum output returned by one poll, in bytes.
const MAX_OUTPUT: u64 = 16 << 10;

/// The number of tasks whose files are kept.
const KEPT: usize = 20;

/// How long a task's processes have to exit before they are killed.
pub(super) const GRACE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, clap::Args)]
pub struct TaskArgs {
    pub app: AppName,
    /// Its working directory
    #[arg(long, value_name = "DIR")]
    pub home: PathBuf,
    /// The ID of the request to run the task
    #[arg(long)]
    pub id: CommandId,
    /// The schedule that it is a run of
    #[arg(long, value_name = "NAME")]
    pub schedule: Option<String>,
}

/// Selects the task's host variables, if the daemon cannot read them.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct HostArgs {
    /// When the host variables took effect
    #[arg(long, value_name = "TIME")]
    pub host_since: Option<jiff::Timestamp>,
    /// The settings were deployed together with these variables
    #[arg(long)]
    pub is_first: bool,
}

impl HostArgs {
    /// The arguments that select these variables.
    pub fn of(HostSnapshot { since, is_first }: HostSnapshot) -> impl Iterator<Item = OsString> {
        ["--host-since".into(), since.to_string().into()]
            .into_iter()
            .chain(is_first.then(|| "--is-first".into()))
    }

    pub fn variables(&self, app: &AppName) -> Result<Environment, LaunchError> {
        let Some(since) = self.host_since else { return Ok(Environment::new()) };
        environment::variables_of_host(app, HostSnapshot { since, is_first: self.is_first })
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct RunTaskArgs {
    #[command(flatten)]
    pub task: TaskArgs,
    #[command(flatten)]
    pub host: HostArgs,
    /// The host's uptime at which to stop it, in milliseconds
    #[arg(long)]
    pub deadline: Option<u64>,
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

#[derive(Clone, Debug, clap::Args)]
pub struct PollArgs {
    #[command(flatten)]
    pub task: TaskArgs,
    /// Position in the output to read from
    #[arg(long, default_value_t = 0)]
    pub from: u64,
}

/// A task's state and output, as found on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSnapshot {
    pub trace: Trace,
    /// Only complete lines, unless the task has finished.
    pub printed: Printed,
}

impl TaskSnapshot {
    /// The report for a task that has not started.
    #[must_use]
    pub fn nothing() -> Self {
        Self { trace: Trace::None, printed: Printed::default() }
    }
}

/// The file with a task's output, in the app's working directory.
pub fn log_of_task(home: &Path, id: CommandId) -> PathBuf {
    home.join(PRIVATE).join(TASKS).join(format!("{id}.log"))
}

/// The files of one task.
pub(super) struct Files {
    /// The app's working directory.
    pub(super) home: PathBuf,
    pub(super) directory: PathBuf,
    pub(super) id: CommandId,
}

impl Files {
    /// Each schedule has a directory, so that its runs never displace the result of another run, or of a task.
    fn of(args: &TaskArgs) -> Self {
        let mut directory = args.home.join(PRIVATE).join(TASKS);
        directory.extend(args.schedule.as_ref().map(|name| format!("schedule-{name}")));
        Self { home: args.home.clone(), directory, id: args.id }
    }

    pub(super) fn path(&self, what: &str) -> PathBuf {
        self.directory.join(format!("{}.{what}", self.id))
    }

    pub(super) fn open(&self, what: &str) -> Result<File, PathError> {
        let path = self.path(what);
        OpenOptions::new().create(true).append(true).read(true).mode(0o600).open(&path).at(&path)
    }

    fn end(&self) -> Result<Option<TaskEnd>, PathError> {
        let path = self.path("end");
        let end = read_optional(&path).at(&path)?;
        end.map(|text| serde_json::from_slice(&text).map_err(io::Error::from).at(&path)).transpose()
    }

    /// Removes all but the newest tasks.
    fn remove_old(&self) -> io::Result<()> {
        let mut files: BTreeMap<CommandId, Vec<PathBuf>> = BTreeMap::new();
        for path in std::fs::read_dir(&self.directory)?.flatten().map(|entry| entry.path()) {
            // Ids increase over time.
            let id = path.file_stem().and_then(|name| name.to_str()?.parse().ok());
            if let Some(id) = id.filter(|id| *id != self.id) {
                files.entry(id).or_default().push(path);
            }
        }
        let old = files.len().saturating_sub(KEPT);
        let remove = |path| std::fs::remove_file(path).or_else(|_| std::fs::remove_dir_all(path));
        files.values().take(old).flatten().try_for_each(remove)
    }
}

pub(super) fn unreadable(PathError { path, source }: PathError) -> LaunchError {
    io_error("access", &path, source)
}

fn refused(reason: &str) -> LaunchError {
    LaunchError::Task { reason: reason.to_owned() }
}

/// `relupd run-task`: runs the program and waits for it. Fails if the task has already run or is running.
pub fn run(args: &RunTaskArgs) -> Result<(), LaunchError> {
    let files = Files::of(&args.task);
    make_directory(&files.directory)?;
    let lock = files.open("lock").map_err(unreadable)?;
    take_lock(&lock, &files)?;
    if files.end().map_err(unreadable)?.is_some() {
        return Err(refused("the task has already run"));
    }
    // The daemon waits for this line, and may disconnect afterwards.
    let _written = writeln!(io::stdout(), "begun");
    let temporary = files.path("tmp");
    let ended = make_directory(&temporary).and_then(|()| start(args, &files, &lock, &temporary));
    // It may contain rendered configuration with passwords.
    let _left = std::fs::remove_dir_all(&temporary);
    let end = ended.unwrap_or_else(|error| TaskEnd::Failed { reason: relupd_core::chain(&error) });
    let text = serde_json::to_vec(&end).expect("it contains only strings");
    let path = files.path("end");
    durable::replace(&path, &text, 0o600).map_err(|source| io_error("write", &path, source))?;
    drop(lock);
    // A failure only wastes disk space.
    let _old = files.remove_old();
    Ok(())
}

pub(super) fn make_directory(path: &Path) -> Result<(), LaunchError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|source| io_error("create", path, source))
}

/// Retries, because a poll holds the lock briefly.
pub(super) fn take_lock(lock: &File, files: &Files) -> Result<(), LaunchError> {
    for _ in 0..LOCK_ATTEMPTS {
        match lock.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) => thread::sleep(POLL_INTERVAL),
            Err(TryLockError::Error(source)) => return Err(io_error("lock", &files.path("lock"), source)),
        }
    }
    Err(refused("the task is already running"))
}

/// Starts the program in its own process group. Returns it and the file with its output.
pub(super) fn spawn(
    args: &RunTaskArgs,
    files: &Files,
    lock: &File,
    temporary: &Path,
    [stdin, stdout, stderr]: [Stdio; 3],
) -> Result<Child, LaunchError> {
    let inherited = lock.try_clone().map_err(|source| io_error("open", &files.path("lock"), source))?;
    // The task's processes inherit the lock, in case this process is killed.
    rustix::io::fcntl_setfd(&inherited, FdFlags::empty())
        .map_err(|error| io_error("lock", &files.path("lock"), error.into()))?;
    let Some((program, arguments)) = args.command.split_first() else { return Err(refused("no program")) };
    let mut command = Command::new(program);
    command.args(arguments).current_dir(&files.home);
    command.stdin(stdin).stdout(stdout).stderr(stderr).process_group(0);
    command.envs(args.host.variables(&args.task.app)?);
    for name in CREDENTIAL_VARIABLES {
        command.env_remove(name);
    }
    let defaults: [(&str, &Path); 3] = [
        ("HOME", &files.home),
        // Start scripts write there, because the app cannot write in its release.
        ("RELEASE_TMP", temporary),
        ("RELX_OUT_FILE_PATH", temporary),
    ];
    for (name, value) in defaults {
        set_default(&mut command, name, value);
    }
    set_defaults(&mut command);
    let child = command.spawn().map_err(|source| io_error("start", Path::new(program), source))?;
    drop(inherited);
    Ok(child)
}

fn start(args: &RunTaskArgs, files: &Files, lock: &File, temporary: &Path) -> Result<TaskEnd, LaunchError> {
    let overrun = || uptime().checked_sub(Duration::from_millis(args.deadline?));
    if overrun().is_some() {
        return Err(refused("its time limit passed before it could start"));
    }
    let open_log = || files.open("log").map_err(unreadable);
    let log = open_log()?;
    let mut child =
        spawn(args, files, lock, temporary, [Stdio::null(), open_log()?.into(), open_log()?.into()])?;
    let program = &args.command[0];
    let group = files.path("group");
    // The task already runs, so it must not fail here. Without a leader, `end` reports that it cannot stop the task.
    let leader = process::stat(child.id()).ok().flatten().map(|stat| stat.identity());
    let leader = leader.map(|leader| format!("{} {}", leader.pid, leader.start_time)).unwrap_or_default();
    std::fs::write(&group, leader).map_err(|source| io_error("write", &group, source))?;
    let mut is_stopped = false;
    loop {
        if let Some(status) =
            child.try_wait().map_err(|source| io_error("wait for", Path::new(program), source))?
        {
            if !status.success() || args.deadline.is_some() {
                // Its background processes would otherwise run during the next attempt, or beyond the deadline.
                let _none_left = kill_process_group(Pid::from_child(&child), Signal::KILL);
            }
            // A VM exits with 0 on SIGTERM, which must not count as a success.
            return if is_stopped { Err(refused("it exceeded its time limit")) } else { Ok(judge(status)) };
        }
        if let Some(overrun) = overrun().filter(|overrun| !is_stopped || *overrun >= GRACE) {
            let signal = if overrun < GRACE { Signal::TERM } else { Signal::KILL };
            let _ended = kill_process_group(Pid::from_child(&child), signal);
            is_stopped = true;
        }
        if log.metadata().is_ok_and(|log| log.len() > MAX_LOG) {
            // The task appends, so its output continues at the start of the file.
            let _longer = log.set_len(0);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn judge(status: ExitStatus) -> TaskEnd {
    if status.success() {
        TaskEnd::Done
    } else {
        TaskEnd::Failed { reason: format!("it ended with {status}") }
    }
}

/// `relupd look-at-task`: reports the task's state and output to the daemon.
pub fn look(args: &PollArgs) -> Result<(), LaunchError> {
    let files = Files::of(&args.task);
    let mut report = inspect(&files, args.from).map_err(unreadable)?;
    report.printed.text = environment::redactor_of_host(&args.task.app)?.mask(&report.printed.text);
    let text = serde_json::to_string(&report).expect("it contains only strings and numbers");
    print(&format!("{text}\n"))
}

fn inspect(files: &Files, from: u64) -> Result<TaskSnapshot, PathError> {
    // The result is read last, so that a task that finishes in between is not reported as interrupted.
    let is_running = is_locked(&files.path("lock"))?;
    let trace = match files.end()? {
        Some(end) => Trace::Ended { end },
        None if is_running => Trace::Running,
        None => Trace::None,
    };
    let path = files.path("log");
    let (mut output, mut begins) = (Vec::new(), from);
    if let Some(mut log) = opened(&path)? {
        let length = log.metadata().at(&path)?.len();
        // The log was emptied because it grew too long.
        begins = if from > length { 0 } else { from };
        let start = begins.max(length.saturating_sub(MAX_OUTPUT));
        log.seek(SeekFrom::Start(start)).at(&path)?;
        log.take(MAX_OUTPUT).read_to_end(&mut output).at(&path)?;
        if start > begins {
            // Skip the partial line, in which a truncated secret might not be recognized.
            let line = output.iter().position(|byte| *byte == b'\n').map_or(output.len(), |end| end + 1);
            output.drain(..line);
            begins = start + line as u64;
        }
    }
    if trace == Trace::Running {
        let lines = output.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        output.truncate(lines);
    }
    let (next, text) = (begins + output.len() as u64, String::from_utf8_lossy_owned(output));
    Ok(TaskSnapshot { trace, printed: Printed { from, skipped: begins.saturating_sub(from), text, next } })
}

fn opened(path: &Path) -> Result<Option<File>, PathError> {
    durable::if_found(File::open(path)).at(path)
}

pub(super) fn is_locked(path: &Path) -> Result<bool, PathError> {
    let Some(lock) = opened(path)? else { return Ok(false) };
    match lock.try_lock() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(source)) => Err(PathError { path: path.to_owned(), source }),
    }
}

/// `relupd end-task`: asks the task's processes to exit, and kills them after a grace period.
pub fn end(args: &TaskArgs) -> Result<(), LaunchError> {
    let files = Files::of(args);
    let (lock, path) = (files.path("lock"), files.path("group"));
    let rounds = |time: Duration| time.as_millis() / POLL_INTERVAL.as_millis();
    for round in 0..2 * rounds(GRACE) {
        if !is_locked(&lock).map_err(unreadable)? || files.end().map_err(unreadable)?.is_some() {
            return Ok(());
        }
        let signal = if round < rounds(GRACE) { Signal::TERM } else { Signal::KILL };
        if round % rounds(Duration::from_secs(1)) == 0
            && let Some(group) = group_in(&path)
        {
            // ESRCH means that it has already exited.
            let _ended = kill_process_group(group, signal);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(refused("the task is still running after SIGKILL"))
}

/// The task's process group, or `None` if its id has been reused.
/// Also `None` if it is unknown, as before the file is written. [`end`] tries again, and fails if the task goes on.
fn group_in(path: &Path) -> Option<Pid> {
    let text = std::fs::read_to_string(path).ok()?;
    let (pid, start_time) = text.split_once(' ')?;
    let (pid, start_time) = (pid.parse().ok()?, start_time.parse().ok()?);
    let is_other = |stat: process::Stat| stat.identity() != Identity { pid, start_time };
    if process::stat(pid).ok()?.is_some_and(is_other) {
        return None;
    }
    Pid::from_raw(i32::try_from(pid).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(root: &Path, script: &str) -> RunTaskArgs {
        RunTaskArgs {
            task: TaskArgs {
                app: "shop".parse().unwrap(),
                home: root.to_owned(),
                id: CommandId::from_parts(1, 1),
                schedule: None,
            },
            host: HostArgs::default(),
            deadline: None,
            command: ["/bin/sh", "-c", script].map(OsString::from).into(),
        }
    }

    #[test]
    fn a_run_fails_at_its_deadline_even_if_it_then_exits_with_zero() {
        let home = tempfile::tempdir().unwrap();
        let deadline = u64::try_from(uptime().as_millis()).unwrap() + 300;
        let args =
            RunTaskArgs { deadline: Some(deadline), ..args(home.path(), "trap 'exit 0' TERM; sleep 600") };
        run(&args).unwrap();
        let end = Files::of(&args.task).end().unwrap();
        assert!(matches!(&end, Some(TaskEnd::Failed { reason }) if reason.contains("time limit")), "{end:?}");
    }

    #[test]
    fn a_task_runs_once_and_leaves_its_output_and_end() {
        let root = tempfile::tempdir().unwrap();
        let args = args(root.path(), "pwd; echo no >&2; printf half; exit 3");
        let files = Files::of(&args.task);
        assert_eq!(inspect(&files, 0).unwrap().trace, Trace::None);
        run(&args).unwrap();
        let TaskSnapshot { trace, printed } = inspect(&files, 0).unwrap();
        let end = TaskEnd::Failed { reason: "it ended with exit status: 3".to_owned() };
        assert_eq!(trace, Trace::Ended { end });
        assert_eq!(printed.text, format!("{}\nno\nhalf", root.path().canonicalize().unwrap().display()));
        assert_eq!(inspect(&files, printed.next).unwrap().printed.text, "");
        assert!(!files.path("tmp").exists());
        let again = run(&args).unwrap_err().to_string();
        assert!(again.contains("has already run"), "{again}");
    }

    #[test]
    fn long_output_is_truncated_at_a_line_boundary() {
        let root = tempfile::tempdir().unwrap();
        let args = args(root.path(), "yes 0123456 | head -c 100000");
        run(&args).unwrap();
        let printed = inspect(&Files::of(&args.task), 8).unwrap().printed;
        assert!(printed.text.starts_with("0123456\n") && printed.text.len() as u64 <= MAX_OUTPUT);
        assert_eq!((printed.next, printed.skipped + printed.text.len() as u64), (100_000, 100_000 - 8));
    }

    #[test]
    fn the_newest_results_are_kept_despite_other_files() {
        let root = tempfile::tempdir().unwrap();
        let mut args = args(root.path(), "touch $RELEASE_TMP/shop-1.runtime.config");
        for number in 1..KEPT as u64 + 5 {
            args.task.id = CommandId::from_parts(number, 1);
            run(&args).unwrap();
            assert_eq!(
                inspect(&Files::of(&args.task), 0).unwrap().trace,
                Trace::Ended { end: TaskEnd::Done }
            );
        }
        let first = TaskArgs { id: CommandId::from_parts(1, 1), ..args.task };
        assert_eq!(inspect(&Files::of(&first), 0).unwrap().trace, Trace::None);
    }

    #[test]
    fn a_running_task_differs_from_an_interrupted_one_and_can_be_stopped() {
        let root = tempfile::tempdir().unwrap();
        let args = args(root.path(), "echo begun; exec sleep 60");
        let (files, task) = (Files::of(&args.task), args.task.clone());
        let running = thread::spawn(move || run(&args));
        while inspect(&files, 0).unwrap().printed.text != "begun\n" {
            thread::sleep(POLL_INTERVAL);
        }
        assert_eq!(inspect(&files, 0).unwrap().trace, Trace::Running);
        end(&task).unwrap();
        running.join().unwrap().unwrap();
        assert!(matches!(inspect(&files, 0).unwrap().trace, Trace::Ended { end: TaskEnd::Failed { .. } }));
        // As after a power cut.
        std::fs::remove_file(files.path("end")).unwrap();
        assert_eq!(inspect(&files, 0).unwrap().trace, Trace::None);
    }
}
