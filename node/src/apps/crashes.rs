//! Records the crashes that the service manager reports for an app.

use super::problems::{AppProblems, HostProblems, change};
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_host::service::Service;
use relupd_host::service::exits::Crash;
use relupd_host::service::slots::instance;
use relupd_sys::clock::wall;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Crashes are forgotten after this long without another.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(10);

/// Runs for as long as the app is open.
pub(super) async fn follow(app: AppName, service: Arc<dyn Service>, problems: watch::Sender<HostProblems>) {
    let mut crashes = service.exits().crashes();
    let recording = async {
        loop {
            match timeout(FORGOTTEN_AFTER, crashes.recv()).await {
                Ok(Ok(Crash { instance, exit })) => {
                    tracing::warn!(%app, cause = %exit, "the app exited");
                    change(&problems, &app, |own| own.add_crash(exit, wall()));
                    if exit.may_be_explained_by_output() && crashes.is_empty() {
                        let output = service.last_output(&instance).await;
                        change(&problems, &app, |own| own.explain_crash(output));
                    }
                }
                Ok(Err(error)) => tracing::debug!(%app, %error, "some crashes were not counted"),
                Err(_) => change(&problems, &app, AppProblems::forget_crashes),
            }
        }
    };
    let [a, b] = Slot::BOTH.map(|slot| instance(app.as_str(), slot));
    tokio::join!(recording, service.watch_exits(&a), service.watch_exits(&b));
}
