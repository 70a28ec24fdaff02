//! The loop that feeds one app's monitor.

use super::recent::Recent;
use super::usage::UsageLog;
use super::{peers, prometheus};
use crate::cluster::{Cluster, node_variables};
use crate::config::Settings;
use crate::proxy::host::HostProxy;
use crate::releases::NodeReleases;
use crate::sites::meter::SharedMeter;
use crate::telemetry::Metrics;
use futures::FutureExt as _;
use futures::future::join_all;
use relupd_core::chain;
use relupd_core::format::Format;
use relupd_core::gates::{
    Activity, History, Judgement, Monitor, PeerBaseline, ProxyTotals, Sample, Stability, Subject,
};
use relupd_core::ids::AppName;
use relupd_core::spec::{GateAction, PrometheusCheck};
use relupd_core::state::actor::Actor;
use relupd_core::state::app::late_crash::RepeatedCrash;
use relupd_core::state::command::Command;
use relupd_core::state::rollout::harm::Harm;
use relupd_net::membership::GossipView;
use relupd_net::peers::Peers;
use relupd_otp::queries::app_vm::AppVm;
use relupd_proto::api::v1;
use relupd_sys::clock::{monotonic, wall};
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const SAVE_EVERY: Duration = Duration::from_secs(60);
const SAMPLE_WITHIN: Duration = Duration::from_secs(3);
const COMPARED_WITHIN: Duration = Duration::from_secs(1);
const CHECKED_WITHIN: Duration = Duration::from_secs(1);
const EXPORT_EVERY: Duration = Duration::from_secs(2);

/// The proxy does not report while it reloads, which must not hold up a judgement.
const COUNTED_WITHIN: Duration = Duration::from_secs(1);

const MISSES_CRASHES: &str =
    "an older relupd started the VM, and misses crashes in requests with Bandit before 1.6";

const HAS_GAP: &str = "the collector exited within the last 24 hours, and some counts were lost";

#[derive(Clone)]
pub(crate) struct MonitorContext {
    pub(crate) proxy: HostProxy,
    pub(crate) meter: SharedMeter,
    pub(crate) settings: Arc<Settings>,
    pub(crate) cluster: Cluster,
    pub(crate) releases: Arc<NodeReleases>,
    pub(crate) peers: Peers,
    pub(crate) gossip: watch::Receiver<Arc<GossipView>>,
    pub(crate) metrics: Metrics,
}

pub(crate) struct AppMonitor {
    context: MonitorContext,
    app: AppName,
    /// `None` if the driver has no link to a VM.
    vm: Option<Arc<AppVm>>,
    /// Locked while a sample is taken, so that the sample is filed under the activity that it was taken in.
    monitor: Arc<Mutex<Monitor>>,
    recent: Arc<Mutex<Recent>>,
    usage: Arc<Mutex<UsageLog>>,
    /// A deploy that changes the spec reopens the app, which must not make an unstable instance look stable.
    pub(crate) stability: Arc<Mutex<Stability>>,
    /// A request for a sample that the VM has not answered yet.
    asked: Mutex<Option<JoinHandle<Result<Sample, String>>>>,
}

impl AppMonitor {
    /// `earlier` is the monitor from before the app was reopened.
    pub(crate) fn open(
        context: MonitorContext,
        app: AppName,
        vm: Option<Arc<AppVm>>,
        earlier: Option<&Self>,
    ) -> Self {
        let state = context.cluster.state();
        let instance = state.apps.get(&app).and_then(|app| app.instances.get(&context.cluster.me()));
        let monitor = match earlier {
            // An earlier app with the same name may have left its history.
            _ if instance.is_none_or(|instance| instance.is_empty()) => Arc::default(),
            Some(earlier) => Arc::clone(&earlier.monitor),
            None => Arc::new(Mutex::new(Monitor::new(saved_history(&file(&context, &app))))),
        };
        Self {
            context,
            app,
            vm,
            monitor,
            recent: earlier.map(|earlier| Arc::clone(&earlier.recent)).unwrap_or_default(),
            usage: earlier.map(|earlier| Arc::clone(&earlier.usage)).unwrap_or_default(),
            stability: earlier.map(|earlier| Arc::clone(&earlier.stability)).unwrap_or_default(),
            asked: Mutex::default(),
        }
    }

