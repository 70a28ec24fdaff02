//! The guard of an app with `instances = 1`: a process beside the VM that stops it when its permit ends. It needs
//! neither the daemon nor the network.

use super::error::{LaunchError, io_error};
use super::exec::this_program;
use super::task::unreadable;
use crate::permit::PermitFiles;
use crate::service::foreign::{self, ForeignProcess};
use crate::service::process::{self, Identity, Process, Stat};
use relupd_core::ids::AppName;
use relupd_core::lease::{Permit, STOP_GRACE};
use relupd_core::{Message, message};
use relupd_sys::clock::uptime;
use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

/// A timer does not count a suspension of the host, so the guard reads the clock this often instead.
const CHECK_EVERY: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, clap::Args)]
pub struct GuardArgs {
    pub app: AppName,
    #[arg(long, value_name = "DIR")]
    pub root: PathBuf,
    #[arg(long, value_name = "DIR")]
    pub run_directory: PathBuf,
    /// The app's main process
    #[arg(long)]
    pub pid: u32,
    /// When that started, in clock ticks since boot
    #[arg(long)]
    pub start_time: u64,
}

impl GuardArgs {
    /// The arguments of relupd that start this guard.
    pub(crate) fn command_line(self) -> Vec<OsString> {
        vec![
            "guard".into(),
            self.app.as_str().into(),
            "--root".into(),
            self.root.into(),
            "--run-directory".into(),
            self.run_directory.into(),
            format!("--pid={}", self.pid).into(),
            format!("--start-time={}", self.start_time).into(),
        ]
    }
}

/// Fails unless this process may become the app. If that takes a permit, it returns once a guard is watching.
pub fn admit(root: &Path, run_directory: &Path, app: &AppName) -> Result<(), LaunchError> {
    let files = PermitFiles::new(root, run_directory, app);
    match files.read().map_err(unreadable)? {
        Permit::Unneeded => return Ok(()),
        permit if permit.allows(uptime()) => {}
        _ => return Err(LaunchError::NoLease { app: app.clone() }),
    }
    let failed = |source| io_error("start", Path::new("relupd guard"), source);
    // The launcher executes itself again to get its settings, and keeps the guard that it has started before.
    let is_own_guard = |stat: &Stat| stat.parent == std::process::id() && stat.is_alive();
    if files.is_held().map_err(unreadable)? && process::all().map_err(failed)?.iter().any(is_own_guard) {
        return Ok(());
    }
    let own = process::stat(std::process::id()).and_then(|stat| stat.ok_or(io::ErrorKind::NotFound.into()));
    let Identity { pid, start_time } = own.map_err(failed)?.identity();
    let (root, run_directory) = (root.to_owned(), run_directory.to_owned());
    let guard = GuardArgs { app: app.clone(), root, run_directory, pid, start_time };
    // It needs none of the app's secrets, and must outlast a signal to the app's process group.
    let mut command = this_program()?;
    command.args(guard.command_line()).env_clear().current_dir("/").process_group(0);
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().map_err(failed)?;
    child.stdout.map_or(Ok(()), |mut ready| ready.read_exact(&mut [0])).map_err(failed)
}

/// `relupd guard`: returns once the app has exited, or needs no permit any more.
pub fn run(args: &GuardArgs) -> Result<(), Message> {
    let files = PermitFiles::new(&args.root, &args.run_directory, &args.app);
    let identity = Identity { pid: args.pid, start_time: args.start_time };
    let failed = |error: io::Error| message!("cannot guard {}: {error}", args.app);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let main = Process::open(identity).map_err(failed)?;
    let _held = files.hold().map_err(|error| Message::of(&unreadable(error)))?;
    // Its starter waits for this line, and may disconnect afterwards.
    let _written = writeln!(io::stdout(), "guarding");
    let Some(main) = main else { return Ok(()) };
    runtime.block_on(async {
        let grace = tokio::select! {
            Ok(()) = main.exited() => None,
            grace = until_permit_ends(&files) => grace,
        };
        let Some(grace) = grace else { return Ok(()) };
        let uid = rustix::process::geteuid().as_raw();
        let app = ForeignProcess { identity, uid, version: None, may_be_stopped: true };
        let stopped = foreign::stop(&app, grace).await;
        // Only now, because a log that nobody reads would block.
        let _written = writeln!(io::stderr(), "relupd: stopped {}, because its lease has ended", args.app);
        stopped.map_err(|error| Message::of(&error))
    })
}

/// Returns how long the app has left to exit. `None` if it needs no permit any more.
async fn until_permit_ends(files: &PermitFiles) -> Option<Duration> {
    let mut permit = Permit::Missing;
    loop {
        // A permit that cannot be read for a moment still ends in time.
        permit = files.read().unwrap_or(permit);
        match permit {
            Permit::Unneeded => return None,
            _ if permit.allows(uptime()) => tokio::time::sleep(CHECK_EVERY).await,
            Permit::Until(end) => return Some((end + STOP_GRACE).saturating_sub(uptime())),
            Permit::Missing | Permit::Forced => return Some(STOP_GRACE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::{Child, Command};

    /// Guards a program that has this permit, and returns it when the guard has.
    fn guarded(script: &str, permit: Permit, then: impl FnOnce(&PermitFiles)) -> Child {
        let directory = tempfile::tempdir().unwrap();
        let mut app = Command::new("/bin/sh").args(["-c", script]).stdout(Stdio::piped()).spawn().unwrap();
        app.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let Identity { pid, start_time } = process::stat(app.id()).unwrap().unwrap().identity();
        let (root, name) = (directory.path().to_owned(), "worker".parse().unwrap());
        let files = PermitFiles::new(&root, &root, &name);
        files.write(permit).unwrap();
        let args = GuardArgs { app: name, run_directory: root.clone(), root, pid, start_time };
        let guard = std::thread::spawn(move || run(&args));
        while !guard.is_finished() && !files.is_held().unwrap() {
            std::thread::yield_now();
        }
        then(&files);
        guard.join().unwrap().unwrap();
        app
    }

    #[test]
    fn an_app_is_asked_to_exit_when_its_permit_ends() {
        let mut app =
            guarded("echo; exec sleep 600", Permit::Forced, |files| files.write(Permit::Missing).unwrap());
        assert_eq!(app.wait().unwrap().signal(), Some(15));
    }

    #[test]
    fn an_app_that_has_overstayed_is_killed() {
        let mut app = guarded("trap '' TERM; echo; exec sleep 600", Permit::Until(Duration::ZERO), |_| {});
        assert_eq!(app.wait().unwrap().signal(), Some(9));
    }

    #[test]
    fn an_app_that_needs_no_permit_any_more_keeps_running() {
        let mut app =
            guarded("echo; exec sleep 600", Permit::Forced, |files| files.write(Permit::Unneeded).unwrap());
        assert_eq!(app.try_wait().unwrap(), None);
        app.kill().unwrap();
        app.wait().unwrap();
    }
}
