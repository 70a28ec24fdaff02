//! Creates an app's driver and service manager from its spec.

use crate::config::Settings;
use crate::releases::NodeReleases;
use crate::releases::compare::AppComparisons;
use relupd_core::ids::AppName;
use relupd_core::spec::{DriverKind, Hooks, HotPolicy, ResolvedSpec, ServiceKind};
use relupd_core::{AnyError, message};
use relupd_host::driver::Backend;
use relupd_host::driver::hooks::AppHooks;
use relupd_host::driver::start::AppUser;
use relupd_host::restart::{RestartDriver, RestartSettings};
use relupd_host::service::child::ChildService;
use relupd_host::service::exits::Exits;
use relupd_host::service::programs::{AppProgramRunner, ProgramContext, ProgramRunner};
use relupd_host::service::slots::{CurrentSlot, SlotsFile};
use relupd_host::service::systemd::{SystemBus, SystemdService};
use relupd_host::service::user::UserError;
use relupd_host::service::{Service, home};
use relupd_host::settings::host_variables::HostVariables;
use relupd_host::tasks::TaskHost;
use relupd_host::traffic::AppProxy;
use relupd_otp::driver::ErlangDriver;
use relupd_otp::settings::{ErlangSettings, Timeouts};
use relupd_sys::program::{self, is_unit};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A process that responds within this time is not considered stuck, since the machine may be busy.
const SHORTEST_SUSPEND: Duration = Duration::from_secs(1);

/// An installation that exceeds `max_suspend` by at most this is rolled back by relup, which keeps the app's state.
const SUSPEND_GRACE: Duration = Duration::from_secs(1);

/// The time allowed for a program to start. Its unit may have to wait for other units.
const START_TIMEOUT: Duration = Duration::from_secs(60);

type OpenResult<T> = Result<Arc<T>, AnyError>;

pub(super) struct OpenedDriver {
    pub(super) backend: Arc<dyn Backend>,
    /// The same backend, if it runs an Erlang VM.
    pub(super) erlang: Option<Arc<ErlangDriver>>,
    pub(super) runner: Arc<dyn ProgramRunner>,
    pub(super) hooks: Option<Arc<AppHooks>>,
}

/// Opens the driver and the service manager that an app's spec selects.
pub(super) struct Drivers {
    settings: Arc<Settings>,
    releases: Arc<NodeReleases>,
    /// Connects when the first app needs it.
    bus: SystemBus,
    /// Whether systemd runs the daemon.
    is_unit: bool,
    /// An app's processes outlive the driver that started them.
    exits: watch::Sender<BTreeMap<AppName, Exits>>,
}

impl Drivers {
    pub(super) fn new(settings: Arc<Settings>, releases: Arc<NodeReleases>, bus: SystemBus) -> Self {
        Self { settings, releases, bus, is_unit: is_unit(), exits: watch::Sender::default() }
    }

    pub(super) fn exits(&self, app: &AppName) -> Exits {
        self.exits.send_modify(|all| {
            all.entry(app.clone()).or_default();
        });
        self.exits.borrow()[app].clone()
    }

    pub(super) fn open(
        &self,
        app: &ResolvedSpec,
        proxy: Arc<dyn AppProxy>,
    ) -> Result<OpenedDriver, AnyError> {
        if app.driver == DriverKind::Fake {
            let ResolvedSpec { environment, root: directory, user, .. } = app.clone();
            let runner = Arc::new(ProgramContext { environment, directory, user });
            return Ok(OpenedDriver { backend: self.fake(app)?, erlang: None, runner, hooks: None });
        }
        let service = self.service(app)?;
        let runner =
            AppProgramRunner { service: self.current_slot(app, &service), app: app.name.to_string() };
        let runner: Arc<dyn ProgramRunner> = Arc::new(runner);
        let hooks = app.programs.hooks.clone();
        let hooks = (hooks != Hooks::default()).then(|| {
            let owed = self.settings.state_dir.join("apps").join(format!("{}.after-start", app.name));
            Arc::new(AppHooks::new(hooks, Arc::clone(&runner), app.root.clone(), owed))
        });
        if let DriverKind::Restart { command } = &app.driver {
            let backend = self.restart(app, command, service, hooks.clone())?;
            return Ok(OpenedDriver { backend, erlang: None, runner, hooks });
        }
        let erlang = self.erlang(app, service, hooks.clone(), proxy)?;
        Ok(OpenedDriver { backend: erlang.clone(), erlang: Some(erlang), runner, hooks })
    }

    pub(super) fn tasks(&self, app: &ResolvedSpec) -> Result<TaskHost, AnyError> {
        Ok(TaskHost {
            service: self.current_slot(app, &self.service(app)?),
            app: app.name.clone(),
            root: app.root.clone(),
            run_directory: self.settings.run_dir.clone(),
            home: home(&app.service, &app.name, &app.root),
            relupd: program::path().to_owned(),
            user: app_user(app)?,
            variables: self.variables(app),
            schedule: None,
        })
    }

