//! Gives the agent access to the cluster, the releases, and the drivers of this host's apps.

use super::connections::ConnectionWatcher;
use super::data::DataReporter;
use super::drivers::{Drivers, OpenedDriver};
use super::harms::HarmReporter;
use super::incidents::IncidentReporter;
use super::lease::LeaseKeeper;
use super::libraries::{HostLibraries, watch_libraries};
use super::limits::LimitKeeper;
use super::open::{OpenApp, OpenDrivers};
use super::peer_lists::keep_peer_list;
use super::preflight::proxy_check;
use super::problems::{self, HostProblems};
use super::reinstall::uninstall_removed;
use super::replacement::InstanceReplacer;
use super::settings::{LocalSettings, NodeSettings, VariablesWatch, follow_checks};
use super::variables::{until_reported, watch_variables};
use super::vitals::VitalsWatcher;
use crate::agent::{AgentContext, ContextError, OpenedApp, Trouble};
use crate::cluster::{Cluster, QuorumContact};
use crate::config::Settings;
use crate::gates::{AppMonitor, MonitorContext};
use crate::health::{RunningHealth, after_start};
use crate::proxy::host::HostProxy;
use crate::proxy::keeper::keep_route;
use crate::proxy::route::AppRoute;
use crate::releases::NodeReleases;
use crate::sites::meter::SharedMeter;
use crate::telemetry::Metrics;
use async_trait::async_trait;
use futures::future::OptionFuture;
use relupd_analysis::Changes;
use relupd_core::driver::{Check, DriverError};
use relupd_core::gates::Activity;
use relupd_core::ids::{AppName, NodeId, SettingsId};
use relupd_core::lease::Permit;
use relupd_core::spec::{AppSpec, DriverKind, ResolvedSpec, ServiceKind, Task};
use relupd_core::state::actor::Actor;
use relupd_core::state::app::Order;
use relupd_core::state::command::Command;
use relupd_core::state::release::ReleaseId;
use relupd_core::state::rollout::kind::RolloutKind;
use relupd_core::state::{ClusterState, Outcome};
use relupd_core::{AnyError, Message, message};
use relupd_host::driver::Driver;
use relupd_host::driver::backend::{SettingsSource, StagedRelease};
use relupd_host::permit::PermitFiles;
use relupd_host::service::process;
use relupd_host::service::systemd::SystemBus;
use relupd_host::tasks::TaskHost;
use relupd_host::traffic::keep_redirect;
use relupd_otp::preflight::own_port::excuse_own_port;
use relupd_otp::queries::app_vm::AppVm;
use relupd_release::manifest::Manifest;
use relupd_release::verdict::UpgradeVerdict;
use relupd_sys::clock::{Monotonic, monotonic};
use relupd_sys::failure::LogFailure as _;
use relupd_sys::supervisor::{Supervisor, may_return};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const REPORTED_WITHIN: Duration = Duration::from_secs(3);

pub(crate) struct HostContext {
    settings: Arc<Settings>,
    cluster: Cluster,
    node: NodeSettings,
    releases: Arc<NodeReleases>,
    contact: QuorumContact,
    metrics: Metrics,
    drivers: Drivers,
    pub(super) open: OpenDrivers,
    /// The settings of open apps.
    local: watch::Sender<BTreeMap<AppName, Weak<LocalSettings>>>,
    troubles: watch::Sender<HostProblems>,
    libraries: watch::Sender<HostLibraries>,
    monitoring: MonitorContext,
    monitors: watch::Sender<BTreeMap<AppName, Arc<AppMonitor>>>,
    /// Cancelled when this node was removed from the cluster.
    removed: CancellationToken,
}

impl HostContext {
    pub(crate) fn new(
        node: NodeSettings,
        monitoring: MonitorContext,
        bus: SystemBus,
        contact: QuorumContact,
        open: OpenDrivers,
        troubles: watch::Sender<HostProblems>,
        libraries: watch::Sender<HostLibraries>,
    ) -> Self {
        let MonitorContext { settings, cluster, releases, metrics, .. } = monitoring.clone();
        let drivers = Drivers::new(Arc::clone(&settings), Arc::clone(&releases), bus);
        let (local, monitors) = Default::default();
        Self {
            settings,
            cluster,
            node,
            releases,
            contact,
            metrics,
            drivers,
            open,
            local,
            troubles,
            libraries,
            monitoring,
            monitors,
            removed: CancellationToken::new(),
        }
    }