    /// Runs for as long as the app is open.
    pub(crate) async fn run(
        self: Arc<Self>,
        activities: watch::Receiver<Activity>,
        judged: watch::Sender<Option<Arc<Judgement>>>,
        new_crashes: watch::Sender<Vec<Harm>>,
    ) {
        let _pending = PendingOnDrop(judged.clone());
        tokio::select! {
            () = self.follow_activities(activities, judged, new_crashes) => {}
            () = self.export_proxy_counts() => {}
        }
    }

    /// Unlike samples, this covers both slots, and continues while the app changes or its VM is down.
    async fn export_proxy_counts(&self) {
        loop {
            if let Some([a, b]) = self.context.proxy.counts(&self.app).await {
                self.context
                    .metrics
                    .apps
                    .proxied(&self.app, [a.responses + b.responses, a.errors + b.errors]);
            }
            sleep(EXPORT_EVERY).await;
        }
    }

    async fn follow_activities(
        &self,
        mut activities: watch::Receiver<Activity>,
        judged: watch::Sender<Option<Arc<Judgement>>>,
        new_crashes: watch::Sender<Vec<Harm>>,
    ) {
        loop {
            let next = activities.borrow_and_update().clone();
            new_crashes.send_replace(Vec::new());
            let interval = self.switch(next.clone()).await;
            let follow = async {
                match (&next, interval) {
                    (Activity::Trial(subject), Some(interval)) => {
                        self.follow_trial(subject, interval, &judged).await
                    }
                    (Activity::Exposed(subject, _), Some(interval)) if self.vm.is_some() => {
                        self.follow_exposure(subject, interval, &new_crashes).await
                    }
                    (_, Some(interval)) if self.vm.is_some() => self.follow_release(interval).await,
                    _ => pending().await,
                }
            };
            tokio::select! {
                changed = activities.changed() => if changed.is_err() { return },
                () = follow => {}
            }
        }
    }

    /// The history, and why it may be incomplete.
    pub(crate) async fn history(&self) -> (History, Option<String>) {
        let (monitor, problem) = self.sampled().await;
        let is_unsampled = monitor.sample_interval().is_none();
        let problem = problem
            .or_else(|| is_unsampled.then(|| "the app is starting or changing".to_owned()))
            .or_else(|| monitor.history().has_gap(wall()).then(|| HAS_GAP.to_owned()));
        (monitor.history().clone(), problem)
    }

    pub(crate) async fn samples(&self) -> Vec<v1::Sample> {
        drop(self.sampled().await);
        self.recent.lock().await.all()
    }

