//! Finds out what an app has left when it goes down, and makes events of its troubles.

use super::problems::{AppTroubles, Troubles, change};
use crate::cluster::Cluster;
use relupd_core::format::Change;
use relupd_core::spec::AppSpec;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::incident::Incident;
use relupd_host::tasks::TaskHost;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A VM drops its link before it writes its dump, and the journal lags behind.
const AFTERMATH: Duration = Duration::from_secs(1);

/// Falls are forgotten after this time without another one. It is also the longest pause between two events.
const CALM: Duration = Duration::from_secs(600);

pub(super) struct IncidentReporter {
    pub(super) cluster: Cluster,
    pub(super) spec: AppSpec,
    /// `None` for an app without processes.
    pub(super) host: Option<TaskHost>,
    /// Holds the name of the newest dump that has its event.
    pub(super) told: PathBuf,
    pub(super) troubles: watch::Sender<Troubles>,
}

impl IncidentReporter {
    /// Runs for as long as the app is open.
    pub(super) async fn run(self) {
        tokio::join!(self.follow_crashes(), self.make_events());
    }

    fn now(&self) -> AppTroubles {
        self.troubles.borrow().get(&self.spec.name).cloned().unwrap_or_default()
    }

    /// Waits until the troubles are worse than a moment before. `seen` follows them.
    async fn until(&self, seen: &mut AppTroubles, is_worse: impl Fn(&AppTroubles, &AppTroubles) -> bool) {
        let mut changes = self.troubles.subscribe();
        loop {
            let before = std::mem::replace(seen, self.now());
            if is_worse(seen, &before) || changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn follow_crashes(&self) {
        let is_down_again = |now: &AppTroubles, before: &AppTroubles| {
            // A failed start quotes its output already.
            now.counts().0 > before.counts().0
        };
        let mut seen = self.now();
        loop {
            if timeout(CALM, self.until(&mut seen, is_down_again)).await.is_ok() {
                let lines = self.last_lines().await;
                change(&self.troubles, &self.spec.name, |own| own.last_lines = lines);
            } else {
                change(&self.troubles, &self.spec.name, AppTroubles::forget_crashes);
            }
        }
    }

    async fn last_lines(&self) -> Option<String> {
        Some(self.host.as_ref()?.service.last_output(self.spec.name.as_str()).await)
    }

    /// Each event is an entry of the log, so an app that keeps failing is told of less and less often.
    async fn make_events(&self) {
        if !self.cluster.state().format.has(Change::Incidents) {
            return;
        }
        let (mut seen, mut pause) = (self.now(), AFTERMATH);
        loop {
            // The first look finds what was written while no daemon ran.
            self.tell_dumps().await;
            while timeout(CALM, self.until(&mut seen, AppTroubles::is_worse_than)).await.is_err() {
                pause = AFTERMATH;
            }
            let first = seen.text();
            sleep(pause).await;
            pause = CALM.min(pause * 2);
            seen = self.now();
            if let Some(why) = seen.text().or(first) {
                self.tell(Incident::Unhealthy { why }).await;
            }
        }
    }

    async fn tell_dumps(&self) {
        let Some(host) = self.host.as_ref().filter(|host| host.home.exists()) else { return };
        let Ok(found) = host.dumps().await else { return };
        let newest = tokio::fs::read_to_string(&self.told).await.unwrap_or_default();
        for dump in found.into_iter().filter(|dump| dump.name > newest) {
            self.tell(Incident::Dumped { name: dump.name.clone(), slogan: dump.slogan }).await;
            let noted = async {
                tokio::fs::create_dir_all(self.told.with_file_name("")).await?;
                tokio::fs::write(&self.told, dump.name).await
            };
            // At worst the dump is named twice.
            let _lost = noted.await;
        }
    }

    /// Waits for a quorum.
    async fn tell(&self, incident: Incident) {
        let (node, app) = (self.cluster.me(), self.spec.name.clone());
        let command = Command::ReportIncident { node, app, incident };
        while self.cluster.propose(Actor::Agent(node), command.clone()).await.is_err() {
            sleep(10 * AFTERMATH).await;
        }
    }
}