    pub(crate) fn until_removed(self, removed: CancellationToken) -> Self {
        Self { removed, ..self }
    }

    fn try_open(&self, spec: &AppSpec) -> Result<OpenedApp, AnyError> {
        let app = self.node.resolve_to_open(spec)?;
        self.node.prepare_redactor(spec);
        uninstall_removed(&self.cluster.state(), self.cluster.me(), &app, &self.settings)?;
        let (checked, proxy) = (Arc::new(RunningHealth::default()), self.monitoring.proxy.clone());
        let route = AppRoute::open(
            app.name.clone(),
            Arc::clone(&self.settings),
            self.cluster.clone(),
            proxy,
            Arc::clone(&checked),
            self.node.secrets.clone(),
            self.monitoring.gossip.clone(),
        );
        let route = Arc::new(route);
        let OpenedDriver { backend, erlang, runner, hooks } = self.drivers.open(&app, route.clone())?;
        let vm = erlang.as_ref().map(|erlang| Arc::new(erlang.app_vm.clone()));
        let data = vm.clone().map(|vm| DataReporter {
            app: app.name.clone(),
            cluster: self.cluster.clone(),
            vm,
            turn: Arc::default(),
        });
        let local = Arc::new(LocalSettings {
            node: self.node.clone(),
            runner,
            spec: spec.clone(),
            liveness: backend.liveness(),
            vm,
            data: data.clone(),
            metrics: self.metrics.clone(),
            health: checked,
            variables: VariablesWatch::default(),
        });
        self.local.send_modify(|open| {
            open.insert(app.name.clone(), Arc::downgrade(&local));
        });
        // Until the first observation, use the health checks of the settings that should be running.
        local.runs_with(self.expected_settings(&app.name));
        let health = match hooks {
            Some(hooks) => after_start(hooks, local.health.health()),
            None => local.health.health(),
        };
        let jobs =
            (app.driver != DriverKind::Fake).then(|| self.drivers.tasks(&app)).transpose()?.map(Arc::new);
        // An error below drops the supervisor, which stops the tasks that were already started.
        let mut tasks = Supervisor::default();
        let named = |task: &str| format!("{task} of {}", spec.name);
        let reporter = IncidentReporter {
            cluster: self.cluster.clone(),
            spec: spec.clone(),
            host: jobs.clone(),
            told: self.settings.state_dir.join("apps").join(format!("{}.last-dump", app.name)),
            troubles: self.troubles.clone(),
        };
        tasks.spawn_restarting(&named("incidents"), reporter, |reporter| may_return(reporter.run()));
        let (activity, activities) = watch::channel(Activity::Unknown);
        let (new_crashes, crashes) = watch::channel(Vec::new());
        let monitor = self.open_monitor(&app.name, local.vm.clone());
        if let Some(jobs) = jobs {
            let harms = HarmReporter {
                app: app.name.clone(),
                cluster: self.cluster.clone(),
                activity: activities.clone(),
                problems: self.troubles.subscribe(),
                service: self.drivers.service(&app)?,
                crashes,
                stability: Arc::clone(&monitor.stability),
            };
            tasks.spawn_restarting(&named("stability"), harms, HarmReporter::run);
            tasks.spawn_restarting(
                &named("crashes"),
                (app.name.clone(), self.drivers.service(&app)?, self.troubles.clone()),
                |(app, service, problems)| super::crashes::follow(app, service, problems),
            );
            tasks.spawn_restarting(
                &named("libraries"),
                (jobs, backend.liveness(), self.libraries.clone()),
                |(jobs, liveness, libraries)| watch_libraries(jobs, liveness, libraries),
            );
        }
        if matches!(app.service, ServiceKind::Systemd { .. }) {
            tasks.spawn_restarting(
                &named("limits"),
                (self.limit_keeper(&app)?, backend.liveness()),
                |(keeper, liveness)| keeper.run(liveness),
            );
        }
        if let Some(reporter) = data {
            tasks.spawn_restarting(&named("data"), (reporter, backend.liveness()), |(reporter, liveness)| {
                reporter.run(liveness)
            });
        }
        let (judged, judgement) = watch::channel(None);
        let (rejoined, rejoin) = watch::channel(None);
        // The loops that may return do so when the agent closes the app, and a step may hold the driver for longer.
        tasks.spawn_restarting(
            &named("gates"),
            (monitor, activities, judged, new_crashes),
            |(monitor, activities, judged, new_crashes)| {
                may_return(monitor.run(activities, judged, new_crashes))
            },
        );
        if let Some(erlang) = &erlang {
            tasks.spawn_restarting(
                &named("redirect"),
                (app.name.clone(), Arc::downgrade(&erlang.traffic), backend.liveness()),
                |(app, traffic, liveness)| keep_redirect(app, traffic, liveness),
            );
            let (troubles, name) = (self.troubles.clone(), app.name.clone());
            let report = move |problem, forwarding| {
                problems::change(&troubles, &name, |own| {
                    own.proxy = problem;
                    own.forwarding = forwarding;
                })
            };
            tasks.spawn_restarting(
                &named("route"),
                (
                    route,
                    Arc::downgrade(&erlang.traffic),
                    backend.liveness(),
                    self.releases.store().clone(),
                    report,
                ),
                |(route, traffic, liveness, store, report)| {
                    keep_route(route, traffic, liveness, store, report)
                },
            );
            tasks.spawn_restarting(
                &named("peer list"),
                (self.node.clone(), app.name.clone(), Arc::downgrade(erlang)),
                |(node, app, driver)| keep_peer_list(node, app, driver),
            );
            let vitals = VitalsWatcher {
                app: app.name.clone(),
                vm: erlang.app_vm.clone(),
                health: local.health.health(),
                problems: self.troubles.clone(),
            };
            tasks.spawn_restarting(&named("vitals"), vitals, VitalsWatcher::run);
            let connections = ConnectionWatcher {
                app: app.name.clone(),
                cluster: self.cluster.clone(),
                gossip: self.monitoring.gossip.clone(),
                vm: erlang.app_vm.clone(),
                liveness: backend.liveness(),
            };
            tasks.spawn_restarting(
                &named("connections"),
                (connections, self.troubles.clone(), rejoined),
                |(connections, problems, rejoined)| async move {
                    let _withdrawal = WithdrawOnDrop(rejoined.clone());
                    connections.run(problems, rejoined).await;
                },
            );
        }
        let keeper = Arc::new(self.lease_keeper(&app)?);
        let (lease, permit) = (Arc::downgrade(&keeper), keeper.permit.subscribe());
        tasks.spawn_restarting(&named("lease"), keeper, |keeper| may_return(keeper.run()));
        let erlang = erlang.as_ref().map(Arc::downgrade);
        // From here on the driver owns the tasks.
        let driver = Arc::new(backend.into_driver(local.clone()).with_workers(tasks.take_guard()));
        tasks.spawn_restarting(&named("replacements"), self.replacer(&local, &driver), InstanceReplacer::run);
        self.open.insert(app.name, OpenApp { driver: Arc::downgrade(&driver), erlang, lease });
        // Start from the reported value: any change to it makes the app's plans stale.
        let state = self.cluster.state();
        let instance = state.apps.get(&spec.name).and_then(|app| app.instances.get(&self.cluster.me()));
        let (changed, differs) =
            watch::channel(instance.map(|instance| instance.differs.clone()).unwrap_or_default());
        tasks.spawn_restarting(&named("changed checks"), Arc::clone(&local), |local| {
            may_return(follow_checks(local))
        });
        tasks.spawn_restarting(
            &named("variables"),
            (local, Arc::downgrade(&driver), changed, self.troubles.clone()),
            |(local, driver, changed, problems)| {
                may_return(watch_variables(local, driver, changed, problems))
            },
        );
        Ok(OpenedApp { driver, health, differs, activity, judgement, rejoin, permit })
    }

