//! Detects edits to an app's host variables.

use super::problems::{HostProblems, change};
use super::settings::{LocalSettings, Stamp};
use relupd_core::chain;
use relupd_core::driver::Liveness;
use relupd_host::driver::Driver;
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the stamp of the app's variables file, or `None` if the file cannot be inspected, and so may have changed. Unlike
/// the mtime, the ctime also changes when an older copy is put back.
async fn stamp(settings: &LocalSettings) -> Option<Stamp> {
    let path = settings.node.node.app_variables.join(format!("{}.env", settings.spec.name));
    stamp_of(tokio::fs::metadata(path).await)
}

fn stamp_of(metadata: io::Result<Metadata>) -> Option<Stamp> {
    let found = if_found(metadata).ok_or_debug("cannot inspect the file of host variables")?;
    Some(found.map(|found| (found.ctime(), found.ctime_nsec(), found.len())))
}

/// Publishes the names of the variables that have changed since the app started, and any problems in their file.
/// Returns when `changed` has no receivers.
pub(super) async fn watch_variables(
    settings: Arc<LocalSettings>,
    driver: Weak<Driver>,
    changed: watch::Sender<BTreeSet<String>>,
    troubles: watch::Sender<HostProblems>,
) {
    let mut liveness = settings.liveness.clone();
    let mut checked_at = None;
    loop {
        let vm = liveness.borrow_and_update().clone();
        let found = stamp(&settings).await;
        let now = (vm, found.flatten());
        let may_differ = found.is_none() || checked_at.as_ref() != Some(&now);
        if matches!(now.0, Liveness::Up { .. }) && may_differ {
            // Hold the driver only briefly: the worker cannot open the next one until this one is dropped.
            let Some(driver) = driver.upgrade() else { return };
            let checking = async { tokio::try_join!(driver.changed_variables(), driver.variable_problems()) };
            let checked = tokio::select! {
                checked = checking => checked,
                () = changed.closed() => return,
            };
            match checked {
                Ok((names, problems)) => {
                    changed.send_if_modified(|known| std::mem::replace(known, names.clone()) != names);
                    change(&troubles, &settings.spec.name, |own| own.variables = problems);
                    settings.variables.compared.send_replace(Some((now.1, names)));
                    checked_at = Some(now);
                }
                Err(error) => {
                    tracing::debug!(app = %settings.spec.name, error = chain(&error), "cannot compare variables")
                }
            }
        }
        tokio::select! {
            changed = liveness.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = settings.variables.prompt.notified() => {}
            () = changed.closed() => return,
        }
    }
}

/// Waits until the cluster knows how the current file differs from the running app's variables. May never return.
pub(super) async fn until_reported(settings: &LocalSettings) {
    // Without a stamp, the last poll has to do.
    let now = stamp(settings).await.flatten();
    let mut compared = settings.variables.compared.subscribe();
    let has_no_file = now.is_none() && compared.borrow().is_none();
    if has_no_file || *settings.liveness.borrow() == Liveness::Down {
        return;
    }
    settings.variables.prompt.notify_one();
    let Ok(Some((_, names))) = compared
        .wait_for(|last| last.as_ref().is_some_and(|(of, _)| *of == now))
        .await
        .map(|last| last.clone())
    else {
        return;
    };
    let (cluster, app) = (&settings.node.cluster, &settings.spec.name);
    let mut states = cluster.states();
    let is_known = states.wait_for(|state| {
        state
            .apps
            .get(app)
            .and_then(|app| app.instances.get(&cluster.me()))
            .is_none_or(|own| own.differs == names)
    });
    let _stopped = is_known.await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_inspected_is_not_an_absent_one() {
        assert_eq!(stamp_of(Err(io::ErrorKind::NotFound.into())), Some(None));
        assert_eq!(stamp_of(Err(io::ErrorKind::PermissionDenied.into())), None);
    }
}