    fn erlang(
        &self,
        app: &ResolvedSpec,
        service: Arc<dyn Service>,
        hooks: Option<Arc<AppHooks>>,
        proxy: Arc<dyn AppProxy>,
    ) -> OpenResult<ErlangDriver> {
        let settings = ErlangSettings {
            app: app.name.clone(),
            release: app.release.clone(),
            root: app.root.clone(),
            run_directory: self.settings.run_dir.clone(),
            relupd: program::path().to_owned(),
            environment: app.network.encode_into(app.environment.clone()),
            user: app_user(app)?,
            stop_grace: app.stop_grace,
            timeouts: timeouts(&app.hot),
            home: home(&app.service, &app.name, &app.root),
            writable: app.writable.clone(),
            required_hardening: app.required_hardening.clone(),
            may_leave_children: app.may_leave_children,
            hot: HotPolicy::clone(&app.hot),
            comparisons: Some(Arc::new(AppComparisons {
                releases: Arc::clone(&self.releases),
                name: app.release.clone(),
            })),
            variables: self.variables(app),
            hooks,
            proxy: Some(proxy),
        };
        Ok(Arc::new(ErlangDriver::open(settings, service)?))
    }

    fn restart(
        &self,
        app: &ResolvedSpec,
        command: &Path,
        service: Arc<dyn Service>,
        hooks: Option<Arc<AppHooks>>,
    ) -> OpenResult<dyn Backend> {
        let settings = RestartSettings {
            app: app.name.clone(),
            root: app.root.clone(),
            run_directory: self.settings.run_dir.clone(),
            relupd: program::path().to_owned(),
            command: command.to_owned(),
            arguments: app.arguments.clone(),
            environment: app.network.encode_into(app.environment.clone()),
            user: app_user(app)?,
            stop_grace: app.stop_grace,
            start_timeout: START_TIMEOUT,
            variables: self.variables(app),
            hooks,
        };
        Ok(Arc::new(RestartDriver::open(settings, service)?))
    }

    /// Each app has its own fake host. Its file in the state directory survives the daemon.
    #[cfg(feature = "testing")]
    fn fake(&self, app: &ResolvedSpec) -> OpenResult<dyn Backend> {
        let path = self.settings.state_dir.join(format!("fake-{}.json", app.name));
        Ok(relupd_host::driver::fake::FakeHost::at(&path)
            .map_err(|error| relupd_core::causes(&error))?
            .driver())
    }

    #[cfg(not(feature = "testing"))]
    fn fake(&self, app: &ResolvedSpec) -> OpenResult<dyn Backend> {
        let app = &app.name;
        Err(message!(
            "app {app} uses the fake driver, which is not in this build of relupd";
            hint: "choose another driver in its spec"
        )
        .into())
    }

    /// Only for child processes: systemd loads the host variables for its own units.
    fn variables(&self, app: &ResolvedSpec) -> Option<HostVariables> {
        (app.service == ServiceKind::Child).then(|| HostVariables {
            file: self.settings.app_variables.join(format!("{}.env", app.name)),
            kept: self.settings.state_dir.join("apps").join(format!("{}.variables", app.name)),
        })
    }

    fn current_slot(&self, app: &ResolvedSpec, both: &Arc<dyn Service>) -> Arc<dyn Service> {
        CurrentSlot::of(Arc::clone(both), SlotsFile::new(&self.settings.run_dir, &app.name), &app.name)
    }

    pub(super) fn service(&self, app: &ResolvedSpec) -> OpenResult<dyn Service> {
        match &app.service {
            // As child processes, apps would share the daemon's control group, sandbox, limits and user.
            ServiceKind::Child if self.is_unit => Err(message!(
                "relupd runs as a systemd unit on this node, so it cannot start app {} as a child process", app.name;
                hint: "set `service.kind = \"systemd\"` in its spec, and run `relupctl app setup {}` as \
                 root on this node", app.name
            )
            .into()),
            ServiceKind::Child => {
                let service = ChildService::open(&self.settings.state_dir)?.at(self.settings.listen.ip());
                service.reclaim(app.name.as_str(), &app.root)?;
                Ok(Arc::new(service.with_exits(self.exits(&app.name))))
            }
            ServiceKind::Systemd { unit } => {
                let (bus, run) = (self.bus.clone(), &self.settings.run_dir);
                let service = SystemdService::new(bus, unit.clone(), app.name.clone(), run);
                Ok(Arc::new(service.with_exits(self.exits(&app.name))))
            }
        }
    }
}

fn timeouts(policy: &HotPolicy) -> Timeouts {
    let suspend = policy.max_suspend.map(|limit| limit.max(SHORTEST_SUSPEND));
    let abandon = policy.max_suspend.map(|limit| limit + SUSPEND_GRACE);
    Timeouts { rollback: policy.old_code_wait, suspend, abandon, ..Timeouts::default() }
}

/// The app's user; `None` if it is the daemon's own.
fn app_user(app: &ResolvedSpec) -> Result<Option<AppUser>, UserError> {
    let user = app.user.as_deref().map(AppUser::lookup).transpose()?;
    Ok(user.filter(|user| user.uid != rustix::process::geteuid().as_raw()))
}
