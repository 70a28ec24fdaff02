//! Reports to the cluster what an app's instance keeps on this host.

use crate::cluster::Cluster;
use relupd_core::driver::Liveness;
use relupd_core::format::Format;
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::storage::HostData;
use relupd_core::{AnyError, causes, chain};
use relupd_otp::queries::app_vm::AppVm;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

/// The pauses between inspections double from the first to the last. Most apps open their data while they start, and a
/// plan or a new host asks for an inspection anyway.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) struct DataReporter {
    pub(super) app: AppName,
    pub(super) cluster: Cluster,
    pub(super) vm: Arc<AppVm>,
    /// Keeps an older inspection from replacing a newer one.
    pub(super) turn: Arc<Mutex<()>>,
}

impl DataReporter {
    /// Runs for as long as the app is open.
    pub(super) async fn run(self, mut liveness: watch::Receiver<Liveness>) {
        let (mut states, mut pause) = (self.cluster.states(), FIRST_PAUSE);
        loop {
            if let Err(error) = self.report().await {
                tracing::debug!(app = %self.app, error = chain(&*error), "cannot report the app's data");
            }
            let last = self.request(&self.cluster.state());
            pause = tokio::select! {
                changed = liveness.changed() => if changed.is_err() { return } else { FIRST_PAUSE },
                changed = states.wait_for(|state| self.request(state) != last) => if changed.is_err() { return } else { FIRST_PAUSE },
                () = sleep(pause) => (pause * 2).min(LONGEST_PAUSE),
            };
        }
    }

    /// Whether the cluster takes reports, and whether it has asked for a new one.
    fn request(&self, state: &ClusterState) -> (bool, bool) {
        (state.format >= Format::OF_0_7, self.reported(state).is_some_and(|data| data.is_outdated))
    }

    fn reported(&self, state: &ClusterState) -> Option<Arc<HostData>> {
        state.apps.get(&self.app)?.instances.get(&self.cluster.me())?.data.clone()
    }

    /// Inspects the VM, and returns once the cluster knows the result. An instance that is down keeps what it had.
    pub(super) async fn report(&self) -> Result<(), AnyError> {
        let _turn = self.turn.lock().await;
        let state = self.cluster.state();
        if state.format < Format::OF_0_7 {
            return Ok(());
        }
        let earlier = self.reported(&state);
        let known = earlier.as_deref().cloned().unwrap_or_default();
        let unchanged = earlier.as_ref().map(|_| HostData { is_outdated: false, ..known.clone() });
        let found = self.vm.host_data(&known).await?.or(unchanged);
        if let Some(data) = found.filter(|data| earlier.as_deref() != Some(data)) {
            let node = self.cluster.me();
            let report = Command::ReportData { node, app: self.app.clone(), data };
            self.cluster.propose(Actor::Agent(node), report).await.map_err(|error| causes(&error))??;
        }
        Ok(())
    }
}
