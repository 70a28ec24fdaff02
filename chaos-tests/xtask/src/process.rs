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
const IN_SESSION: &[&str] = &["setsid"];
const AT_LOW_PRIORITY: &[&str] = &["setsid", "sh", "-c", LOWER_PRIORITY, "sh"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// In this program's process group, where sudo can ask for a password.
    Terminal,
    OwnGroup,
    /// An interruption also stops the processes that have left the command's group, as the daemons of tests do.
    OwnSession,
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
            Self::OwnSession => wrapped(IN_SESSION, program),
            Self::LowPriority => wrapped(AT_LOW_PRIORITY, program),
        }
    }
}

fn wrapped(wrapper: &[&str], program: &str) -> Command {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(program);
    command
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
    kill_session(child.id());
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

/// Does nothing unless the process led a session. Its id is not reused while that session has members.
fn kill_session(leader: u32) {
    // pkill is missing only until the step `tools` has passed, and no test runs before that.
    let _or_none = Command::new("pkill").args(["-KILL", "--session", &leader.to_string()]).status();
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

/// The program and its arguments, without the wrapper of its placement.
pub(crate) fn words(command: &Command) -> Vec<String> {
    let all = std::iter::once(command.get_program()).chain(command.get_args());
    let mut words: Vec<String> = all.map(|word| word.to_string_lossy().into_owned()).collect();
    for wrapper in [AT_LOW_PRIORITY, IN_SESSION] {
        if words.get(..wrapper.len()).is_some_and(|first| first == wrapper) {
            words.drain(..wrapper.len());
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead as _, BufReader, Read as _};
    use std::thread;

    #[test]
    fn an_interruption_stops_a_process_that_has_left_the_group_of_its_command() {
        let (reader, writer) = std::io::pipe().unwrap();
        let mut output = BufReader::new(reader);
        let interrupted = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut command = Placement::OwnSession.command("bash");
                // With job control, the background process gets a group of its own.
                command.args(["-c", "set -m; (echo started; sleep 60; echo survived) & wait"]).stdout(writer);
                run(&mut command, &interrupted).unwrap_err();
            });
            output.read_line(&mut String::new()).unwrap();
            interrupted.store(true, Ordering::Relaxed);
        });
        let mut rest = String::new();
        output.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "");
    }

    #[test]
    fn a_log_shows_a_command_without_its_wrapper() {
        for placement in [Placement::OwnGroup, Placement::OwnSession, Placement::LowPriority] {
            assert_eq!(words(placement.command("make").arg("deb")), ["make", "deb"]);
        }
    }
}