    /// Takes no sample, so an open dashboard costs the VM nothing.
    pub(crate) async fn usage(&self) -> Result<v1::Usage, &'static str> {
        if self.vm.is_none() {
            return Err("only Erlang VMs are measured");
        }
        self.usage.lock().await.total(monotonic()).ok_or("no recent sample from the VM")
    }

    pub(crate) async fn baseline(&self) -> Option<PeerBaseline> {
        self.sampled().await.0.baseline()
    }

    /// Returns the time between samples from now on.
    async fn switch(&self, next: Activity) -> Option<Duration> {
        let mut monitor = self.monitor.lock().await;
        if monitor.samples_before(&next) {
            self.sample(&mut monitor).await;
        }
        self.trace("activity", &next.summary());
        monitor.switch(next, monotonic());
        self.save(monitor.history()).await;
        monitor.sample_interval()
    }

    async fn follow_release(&self, interval: Duration) {
        let mut saved_at = monotonic();
        loop {
            sleep(interval).await;
            let (monitor, _problem) = self.sampled().await;
            if monotonic().since(saved_at) >= SAVE_EVERY {
                self.save(monitor.history()).await;
                saved_at = monotonic();
            }
            self.report_late_crashes(monitor).await;
        }
    }

    async fn follow_exposure(&self, subject: &Subject, interval: Duration, found: &watch::Sender<Vec<Harm>>) {
        loop {
            sleep(interval).await;
            let mut monitor = self.sampled().await.0;
            if monitor.harms().is_none() {
                drop(monitor);
                monitor = self.after_asking_peers(subject).await;
            }
            if let Some(harms) = monitor.harms() {
                found.send_replace(harms);
            }
        }
    }

    /// Call this without the lock, because those nodes may be asking this one at the same time.
    async fn after_asking_peers(&self, subject: &Subject) -> MutexGuard<'_, Monitor> {
        let MonitorContext { cluster, peers, .. } = &self.context;
        let responses = peers::baselines(cluster, peers, subject.rollout).await;
        let mut monitor = self.monitor.lock().await;
        monitor.hear(responses, monotonic());
        monitor
    }

    /// Unlocks the monitor first, because a proposal may wait for a quorum. Without one, the next sample tries again.
    async fn report_late_crashes(&self, monitor: MutexGuard<'_, Monitor>) {
        let found = monitor.late_crashes();
        drop(monitor);
        let (cluster, node) = (&self.context.cluster, self.context.cluster.me());
        for late in found {
            let function = late.first_run_of.filter(|_| cluster.state().format >= Format::OF_0_7);
            let crash = RepeatedCrash::new(late.version, &late.signature.to_string(), late.count)
                .with_first_run_of(function.map(|function| function.to_string()).as_deref());
            if !cluster.state().lacks_late_crash(node, &self.app, &crash) {
                continue;
            }
            let command = Command::ReportLateCrash { node, app: self.app.clone(), crash };
            if cluster.propose(Actor::Agent(node), command).await.is_err() {
                return;
            }
        }
    }

    async fn follow_trial(
        &self,
        subject: &Subject,
        interval: Duration,
        judged: &watch::Sender<Option<Arc<Judgement>>>,
    ) {
        let checks = subject.gates.prometheus.iter().filter(|check| check.action != GateAction::Ignore);
        let queries = join_all(checks.map(|check| self.follow_check(check, subject)));
        let compared = Box::pin(self.compare_releases(subject)).shared();
        let judging = async {
            // The first judgement can be final, and needs to know which code has changed.
            let _late = timeout(COMPARED_WITHIN, compared.clone()).await;
            loop {
                if let Some(judgement) = self.judge(subject).await {
                    self.context.metrics.apps.judged(&self.app, &judgement);
                    judged.send_replace(Some(Arc::new(judgement)));
                }
                sleep(interval).await;
            }
        };
        tokio::join!(compared.clone(), queries, judging);
    }

    async fn judge(&self, subject: &Subject) -> Option<Judgement> {
        let mut monitor = self.sampled().await.0;
        if monitor.wants_peers(monotonic()) {
            drop(monitor);
            monitor = self.after_asking_peers(subject).await;
        }
        monitor.judge(monotonic())
    }

    async fn compare_releases(&self, Subject { from, to, has_vm, is_first, .. }: &Subject) {
        if !has_vm || *is_first {
            return;
        }
        match self.context.releases.changed_code(from, to).await {
            Ok(changed) => {
                self.trace("changed", &changed);
                self.monitor.lock().await.set_changed_code(changed);
            }
            Err(error) => {
                tracing::info!(app = %self.app, error = chain(&error), "cannot tell which modules changed")
            }
        }
    }

    async fn follow_check(&self, check: &PrometheusCheck, subject: &Subject) {
        let MonitorContext { settings, cluster, .. } = &self.context;
        let query = prometheus::Query::new(check, &node_variables(settings, &cluster.state(), cluster.me()));
        let deadline =
            cluster.state().rollouts.get(&subject.rollout).map(|one| one.spec.upgrade.progress_deadline);
        let began = monotonic();
        loop {
            let result = query.run(monotonic().since(began), deadline.unwrap_or_default()).await;
            self.monitor.lock().await.queried(&check.name, result);
            sleep(subject.interval).await;
        }
    }

    /// The monitor after a new sample, unless that would be discarded, and why there was none.
    async fn sampled(&self) -> (MutexGuard<'_, Monitor>, Option<String>) {
        let mut monitor = self.monitor.lock().await;
        let problem =
            if monitor.sample_interval().is_some() { self.sample(&mut monitor).await } else { None };
        (monitor, problem)
    }

    async fn sample(&self, monitor: &mut Monitor) -> Option<String> {
        let vm = self.vm.as_ref()?;
        // The sample comes last: a caller that is cancelled while it waits for anything else would lose it.
        self.check_functions(vm, monitor).await;
        let totals = self.proxy_totals(vm).await;
        let mut sample = self.ask(vm).await;
        // The proxy has metrics of its own.
        self.context.metrics.apps.sampled(&self.app, sample.as_ref().ok());
        if let Ok(sample) = &mut sample {
            if sample.sees_requests {
                self.context.meter.lock().await.add_sample(self.app.clone(), &sample.rates);
            }
            monitor.fill_requests(sample, totals);
            self.trace("sample", sample);
        }
        monitor.record(sample.as_ref().map_err(String::as_str), wall());
        if let Ok(sample) = &sample {
            self.recent.lock().await.add(sample, wall());
            self.usage.lock().await.add(sample, monotonic());
        }
        sample.map_or_else(Some, |sample| sample.misses_crashes.then(|| MISSES_CRASHES.to_owned()))
    }

    /// Asks the VM which changed functions have run. Without a response, they count as they did before.
    async fn check_functions(&self, vm: &AppVm, monitor: &mut Monitor) {
        let Some(functions) = monitor.functions_to_check(monotonic()) else { return };
        let what = "cannot tell which functions have run";
        let response = timeout(CHECKED_WITHIN, vm.unrun_since_load(&functions)).await.ok_or_debug(what);
        if let Some(unrun) = response.and_then(|response| response.ok_or_debug(what)).flatten() {
            self.trace("unrun", &unrun);
            monitor.record_unrun(unrun, wall());
        }
    }

    /// Logs what the monitor is given, so that a verdict can be retraced and replayed.
    fn trace(&self, input: &str, value: &impl serde::Serialize) {
        tracing::trace!(app = %self.app, input, value = %serde_json::json!(value), "input of the gates");
    }

    async fn proxy_totals(&self, vm: &AppVm) -> Option<ProxyTotals> {
        // The proxy's lock is shared, so an app that is not behind it must not wait there.
        self.context.cluster.state().apps.get(&self.app).filter(|app| app.uses_proxy())?;
        let counted = timeout(COUNTED_WITHIN, self.context.proxy.counts(&self.app)).await;
        let counts = counted.ok_or_debug("cannot get the proxy's counts in time")??;
        let slot = vm.slot();
        let own = slot.of(&counts);
        Some(ProxyTotals { slot, responses: own.responses, server_errors: own.errors })
    }

    /// The VM forgets what it has reported, and is slowest just when much crashes. So a request outlives a caller that
    /// gives up, and the next one gets its response.
    async fn ask(&self, vm: &Arc<AppVm>) -> Result<Sample, String> {
        let (vm, mut asked) = (Arc::clone(vm), self.asked.lock().await);
        let request = asked.get_or_insert_with(|| tokio::spawn(async move { vm.sample().await }));
        let response = timeout(SAMPLE_WITHIN, request).await;
        let response = response.map_err(|_| format!("the VM did not answer within {SAMPLE_WITHIN:?}"))?;
        *asked = None;
        response.unwrap_or_else(|error| Err(error.to_string()))
    }

    /// The file is not synced: losing it only shortens the next baseline.
    async fn save(&self, history: &History) {
        if self.vm.is_none() {
            return;
        }
        let path = file(&self.context, &self.app);
        let saved = async {
            let temporary = path.with_extension("crashes.tmp");
            tokio::fs::create_dir_all(path.with_file_name("")).await?;
            tokio::fs::write(&temporary, history.encode()).await?;
            tokio::fs::rename(temporary, &path).await
        };
        if let Err(error) = saved.await {
            tracing::debug!(app = %self.app, %error, "cannot save the crash history");
        }
    }
}

