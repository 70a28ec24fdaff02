//! `relupd run-errand`, in `relupd-run@.service`: receives jobs from the daemon and runs them as the app's user.

use crate::service::job::{self, Job, JobError, JobUnit};
use crate::service::process;
use crate::service::systemd::jobs::{Answer, Caller, socket};
use jiff::Timestamp;
use relupd_core::chain;
use relupd_core::ids::AppName;
use relupd_sys::clock::wall;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::task::JoinSet;

/// How long the unit waits for the next job. Health checks usually arrive sooner.
const IDLE: Duration = Duration::from_secs(15);

/// How often to reconnect while the daemon is down.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// The daemon enforces the timeout of these jobs.
const NO_TIMEOUT: Duration = Duration::from_secs(u32::MAX as u64);

/// systemd reads the host variables just before it forks, and the kernel's timestamps are coarse.
const READ_BEFORE_START: Duration = Duration::from_millis(100);

/// Some containers report an uptime of their own, which must not make every start look too early.
const LONGEST_START: Duration = Duration::from_secs(10);

/// Runs jobs until the unit is idle. Fails only if the async runtime cannot start.
pub fn run_jobs(app: &AppName, run_directory: &Path, unit: JobUnit) -> io::Result<()> {
    let variables = PathBuf::from(format!("/etc/relupd/apps/{app}.env"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // If the age is unknown, only the fixed margin applies.
    let read_at = wall() - process::own_age().unwrap_or_default().min(LONGEST_START) - READ_BEFORE_START;
    runtime.block_on(serve(&socket(&run_directory.join(app.as_str()), unit), &variables, read_at));
    Ok(())
}

/// `variables` is the file of host variables, which systemd has read no earlier than `read_at`.
async fn serve(socket: &Path, variables: &Path, read_at: Timestamp) {
    let read = changed_at(variables);
    // A deleted file leaves only its directory's time. A time in the future means that the clock was set back.
    let last_change = read.or_else(|| changed_at(variables.parent()?));
    if last_change.is_some_and(|changed| (read_at..=wall()).contains(&changed)) {
        // This unit may have the previous variables. The daemon starts it again.
        return;
    }
    let mut running = JoinSet::new();
    loop {
        let request = tokio::time::timeout(IDLE, take(socket)).await;
        while running.try_join_next().is_some() {}
        let is_outdated = changed_at(variables) != read;
        if is_outdated && running.is_empty() {
            // The daemon starts the unit again for this job.
            return;
        }
        match request {
            Ok(Ok((caller, job))) if !(is_outdated && job.reads_variables) => {
                running.spawn(run_job(caller, job));
            }
            Ok(_) | Err(_) if running.is_empty() => return,
            Ok(_) | Err(_) => tokio::time::sleep(RECONNECT_INTERVAL).await,
        }
    }
}

/// The ctime changes whenever the file is replaced, even by an older copy. `None` if there is no file.
fn changed_at(file: &Path) -> Option<Timestamp> {
    let found = file.metadata().ok()?;
    Timestamp::new(found.ctime(), found.ctime_nsec().try_into().ok()?).ok()
}

pub(crate) async fn take(socket: &Path) -> io::Result<(Caller, Job)> {
    let mut caller = BufReader::new(UnixStream::connect(socket).await?);
    let mut request = String::new();
    caller.read_line(&mut request).await?;
    Ok((caller, serde_json::from_str(&request)?))
}

pub(crate) async fn answer(caller: &mut Caller, answer: &Answer) -> io::Result<()> {
    let mut line = serde_json::to_vec(answer)?;
    line.push(b'\n');
    caller.write_all(&line).await
}

/// Kills the job if the daemon disconnects, unless the job is detached.
async fn run_job(mut caller: Caller, mut job: Job) {
    if answer(&mut caller, &Answer::Taken).await.is_err() {
        return;
    }
    // Rendered configuration is part of the app's state, and the host variables are a credential of the unit.
    for name in ["STATE_DIRECTORY", "CREDENTIALS_DIRECTORY"] {
        job.environment.extend(std::env::var_os(name).map(|directory| (name.into(), directory)));
    }
    if job.is_detached {
        let begun = job::begin(job).await;
        let reply = to_answer(begun.as_ref().map(|_| String::new()));
        let _disconnected = answer(&mut caller, &reply).await;
        if let Ok(mut child) = begun {
            // The job would be killed if the unit stopped.
            let _ended = child.wait().await;
        }
        return;
    }
    let ended = tokio::select! {
        ended = job::run_here(job, NO_TIMEOUT) => ended,
        _ = caller.read_u8() => return,
    };
    let _disconnected = answer(&mut caller, &to_answer(ended.as_ref().map(Clone::clone))).await;
}

fn to_answer(ended: Result<String, &JobError>) -> Answer {
    match ended {
        Ok(output) => Answer::Done { output },
        Err(JobError::Ended { status, output }) => {
            Answer::Ended { status: status.clone(), output: output.clone() }
        }
        Err(error) => Answer::NotRun { reason: chain(error) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::systemd::jobs::{hand_over, next};
    use std::ffi::{OsStr, OsString};
    use std::os::unix::ffi::OsStrExt as _;
    use tokio::net::UnixListener;

    fn shell(script: &str) -> Job {
        Job {
            program: "/bin/sh".into(),
            arguments: ["-c", script].map(OsString::from).into(),
            environment: vec![("PATH".into(), "/usr/bin:/bin".into())],
            ..Job::default()
        }
    }

    async fn send(listener: &UnixListener, job: &Job) -> Caller {
        let (caller, _) = listener.accept().await.expect("it connects");
        hand_over(caller, &serde_json::to_vec(job).expect("a text")).await.expect("it accepts the job")
    }

    #[tokio::test]
    async fn jobs_arrive_unchanged_and_run_concurrently() {
        let run = tempfile::tempdir().expect("a directory");
        let path = socket(run.path(), JobUnit::Run);
        let listener = UnixListener::bind(&path).expect("a socket");
        let _serving = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
            serve(&path, &path, Timestamp::MAX).await
        }));
        let mut slow = send(&listener, &shell("exec sleep 60")).await;
        let latin = OsStr::from_bytes(b"M\xfcller").to_owned();
        let mut job = shell("test \"$NAME\" = \"$0\" && echo same; exit 3");
        job.arguments.push(latin.clone());
        job.environment.push(("NAME".into(), latin));
        let mut quick = send(&listener, &job).await;
        let Answer::Ended { status, output } = next(&mut quick).await.expect("an answer") else { panic!() };
        assert_eq!((status.as_str(), output.as_str()), ("exit status: 3", "same"));
        assert!(tokio::time::timeout(Duration::ZERO, next(&mut slow)).await.is_err(), "it still runs");
    }

    #[tokio::test]
    async fn a_unit_takes_no_job_if_the_variables_changed_while_it_started() {
        let run = tempfile::tempdir().expect("a directory");
        let (path, variables) = (socket(run.path(), JobUnit::Run), run.path().join("shop.env"));
        let listener = UnixListener::bind(&path).expect("a socket");
        let (job, read_at) = (shell("true"), wall() - process::own_age().expect("/proc") - READ_BEFORE_START);
        for exists in [true, false] {
            let edited =
                if exists { std::fs::write(&variables, "A=b") } else { std::fs::remove_file(&variables) };
            edited.expect("it is writable");
            tokio::select! {
                () = serve(&path, &variables, read_at) => {}
                _ = send(&listener, &job) => panic!("it has taken a job"),
            }
        }
    }

    #[tokio::test]
    async fn a_job_is_killed_when_the_daemon_disconnects_unless_it_is_detached() {
        let run = tempfile::tempdir().expect("a directory");
        let (path, file) = (socket(run.path(), JobUnit::Run), run.path().join("pid"));
        let listener = UnixListener::bind(&path).expect("a socket");
        let _serving = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
            serve(&path, &path, Timestamp::MAX).await
        }));
        let script = format!("echo $$ > {0}.new; mv {0}.new {0}; echo begun; exec sleep 61", file.display());
        for is_detached in [false, true] {
            let _old = std::fs::remove_file(&file);
            let caller = send(&listener, &Job { is_detached, ..shell(&script) }).await;
            let pid = loop {
                match std::fs::read_to_string(&file) {
                    Ok(pid) => break pid.trim().parse::<u32>().expect("a pid"),
                    Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            };
            drop(caller);
            let is_alive =
                || crate::service::process::stat(pid).expect("/proc").is_some_and(|stat| stat.is_alive());
            if is_detached {
                tokio::time::sleep(Duration::from_millis(50)).await;
                assert!(is_alive(), "it is not killed");
                let pid = rustix::process::Pid::from_raw(i32::try_from(pid).expect("a pid")).expect("a pid");
                rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("ours");
            }
            while is_alive() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    }
}
