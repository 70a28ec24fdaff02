//! Keeps this host's lease of an app with `instances = 1`, as [`Holder`] decides.

use crate::cluster::Cluster;
use relupd_core::ids::AppName;
use relupd_core::lease::{Holder, LeaseStep, Permit, Process, STOP_GRACE, Standing};
use relupd_core::slots::Slot;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::{AnyError, bail, causes, chain};
use relupd_host::driver::Driver;
use relupd_host::files::blocking;
use relupd_host::permit::PermitFiles;
use relupd_host::service::{Service, ServiceState, slots};
use relupd_host::tasks::TaskHost;
use relupd_raft::voters::wanted_voters;
use relupd_sys::clock::uptime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How often to look at the clock and at the app's process.
const INTERVAL: Duration = Duration::from_secs(1);

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct LeaseKeeper {
    pub(super) app: AppName,
    pub(super) cluster: Cluster,
    pub(super) files: PermitFiles,
    /// Has both slots.
    pub(super) service: Arc<dyn Service>,
    pub(super) jobs: TaskHost,
    pub(super) max_voters: usize,
    /// Cancelled when this node was removed from the cluster.
    pub(super) removed: CancellationToken,
    /// The permit on disk.
    pub(super) permit: watch::Sender<Permit>,
}

impl LeaseKeeper {
    pub(super) async fn run(self: Arc<Self>) {
        let (mut is_confirmed, mut logged) = (false, None);
        let mut states = self.cluster.states();
        loop {
            let state = states.borrow_and_update().clone();
            let app = state.apps.get(&self.app);
            if *self.permit.borrow() == Permit::Unneeded && !app.is_some_and(App::is_singleton) {
                drop(state);
                if states.changed().await.is_err() {
                    return;
                }
                continue;
            }
            match self.step(&state, is_confirmed).await {
                Ok(true) => continue,
                Ok(false) => logged = None,
                Err(error) => {
                    let why = chain(&*error);
                    if logged.replace(why.clone()).is_none_or(|before| before != why) {
                        tracing::warn!(app = %self.app, error = why, "cannot keep the lease; retrying");
                    }
                }
            }
            if !is_confirmed && self.cluster.has_quorum(CONFIRM_TIMEOUT).await {
                is_confirmed = true;
                continue;
            }
            let placement =
                |state: &ClusterState| state.apps.get(&self.app).map(|app| Arc::clone(&app.placement));
            let _unchanged =
                timeout(INTERVAL, states.wait_for(|now| placement(now) != placement(&state))).await;
        }
    }

    /// Returns whether another step may be due at once.
    async fn step(&self, state: &ClusterState, is_confirmed: bool) -> Result<bool, AnyError> {
        let Some(app) = state.apps.get(&self.app).filter(|_| self.files.has_root()) else { return Ok(false) };
        let files = self.files.clone();
        let (permit, is_held) =
            blocking("read the lease", move || Ok((files.read()?, files.is_held()?))).await?;
        self.publish(permit);
        // Without the service manager the lease is still renewed: the guard does not depend on it.
        let running = if is_held { self.running().await.ok() } else { Some(self.running().await?) };
        let holder = Holder {
            node: self.cluster.me(),
            standing: self.standing(state, is_confirmed),
            permit,
            process: match running.as_deref() {
                Some([]) => Process::Stopped,
                _ if is_held => Process::Guarded,
                _ => Process::Unguarded,
            },
            has_voters: wanted_voters(state.present_nodes().count(), self.max_voters) > 1
                || self.cluster.raft_status().membership.voters.len() > 2,
            uptime: uptime(),
        };
        match holder.next(app) {
            LeaseStep::Wait => return Ok(false),
            LeaseStep::Guard => return self.guard(running.unwrap_or_default()).await.map(|()| false),
            LeaseStep::Write(permit) => self.write(permit).await?,
            LeaseStep::Propose(command, permit) => {
                let proposed = self.cluster.propose(Actor::Agent(holder.node), command).await;
                if proposed.map_err(|error| causes(&error))?.is_err() {
                    return Ok(false);
                }
                self.write(permit).await?;
            }
        }
        Ok(true)
    }

    fn standing(&self, state: &ClusterState, is_confirmed: bool) -> Standing {
        let is_gone = state.nodes.get(&self.cluster.me()).is_some_and(|own| !own.is_present());
        match is_confirmed {
            _ if is_gone || self.removed.is_cancelled() => Standing::Removed,
            true => Standing::Member,
            false => Standing::Unconfirmed,
        }
    }

    /// The running instances, with the pid and start time of each.
    async fn running(&self) -> Result<Vec<(String, u32, u64)>, AnyError> {
        let mut running = Vec::new();
        for instance in [Slot::A, Slot::B].map(|slot| slots::instance(self.app.as_str(), slot)) {
            if let ServiceState::Running { pid, start_time } = self.service.state(&instance).await? {
                running.push((instance, pid, start_time));
            }
        }
        Ok(running)
    }

    /// Guards the instances that still have no guard after a pause, in which a launcher starts its own.
    async fn guard(&self, running: Vec<(String, u32, u64)>) -> Result<(), AnyError> {
        tokio::time::sleep(INTERVAL).await;
        let files = self.files.clone();
        if blocking("read the lease", move || files.is_held()).await? {
            return Ok(());
        }
        for (instance, pid, start_time) in running {
            if let Err(error) = self.jobs.guard(pid, start_time).await {
                tracing::error!(app = %self.app, error = chain(&error), "cannot guard the instance; stopping it");
                self.service.stop(&instance, STOP_GRACE).await?;
            }
        }
        Ok(())
    }

    async fn write(&self, permit: Permit) -> Result<(), AnyError> {
        let files = self.files.clone();
        blocking("write the lease", move || files.write(permit)).await?;
        self.publish(permit);
        Ok(())
    }

    fn publish(&self, permit: Permit) {
        self.permit.send_if_modified(|known| std::mem::replace(known, permit) != permit);
    }

    /// Starts the app although its lease cannot be renewed. It runs until a quorum says that it must not.
    pub(super) async fn start_without_lease(&self, driver: &Driver) -> Result<(), AnyError> {
        let state = self.cluster.state();
        if !state.app(&self.app)?.placement.is_sole_holder(self.cluster.me()) {
            bail!("it is not the last node to have had the lease");
        }
        tracing::warn!(app = %self.app, "an operator starts the app without a lease");
        if *self.permit.borrow() != Permit::Unneeded {
            self.write(Permit::Forced).await?;
        }
        Ok(driver.steps().await.start().await?)
    }
}