    fn lease_keeper(&self, app: &ResolvedSpec) -> Result<LeaseKeeper, AnyError> {
        let files = PermitFiles::new(&app.root, &self.settings.run_dir, &app.name);
        // A root that cannot be read is the driver's to report. The launcher would fail on it too.
        let permit = files.read().unwrap_or(Permit::Unneeded);
        Ok(LeaseKeeper {
            app: app.name.clone(),
            cluster: self.cluster.clone(),
            files,
            service: self.drivers.service(app)?,
            jobs: self.drivers.tasks(app)?,
            max_voters: self.settings.raft.max_voters as usize,
            removed: self.removed.clone(),
            permit: watch::Sender::new(permit),
        })
    }

    /// Starts the app although its lease cannot be renewed.
    pub(super) async fn start_without_lease(&self, app: &AppName) -> Result<(), AnyError> {
        let (keeper, driver) = self.open.lease(app).zip(self.open.get(app)).ok_or("the app is not open")?;
        keeper.start_without_lease(&driver).await
    }

    fn limit_keeper(&self, app: &ResolvedSpec) -> Result<LimitKeeper, AnyError> {
        Ok(LimitKeeper {
            app: app.name.clone(),
            cluster: self.cluster.clone(),
            service: self.drivers.service(app)?,
            problems: self.troubles.clone(),
        })
    }