/// Marks the last judgement as pending when the monitor's loop ends, so that the bake waits for the restarted loop.
/// Withdrawing it would drop a failure, and end a bake that a gate has extended.
struct PendingOnDrop(watch::Sender<Option<Arc<Judgement>>>);

impl Drop for PendingOnDrop {
    fn drop(&mut self) {
        self.0.send_modify(|last| {
            if let Some(judgement) = last {
                Arc::make_mut(judgement).is_pending = true;
            }
        });
    }
}

/// Without the saved history, the next rollout has a shorter baseline and may take a known crash for a new one.
fn saved_history(path: &Path) -> History {
    let what = format!("cannot read the crash history in {}; starting a new one", path.display());
    let Some(bytes) = if_found(std::fs::read(path)).ok_or_warn(&what).flatten() else {
        return History::default();
    };
    History::decode(&bytes).unwrap_or_else(|| {
        tracing::warn!(error = "the file is damaged or has an unknown format", "{what}");
        History::default()
    })
}

fn file(context: &MonitorContext, app: &AppName) -> PathBuf {
    context.settings.state_dir.join("apps").join(format!("{app}.crashes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::ids::RolloutId;

    #[test]
    fn the_last_judgement_stays_and_holds_the_bake_when_the_loop_ends() {
        let last = Judgement {
            rollout: RolloutId(1),
            failure: None,
            warnings: Vec::new(),
            is_undecided: true,
            is_pending: false,
            observed: None,
            evidence: relupd_core::gates::Evidence::Lacking,
            exercise: None,
        };
        let (judged, seen) = watch::channel(Some(Arc::new(last.clone())));
        drop(PendingOnDrop(judged));
        assert_eq!(seen.borrow().as_deref(), Some(&Judgement { is_pending: true, ..last }));
    }
}
