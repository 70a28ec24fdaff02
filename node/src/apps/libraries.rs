//! Detects that an app still uses libraries that an update of the host has replaced. Gossip distributes the result.
//!
//! Only a job can read the app's memory map, and a job may have to start a unit. So the daemon polls the directories of
//! the libraries, and runs the job only when one of them has changed or the app has restarted.

use relupd_core::chain;
use relupd_core::driver::Liveness;
use relupd_core::ids::AppName;
use relupd_host::launcher::libraries::LoadedLibraries;
use relupd_host::service::ServiceState;
use relupd_host::service::job::Job;
use relupd_host::tasks::TaskHost;
use relupd_net::membership::Libraries;
use relupd_sys::durable::blocking;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
const JOB_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay after the job has failed repeatedly.
const RETRY_AFTER: Duration = Duration::from_secs(600);

/// `ldconfig` rewrites this after any library package has changed, which covers libraries that the app loaded later.
const LOADER_CACHE: &str = "/etc/ld.so.cache";

/// These limit the size of a gossip message.
const MAX_LISTED: usize = 10;
const MAX_REASON: usize = 300;

/// An app has no entry while its libraries are unknown.
pub(crate) type HostLibraries = BTreeMap<AppName, Libraries>;

/// Runs while the app is open.
pub(super) async fn watch_libraries(
    host: Arc<TaskHost>,
    mut liveness: watch::Receiver<Liveness>,
    all: watch::Sender<HostLibraries>,
) {
    loop {
        // The result for one process says nothing about the next.
        all.send_if_modified(|all| all.remove(&host.app).is_some());
        let current = liveness.borrow_and_update().clone();
        tokio::select! {
            () = follow_process(&host, &all), if matches!(current, Liveness::Up { .. }) => {}
            is_open = async { liveness.wait_for(|now| *now != current).await.is_ok() } => if !is_open { return },
        }
    }
}

/// Never returns.
async fn follow_process(host: &TaskHost, all: &watch::Sender<HostLibraries>) {
    let publish = |now: Libraries| {
        all.send_if_modified(|all| all.insert(host.app.clone(), now.clone()).as_ref() != Some(&now));
    };
    let (mut watched, mut inspected_at, mut has_failed) = (BTreeSet::new(), None, false);
    loop {
        // Read first, so that a change during the job causes another one.
        let directories = watched.clone();
        let now = Some(blocking(move || modified(&directories)).await);
        if now != inspected_at {
            match inspect(host).await {
                Ok(LoadedLibraries { replaced, directories }) => {
                    publish(Libraries::Replaced(replaced.into_iter().take(MAX_LISTED).collect()));
                    (watched, inspected_at, has_failed) = (directories, now, false);
                }
                Err(reason) if has_failed => {
                    publish(Libraries::Unreadable(reason.chars().take(MAX_REASON).collect()));
                    inspected_at = None;
                    sleep(RETRY_AFTER).await;
                }
                // The process may just be exiting.
                Err(_) => has_failed = true,
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The time of a path that is missing or unreadable is `None`, so it counts as changed when it returns.
fn modified(directories: &BTreeSet<PathBuf>) -> Vec<Option<SystemTime>> {
    let paths = directories.iter().cloned().chain([PathBuf::from(LOADER_CACHE)]);
    paths.map(|path| path.metadata().and_then(|found| found.modified()).ok()).collect()
}

async fn inspect(host: &TaskHost) -> Result<LoadedLibraries, String> {
    let state = host.service.state(host.app.as_str()).await.map_err(|error| chain(&error))?;
    let ServiceState::Running { pid, .. } = state else { return Err("it is not running".to_owned()) };
    let job = Job {
        program: host.relupd.clone(),
        arguments: vec!["libraries".into(), pid.to_string().into(), host.root.clone().into()],
        // Otherwise the app's job unit chooses the user.
        user: if rustix::process::geteuid().is_root() {
            host.user.as_ref().map(|user| (user.uid, user.gid))
        } else {
            None
        },
        ..Job::default()
    };
    let output = host.service.job(job, JOB_TIMEOUT).await.map_err(|error| chain(&error))?;
    serde_json::from_str(&output).map_err(|error| error.to_string())
}
