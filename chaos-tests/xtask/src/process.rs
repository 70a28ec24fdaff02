//! Starts commands so that they can be stopped with all their children.

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, geteuid, kill_process, kill_process_group};
use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

pub(crate) const POLL: Duration = Duration::from_millis(20);

/// After this many polls, a command that ignores SIGTERM is killed.
const POLLS_UNTIL_KILL: u32 = 1500;

/// Linux may share the processors equally between sessions, whatever the priorities of their processes. So the command
/// gets a session with a low priority, too.
const LOWER_PRIORITY: &str =
    r#"[ ! -w /proc/self/autogroup ] || echo 19 >/proc/self/autogroup; exec nice -n 19 "$@""#;
const WRAPPER: [&str; 5] = ["setsid", "sh", "-c", LOWER_PRIORITY, "sh"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// In this program's process group, where sudo can ask for a password.
    Terminal,
    OwnGroup,
    LowPriority,
}

impl Placement {
    pub(crate) fn command(self, program: &str) -> Command {
        match self {
            Self::Terminal => Command::new(program),
            Self::OwnGroup => {
                let mut command = Command::new(program);
                command.process_group(0);
                command
            }
            Self::LowPriority => {
                let mut command = Command::new(WRAPPER[0]);
                command.args(&WRAPPER[1..]).arg(program);
                command
            }
        }
    }
}

/// Runs the command to its end, or stops it once `interrupted` is set.
pub(crate) fn run(command: &mut Command, interrupted: &AtomicBool) -> anyhow::Result<ExitStatus> {
    let mut child =
        command.spawn().with_context(|| format!("cannot run {}", command.get_program().display()))?;
    while !interrupted.load(Ordering::Relaxed) {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        sleep(POLL);
    }
    stop(&mut child)?;
    bail!("interrupted")
}

fn stop(child: &mut Child) -> anyhow::Result<()> {
    signal(child, Signal::TERM);
    for _ in 0..POLLS_UNTIL_KILL {
        if child.try_wait()?.is_some() {
            return Ok(());
        }
        sleep(POLL);
    }
    signal(child, Signal::KILL);
    child.wait()?;
    Ok(())
}

fn signal(child: &Child, signal: Signal) {
    let pid = Pid::from_child(child);
    // A command on the terminal has no group of its own.
    if kill_process_group(pid, signal).is_err() {
        let _exited = kill_process(pid, signal);
    }
}

pub(crate) fn is_root() -> bool {
    geteuid().is_root()
}

pub(crate) fn has_program(name: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|directory| directory.join(name).is_file())
}

/// The program and its arguments, without what lowers its priority.
pub(crate) fn words(command: &Command) -> Vec<String> {
    let all = std::iter::once(command.get_program()).chain(command.get_args());
    let mut words: Vec<String> = all.map(|word| word.to_string_lossy().into_owned()).collect();
    if words[0] == WRAPPER[0] {
        words.drain(..WRAPPER.len());
    }
    words
}