    fn replacer(&self, local: &LocalSettings, driver: &Arc<Driver>) -> InstanceReplacer {
        let app = &local.spec.name;
        InstanceReplacer {
            app: app.clone(),
            cluster: self.cluster.clone(),
            gossip: self.monitoring.gossip.clone(),
            driver: Arc::downgrade(driver),
            vm: local.vm.clone(),
            liveness: driver.liveness(),
            contact: driver.contact(),
            health: local.health.health(),
            proxy: self.proxy().clone(),
            meter: self.meter().clone(),
            record: self.settings.run_dir.join(app.as_str()).join("replacements"),
            problems: self.troubles.clone(),
        }
    }

    fn open_monitor(&self, app: &AppName, vm: Option<Arc<AppVm>>) -> Arc<AppMonitor> {
        let earlier = self.monitor(app);
        let monitor =
            Arc::new(AppMonitor::open(self.monitoring.clone(), app.clone(), vm, earlier.as_deref()));
        self.monitors.send_modify(|all| drop(all.insert(app.clone(), Arc::clone(&monitor))));
        monitor
    }

    pub(super) const fn proxy(&self) -> &HostProxy {
        &self.monitoring.proxy
    }

    pub(super) const fn meter(&self) -> &SharedMeter {
        &self.monitoring.meter
    }

    pub(super) fn monitor(&self, app: &AppName) -> Option<Arc<AppMonitor>> {
        self.monitors.borrow().get(app).cloned()
    }

    /// The task runner and the tasks for a rollout with this spec.
    pub(super) fn tasks(&self, spec: &AppSpec) -> Result<(TaskHost, Vec<Task>), AnyError> {
        let app = self.node.resolve(spec)?;
        Ok((self.drivers.tasks(&app)?, app.programs.tasks))
    }

    /// Runs jobs as the app's user on this host.
    pub(super) fn job_host(&self, app: &AppName) -> Result<TaskHost, AnyError> {
        let spec = self.cluster.state().app(app)?.spec_with(self.expected_settings(app));
        self.drivers.tasks(&self.node.resolve(&spec)?)
    }

    /// Rewrites the app's redirect, if it has one, because only that step can inspect the firewall.
    pub(super) async fn inspect_firewall(&self, app: &AppName) -> Result<(), DriverError> {
        match self.open.erlang(app) {
            Some(erlang) if erlang.traffic.kernel.has_redirect() => erlang.traffic.force_steer().await,
            _ => Ok(()),
        }
    }

    /// A handle for querying the app's VM.
    pub(super) fn vm(&self, app: &AppName) -> Result<AppVm, AnyError> {
        self.cluster.state().require_live()?;
        self.open
            .get(app)
            .ok_or(message!("this node cannot manage the app"; hint: "see its daemon's log"))?;
        let no_vm = "the app does not use `driver = \"erlang\"`, so it has no VM to query";
        Ok(self.open.erlang(app).ok_or(no_vm)?.app_vm.clone())
    }

    /// Judges these changes by the app's VM on this host.
    pub(super) async fn verdict(&self, app: &AppName, changes: &Changes) -> Result<UpgradeVerdict, AnyError> {
        let erlang = self.open.erlang(app).ok_or("the app has no VM on this node")?;
        let state = self.cluster.state();
        let instance = state.apps.get(app).and_then(|app| app.instances.get(&self.cluster.me()));
        let running = instance.and_then(|instance| instance.observed.as_ref()?.version());
        let policy = &state.app(app)?.spec.upgrade;
        let hot = policy.hot.for_rollout(policy.hot_options().is_required);
        Ok(erlang
            .hot_checks
            .verdict(running.ok_or("the app is not running on this node")?, changes, &hot)
            .await?)
    }

    /// Waits briefly until the cluster knows which of the app's host variables have changed, and what data it has.
    pub(super) async fn report_variables(&self, app: &AppName) {
        let settings = self.local.borrow().get(app).and_then(Weak::upgrade);
        if let Some(settings) = settings {
            let data = OptionFuture::from(settings.data.as_ref().map(DataReporter::report));
            let _late = tokio::time::timeout(REPORTED_WITHIN, async {
                tokio::join!(until_reported(&settings), data)
            })
            .await;
        }
    }

