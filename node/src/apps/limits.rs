//! Requests an app's limits, and checks that the kernel enforces the one on memory.

use super::problems::{HostProblems, change};
use crate::cluster::Cluster;
use relupd_core::driver::Liveness;
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_core::{Message, ensure, message};
use relupd_host::limits::memory;
use relupd_host::limits::request::Limits;
use relupd_host::service::slots::instance;
use relupd_host::service::{Service, ServiceState};
use relupd_sys::durable::blocking;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Nothing announces the end of the old instance of an overlap, after which the new one gets the whole limit.
const OVERLAP_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The kernel rounds a limit down to whole pages.
const ROUNDING: u64 = 1 << 20;

#[derive(Clone)]
pub(super) struct LimitKeeper {
    pub(super) app: AppName,
    pub(super) cluster: Cluster,
    pub(super) service: Arc<dyn Service>,
    pub(super) problems: watch::Sender<HostProblems>,
}

impl LimitKeeper {
    /// Runs for as long as the app is open.
    pub(super) async fn run(self, mut liveness: watch::Receiver<Liveness>) {
        let mut states = self.cluster.states();
        let mut applied = Limits::read(&self.app).is_none().then(Limits::default);
        loop {
            let wanted = Limits::of(&self.cluster.state(), &self.app, self.cluster.me());
            let vms = if wanted.memory.is_some() { self.vms().await } else { Vec::new() };
            let mut result = Ok(());
            if applied.as_ref() != Some(&wanted) || has_other_limit(&wanted, &vms) {
                result = self.apply(&wanted).await;
                applied = result.is_ok().then(|| wanted.clone());
            }
            let problem = result.and_then(|()| check(&wanted, &vms)).err();
            let pause = if vms.len() > 1 {
                Some(OVERLAP_INTERVAL)
            } else {
                problem.is_some().then_some(RETRY_INTERVAL)
            };
            change(&self.problems, &self.app, |own| own.limit = problem);
            tokio::select! {
                changed = states.wait_for(|state| Limits::of(state, &self.app, self.cluster.me()) != wanted) => if changed.is_err() { return },
                changed = liveness.changed() => if changed.is_err() { return },
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            }
        }
    }

    async fn vms(&self) -> Vec<u32> {
        let mut pids = Vec::new();
        for slot in Slot::BOTH {
            if let Ok(ServiceState::Running { pid, .. }) =
                self.service.state(&instance(self.app.as_str(), slot)).await
            {
                pids.push(pid);
            }
        }
        pids
    }

    async fn apply(&self, limits: &Limits) -> Result<(), Message> {
        let limits = limits.clone();
        let app = self.app.clone();
        let written =
            blocking(
                move || {
                    if Limits::read(&app).as_ref() == Some(&limits) { Ok(()) } else { limits.write(&app) }
                },
            )
            .await;
        written.map_err(|error| message!("cannot store its limits: {error}"))?;
        self.service
            .apply_limits()
            .await
            .map_err(|error| Message::of(&error).context("cannot apply its limits"))
    }
}

/// Whether the app has a single VM, for which the kernel enforces another limit than the requested one.
fn has_other_limit(wanted: &Limits, vms: &[u32]) -> bool {
    let [pid] = vms else { return false };
    wanted
        .memory_here()
        .zip(memory::limit_of(*pid))
        .is_some_and(|(wanted, enforced)| wanted.abs_diff(enforced) > ROUNDING)
}

fn check(wanted: &Limits, vms: &[u32]) -> Result<(), Message> {
    let [pid] = vms else { return Ok(()) };
    let can_be_limited = memory::limit_of(*pid).is_some();
    let Some(used) = memory::used_by(*pid) else { return Ok(()) };
    ensure!(
        can_be_limited,
        "`service.memory_max` is not enforced, because the host has no memory controller for cgroup v2"
    );
    ensure!(
        !has_other_limit(wanted, vms),
        "`service.memory_max` applies only from the next start, because the VM already uses {}", memory::text(used);
        hint: "raise the limit, unless a new VM needs less"
    );
    Ok(())
}
