//! Carries out `health.restart_after`. It only stops the instance; the agent then starts one, as after a crash. A
//! stuck instance is left to the agent, because it may be replaced by overlap.

use super::incidents::report;
use super::problems::{HostProblems, change};
use crate::cluster::Cluster;
use crate::proxy::host::HostProxy;
use crate::sites::meter::SharedMeter;
use relupd_core::driver::Liveness;
use relupd_core::health::{Health, Verdict};
use relupd_core::ids::AppName;
use relupd_core::instance::{Contact, InstanceState};
use relupd_core::replacement::{
    Attempts, MAX_ATTEMPTS, Replacement, ReplacementFacts, Replacer, Workload, is_replaceable,
};
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::app::incident::Incident;
use relupd_core::state::command::Command;
use relupd_core::stuck::BlockedProcess;
use relupd_core::words::Names as _;
use relupd_core::{Message, chain, message};
use relupd_host::driver::Driver;
use relupd_host::driver::hooks::HookTrigger;
use relupd_net::membership::GossipView;
use relupd_otp::queries::app_vm::AppVm;
use relupd_sys::clock::{monotonic, wall};
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct InstanceReplacer {
    pub(super) app: AppName,
    pub(super) cluster: Cluster,
    pub(super) gossip: watch::Receiver<Arc<GossipView>>,
    pub(super) driver: Weak<Driver>,
    pub(super) vm: Option<Arc<AppVm>>,
    pub(super) liveness: watch::Receiver<Liveness>,
    pub(super) contact: watch::Receiver<Contact>,
    pub(super) health: watch::Receiver<Health>,
    pub(super) proxy: HostProxy,
    pub(super) meter: SharedMeter,
    /// Holds the [`Attempts`].
    pub(super) record: PathBuf,
    pub(super) problems: watch::Sender<HostProblems>,
}

impl InstanceReplacer {
    /// Runs for as long as the app is open.
    pub(super) async fn run(self) {
        let what = format!("cannot read {}; counting the app's restarts from zero", self.record.display());
        let stored = if_found(tokio::fs::read(&self.record).await).ok_or_warn(&what).flatten();
        let attempts = stored.and_then(|stored| serde_json::from_slice(&stored).ok_or_warn(&what));
        let mut replacer = Replacer::new(attempts.unwrap_or_default());
        let mut states = self.cluster.states();
        loop {
            self.show(&replacer.attempts);
            let is_wanted = states.wait_for(|state| {
                state.apps.get(&self.app).is_some_and(|app| app.spec.restart_after.is_some())
            });
            if is_wanted.await.is_err() {
                return;
            }
            let before = replacer.attempts.clone();
            let workload = if self.state().is_failing() { self.workload().await } else { None };
            match self.decide(&mut replacer, workload) {
                Replacement::Hung if !self.is_dumping().await => self.replace(&mut replacer).await,
                Replacement::Unhealthy if self.gets_turn().await => self.replace(&mut replacer).await,
                Replacement::Stuck => self.replace_stuck(&mut replacer).await,
                Replacement::GiveUp => self.report(Incident::NotReplaced { attempts: MAX_ATTEMPTS }),
                Replacement::Hung | Replacement::Unhealthy | Replacement::NotDue => {}
            }
            if replacer.attempts != before {
                self.save(&replacer.attempts).await;
            }
            sleep(INTERVAL).await;
        }
    }

    fn state(&self) -> InstanceState {
        InstanceState::of(&self.liveness.borrow(), *self.contact.borrow(), &self.health.borrow())
    }

    /// Without the proxy, only the app's own telemetry counts its requests.
    async fn workload(&self) -> Option<Workload> {
        if self.proxy.has_site(&self.app) {
            return self.proxy.workload(&self.app).await;
        }
        self.meter.lock().await.workload_in_vm(&self.app)
    }

    fn stuck_process(&self) -> Option<BlockedProcess> {
        self.problems.borrow().get(&self.app)?.stuck.clone()
    }

    fn decide(&self, replacer: &mut Replacer, workload: Option<Workload>) -> Replacement {
        let node = self.cluster.me();
        let cluster = self.cluster.state().as_seen_by(node);
        let Some(app) = cluster.apps.get(&self.app) else { return Replacement::NotDue };
        let is_unanswered = self.health.borrow().is_unanswered;
        replacer.decide(&ReplacementFacts {
            app,
            node,
            state: self.state(),
            healthy_peers: &self.gossip.borrow().healthy_peers(&self.app, node),
            is_unanswered,
            workload,
            is_stuck: self.stuck_process().is_some(),
            now: monotonic(),
        })
    }