    pub(super) const fn node_settings(&self) -> &NodeSettings {
        &self.node
    }

    fn expected_settings(&self, app: &AppName) -> SettingsId {
        let state = self.cluster.state();
        let instance = state.apps.get(app).and_then(|app| app.instances.get(&self.cluster.me()));
        let order = instance.and_then(|instance| instance.assignment.as_ref());
        let forward = order.filter(|order| !matches!(order.order, Order::Prepare | Order::Revert));
        let revision = forward.map(|order| &order.to).or_else(|| instance?.settled.as_ref());
        revision.map_or(SettingsId::UNNUMBERED, |revision| revision.settings)
    }
}

/// Withdraws a loop's result when the loop ends, so that the agent does not act on it until the loop has restarted.
struct WithdrawOnDrop<T>(watch::Sender<Option<T>>);

impl<T> Drop for WithdrawOnDrop<T> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

#[async_trait]
impl AgentContext for HostContext {
    fn node(&self) -> NodeId {
        self.cluster.me()
    }

    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.cluster.states()
    }

    async fn propose(&self, command: Command) -> Result<Outcome, ContextError> {
        let proposed = self.cluster.propose(Actor::Agent(self.cluster.me()), command).await;
        proposed.map_err(|error| ContextError::NoQuorum { reason: Message::of(&error) })
    }

    async fn read_barrier(&self) -> Result<(), ContextError> {
        let asked = monotonic();
        let read = self.cluster.read_barrier().await;
        read.map_err(|error| ContextError::NoQuorum { reason: Message::of(&error) })?;
        self.contact.proved(asked);
        Ok(())
    }

    async fn fetch(
        &self,
        release: &ReleaseId,
        directory: Option<PathBuf>,
    ) -> Result<StagedRelease, ContextError> {
        let fetched = self.releases.stage(release, directory).await;
        fetched.map_err(|error| ContextError::Fetch {
            release: Box::new(release.clone()),
            reason: Message::of(&*error),
        })
    }

    async fn manifest(&self, release: &ReleaseId) -> Option<Arc<Manifest>> {
        self.releases
            .store()
            .manifest(release.manifest)
            .await
            .ok_or_debug("cannot read a release's manifest")
            .map(Arc::new)
    }

    async fn proxy_check(&self, app: &AppName, settings: SettingsId) -> Option<Check> {
        let state = self.cluster.state();
        let app = state.apps.get(app)?;
        let found = proxy_check(&self.node, &self.open, &self.monitoring.proxy, app, settings).await?;
        let rollout = app.rollout.and_then(|id| state.rollout(id).ok());
        let kind = rollout.map_or(RolloutKind::Planned, |rollout| rollout.plan.kind());
        let is_installed = app.instances.get(&self.cluster.me()).is_some_and(|own| own.settled.is_some());
        Some(excuse_own_port(found, kind, is_installed))
    }

    fn contact_age(&self, now: Monotonic) -> Duration {
        self.contact.age(now)
    }

    fn open(&self, spec: &AppSpec) -> Result<OpenedApp, ContextError> {
        self.try_open(spec)
            .map_err(|error| ContextError::Open { app: spec.name.clone(), reason: Message::of(&*error) })
    }

    fn app_vm(&self, app: &AppName) -> Option<AppVm> {
        Some(self.open.erlang(app)?.app_vm.clone())
    }

    fn prompt_health(&self, app: &AppName) {
        let settings = self.local.borrow().get(app).and_then(Weak::upgrade);
        if let Some(settings) = settings {
            settings.health.prompt();
        }
    }

    fn report_problem(&self, app: &AppName, trouble: Trouble) {
        problems::note(&self.troubles, app, trouble);
    }

    fn metrics(&self) -> Metrics {
        self.metrics.clone()
    }

    fn take_forced_stops(&self, app: &AppName) -> Vec<String> {
        self.drivers.exits(app).take_forced()
    }

    fn full_disk(&self, app: &AppName) -> Option<PathBuf> {
        let host = self.job_host(app).ok()?;
        [host.root, host.home].into_iter().find(|path| relupd_host::files::is_disk_full(path))
    }

    fn host_boot(&self) -> String {
        process::boot_id().unwrap_or_else(|_| "unknown".to_owned())
    }

    fn state_directory(&self) -> PathBuf {
        self.settings.state_dir.clone()
    }
}
