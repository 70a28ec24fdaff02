//! Records an app's problems and crash dumps as events.

use super::problems::{AppProblems, HostProblems};
use crate::cluster::Cluster;
use relupd_core::ids::AppName;
use relupd_core::spec::AppSpec;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::incident::Incident;
use relupd_core::state::command::Command;
use relupd_host::tasks::TaskHost;
use relupd_otp::queries::dumps;
use relupd_sys::failure::LogFailure as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The initial delay before a report. A VM closes its link before it writes its crash dump, and the journal lags behind.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The maximum delay between events.
const QUIET_PERIOD: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(super) struct IncidentReporter {
    pub(super) cluster: Cluster,
    pub(super) spec: AppSpec,
    /// `None` for an app without processes.
    pub(super) host: Option<Arc<TaskHost>>,
    /// The file that stores the name of the last crash dump reported as an event.
    pub(super) told: PathBuf,
    pub(super) troubles: watch::Sender<HostProblems>,
}

impl IncidentReporter {
    fn now(&self) -> AppProblems {
        self.troubles.borrow().get(&self.spec.name).cloned().unwrap_or_default()
    }

    /// Waits until the app's problems get worse, keeping `seen` up to date.
    async fn until_worse(&self, seen: &mut AppProblems) {
        let mut changes = self.troubles.subscribe();
        loop {
            let before = std::mem::replace(seen, self.now());
            if seen.is_worse_than(&before) || changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Reports the app's incidents until dropped. Each is a raft log entry, so an app that keeps failing gets a backoff.
    pub(super) async fn run(self) {
        let (mut seen, mut pause) = (self.now(), SETTLE_TIME);
        loop {
            // The first pass finds dumps that were written while the daemon was down.
            self.report_dumps().await;
            if !self.worsens(&mut seen, 10 * SETTLE_TIME).await {
                // On a busy host, the dump may not have existed yet.
                self.report_dumps().await;
                while !self.worsens(&mut seen, QUIET_PERIOD).await {
                    pause = SETTLE_TIME;
                }
            }
            let first = seen.text();
            sleep(pause).await;
            pause = QUIET_PERIOD.min(pause * 2);
            seen = self.now();
            if let Some(why) = seen.text().or(first) {
                self.report(Incident::Unhealthy { why }).await;
            }
        }
    }

    async fn worsens(&self, seen: &mut AppProblems, within: Duration) -> bool {
        timeout(within, self.until_worse(seen)).await.is_ok()
    }

    async fn report_dumps(&self) {
        let Some(host) = self.host.as_ref().filter(|host| host.home.exists()) else { return };
        let Some(found) = dumps::list(host).await.ok_or_debug("cannot list crash dumps") else { return };
        // Without a readable record, the dumps are at worst reported twice.
        let newest = tokio::fs::read_to_string(&self.told).await.unwrap_or_default();
        for dump in found.into_iter().filter(|dump| dump.name > newest) {
            self.report(Incident::Dumped { name: dump.name.clone(), slogan: dump.slogan }).await;
            let noted = async {
                tokio::fs::create_dir_all(self.told.with_file_name("")).await?;
                tokio::fs::write(&self.told, dump.name).await
            };
            // At worst, the dump is reported twice.
            let _lost = noted.await;
        }
    }

    async fn report(&self, incident: Incident) {
        report(self.cluster.clone(), self.spec.name.clone(), incident).await;
    }
}

/// Reports an incident to the cluster. Retries until there is a quorum.
pub(super) async fn report(cluster: Cluster, app: AppName, incident: Incident) {
    let node = cluster.me();
    let command = Command::ReportIncident { node, app, incident };
    while cluster.propose(Actor::Agent(node), command.clone()).await.is_err() {
        sleep(10 * SETTLE_TIME).await;
    }
}
