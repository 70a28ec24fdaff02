//! Tells the leader what happens to an app on this host while a rollout changes other nodes.

use super::problems::HostProblems;
use crate::cluster::Cluster;
use relupd_core::gates::{Activity, Stability};
use relupd_core::ids::AppName;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::rollout::harm::Harm;
use relupd_host::service::Service;
use relupd_host::service::exits::Crash;
use relupd_sys::clock::monotonic;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

/// Time alone ends a symptom, and a report may have to wait for a leader.
const RECHECK_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct HarmReporter {
    pub(super) app: AppName,
    pub(super) cluster: Cluster,
    pub(super) activity: watch::Receiver<Activity>,
    pub(super) problems: watch::Receiver<HostProblems>,
    pub(super) service: Arc<dyn Service>,
    /// This and the next are from the app's monitor.
    pub(super) crashes: watch::Receiver<Vec<Harm>>,
    /// Locked until the app closes.
    pub(super) stability: Arc<Mutex<Stability>>,
}

impl HarmReporter {
    /// Runs for as long as the app is open.
    pub(super) async fn run(mut self) {
        let mut exits = self.service.exits().crashes();
        let mut stability = Arc::clone(&self.stability).lock_owned().await;
        loop {
            let own = self.problems.borrow_and_update().get(&self.app).cloned().unwrap_or_default();
            stability.observe(own.is_healthy(), own.failure().as_deref(), monotonic());
            let activity = self.activity.borrow_and_update().clone();
            // The agent of a reopened app needs a moment to say what is going on.
            if activity != Activity::Unknown {
                stability.switch(activity, monotonic());
            }
            let report = stability.report(&self.crashes.borrow_and_update(), monotonic());
            let is_in_rollout = report.is_some();
            let node = self.cluster.me();
            if let Some((rollout, harms)) = report
                && self.cluster.state().lacks_harms(node, rollout, &harms)
            {
                let command = Command::ReportHarms { node, rollout, harms };
                if let Err(error) = self.cluster.propose(Actor::Agent(node), command).await {
                    tracing::debug!(app = %self.app, %error, "cannot report what the rollout does to this node");
                }
            }
            tokio::select! {
                Ok(Crash { exit, .. }) = exits.recv() => stability.exited(exit, monotonic()),
                Ok(()) = self.activity.changed() => {}
                Ok(()) = self.problems.changed() => {}
                Ok(()) = self.crashes.changed() => {}
                () = sleep(RECHECK_EVERY), if is_in_rollout => {}
                else => return,
            }
        }
    }
}