    async fn is_dumping(&self) -> bool {
        let Some(vm) = &self.vm else { return false };
        vm.is_writing_crash_dump().await
    }

    async fn gets_turn(&self) -> bool {
        let node = self.cluster.me();
        let claim = Command::ClaimReplacement { node, app: self.app.clone() };
        self.is_granted(claim, |app| app.may_replace_on(node, wall())).await
    }

    /// Only a claim that `may_succeed` is proposed, because this is called once a second.
    async fn is_granted(&self, claim: Command, may_succeed: impl FnOnce(&App) -> bool) -> bool {
        let node = self.cluster.me();
        let replaced_at = || self.cluster.state().apps.get(&self.app)?.instances.get(&node)?.replaced_at;
        let before = replaced_at();
        self.cluster.state().apps.get(&self.app).is_some_and(may_succeed)
            && self.cluster.propose(Actor::Agent(node), claim).await.is_ok()
            && self.cluster.read_barrier().await.is_ok()
            && replaced_at() != before
    }

    async fn replace_stuck(&self, replacer: &mut Replacer) {
        let Some(process) = self.stuck_process() else { return };
        let claim = Command::ClaimStuckReplacement { node: self.cluster.me(), app: self.app.clone() };
        if self.is_granted(claim, |app| app.may_replace_stuck(wall())).await {
            let why = format!("no instance is healthy, and {process}");
            tracing::warn!(app = %self.app, why, "replacing the instance");
            replacer.count_attempt();
            self.report(Incident::Replaced { why });
        }
    }

    async fn replace(&self, replacer: &mut Replacer) {
        let vm = self.liveness.borrow().clone();
        let why = self.explain().await;
        let Some(driver) = self.driver.upgrade() else { return };
        let steps = driver.steps_for(HookTrigger::Repair).await;
        // The instance may have recovered meanwhile, or a rollout may have taken it over.
        let is_ours = self
            .cluster
            .state()
            .apps
            .get(&self.app)
            .is_some_and(|app| is_replaceable(app, self.cluster.me()));
        if !is_ours || !self.state().is_failing() || *self.liveness.borrow() != vm {
            return;
        }
        tracing::warn!(app = %self.app, why, "replacing the instance");
        replacer.count_attempt();
        self.save(&replacer.attempts).await;
        self.report(Incident::Replaced { why });
        if let Err(error) = steps.stop().await {
            tracing::warn!(app = %self.app, error = chain(&error), "cannot stop the instance to replace it");
        }
    }

    async fn explain(&self) -> String {
        let state = self.state();
        let mut parts = Vec::new();
        if let InstanceState::Hung { silent_for } = state {
            parts.push(format!("its VM has not responded for {} s", silent_for.as_secs()));
        } else if let Verdict::Unhealthy { check, reason } = &self.health.borrow().verdict {
            parts.push(format!("health check {check} failed: {}", Message::from_line(reason).text));
        }
        if let Some(vm) = &self.vm {
            parts.extend(vm.process_summary().await);
            if state == InstanceState::Unhealthy {
                parts.push(vm.largest_processes().await.unwrap_or_else(|error| Message::of(&error).text));
            }
        }
        parts.join("; ")
    }

    /// A hung VM is also replaced without a quorum, so nothing waits for the event.
    fn report(&self, incident: Incident) {
        tokio::spawn(report(self.cluster.clone(), self.app.clone(), incident));
    }

    fn show(&self, attempts: &Attempts) {
        let note = (attempts.has_given_up && self.state().is_failing()).then(|| {
            message!(
                "{MAX_ATTEMPTS} replacements did not help, so relupd has stopped replacing it";
                hint: "fix the cause, then run `relupctl app restart {} --node {}`", self.app, self.cluster.state().of(self.cluster.me())
            )
        });
        change(&self.problems, &self.app, |own| own.not_replaced = note);
    }

    /// Without the record, the next daemon only starts its back-off over.
    async fn save(&self, attempts: &Attempts) {
        let text = serde_json::to_vec(attempts).expect("it contains only strings and numbers");
        tokio::fs::write(&self.record, text).await.ok_or_debug("cannot record the app's restarts");
    }
}
