//! Resolves an app's settings with this node's values, for starting the app and for checking its health.

use super::data::DataReporter;
use crate::cluster::{Cluster, SecretKeeper, node_variables};
use crate::config::Settings;
use crate::health::{Listener, Monitor, RunningHealth};
use crate::telemetry::Metrics;
use jiff::Timestamp;
use relupd_core::driver::{DriverError, Liveness, Observation, Running};
use relupd_core::ids::SettingsId;
use relupd_core::slots::{Role, Slot};
use relupd_core::spec::{AppSpec, HealthPolicy, ResolveError, ResolvedSpec, resolve_for, secret_variables};
use relupd_core::state::ClusterState;
use relupd_core::state::rejection::Rejection;
use relupd_core::{Message, chain, message};
use relupd_host::driver::backend::SettingsSource;
use relupd_host::redact::Redactor;
use relupd_host::service::programs::ProgramRunner;
use relupd_host::settings::start::{HostSnapshot, StartSettings};
use relupd_otp::queries::app_vm::AppVm;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// Resolves app settings with this node's values and secrets.
#[derive(Clone)]
pub(crate) struct NodeSettings {
    pub(crate) node: Arc<Settings>,
    pub(crate) cluster: Cluster,
    pub(crate) secrets: SecretKeeper,
}

impl NodeSettings {
    pub(super) fn resolve(&self, spec: &AppSpec) -> Result<ResolvedSpec, ResolveError> {
        self.resolve_for(Slot::A, spec)
    }

    /// Resolves a spec, and checks that this node may use its release root.
    pub(super) fn resolve_to_open(&self, spec: &AppSpec) -> Result<ResolvedSpec, Message> {
        let app = self.resolve(spec).map_err(|error| Message::of(&error))?;
        if self.node.allows_root(&app.root) {
            return Ok(app);
        }
        let root = app.root.display();
        Err(message!(
            "release root {root} is not under any of `releases.roots` in this node's relupd.toml";
            hint: "add it there, or choose another root"
        ))
    }

    fn resolve_for(&self, slot: Slot, spec: &AppSpec) -> Result<ResolvedSpec, ResolveError> {
        resolve_for(
            slot,
            &*self.node.complete(spec)?,
            &node_variables(&self.node, &self.cluster.state(), self.cluster.me()),
        )
    }

    /// Registers all of the app's settings with its redactor, since a VM or a crash dump may predate this daemon.
    pub(super) fn prepare_redactor(&self, spec: &AppSpec) {
        let state = self.cluster.state();
        let earlier = state
            .apps
            .get(&spec.name)
            .into_iter()
            .flat_map(|app| app.settings.keys().map(|id| (app.spec_with(*id), *id)));
        for (spec, settings) in earlier.chain([(spec.clone(), SettingsId::UNNUMBERED)]) {
            // Secrets that this node cannot decrypt have not reached its apps either.
            let _unopened = self.start_settings(&spec, settings);
        }
    }

    /// The settings that the app's VM starts with.
    pub(super) fn start_settings(
        &self,
        spec: &AppSpec,
        settings: SettingsId,
    ) -> Result<StartSettings, DriverError> {
        self.start_settings_in(&self.cluster.state(), spec, settings)
    }

    pub(super) fn start_settings_in(
        &self,
        state: &ClusterState,
        spec: &AppSpec,
        settings: SettingsId,
    ) -> Result<StartSettings, DriverError> {
        let failed = |reason| DriverError::Failed { what: "resolving the app's settings", reason };
        let spec =
            &state.apps.get(&spec.name).map_or_else(|| spec.clone(), |app| app.without_site_secrets(spec));
        let app = self.resolve(spec).map_err(|error| failed(Message::of(&error)))?;
        let ResolvedSpec { mut environment, network, arguments, user, .. } = app;
        let unset = spec.used_secrets().into_iter().find(|(_, version)| version.is_none());
        if let Some((name, _)) = unset {
            let (app, names) = (spec.name.clone(), vec![name.to_owned()]);
            return Err(failed(Message::of(&Rejection::SecretsNotSet { app, names })));
        }
        let known = state.apps.get(&spec.name);
        let values = known.map(|app| self.secrets.open_all(app, settings)).transpose();
        let values = values.map_err(|error| failed(Message::of(&error)))?.unwrap_or_default();
        let node = node_variables(&self.node, state, self.cluster.me());
        let secrets = secret_variables(spec, &node, &values).map_err(|error| failed(Message::of(&error)))?;
        let redactor = Redactor::of(spec.name.as_str());
        redactor.add_secrets(values);
        redactor.declare(network.encode_into(environment.clone()).iter().chain(&secrets));
        redactor.declare(network.listening.iter().flat_map(|listening| &listening.of_b));
        environment.retain(|name, _| !secrets.contains_key(name));
        let host = match known.and_then(|app| app.variables.get(&settings)) {
            Some(known) => HostSnapshot { since: known.since, is_first: known.by == settings },
            // An earlier app with the same name may have left settings that this one does not know.
            None => HostSnapshot { since: Timestamp::UNIX_EPOCH, is_first: true },
        };
        Ok(StartSettings { id: settings, environment, secrets, arguments, user, host, network })
    }
}

pub(super) struct LocalSettings {
    pub(super) node: NodeSettings,
    /// Runs `exec` health checks.
    pub(super) runner: Arc<dyn ProgramRunner>,
    /// The spec at the time the app was opened.
    pub(super) spec: AppSpec,
    pub(super) liveness: watch::Receiver<Liveness>,
    /// `None` if the driver has no link to a VM.
    pub(super) vm: Option<Arc<AppVm>>,
    pub(super) metrics: Metrics,
    pub(super) health: Arc<RunningHealth>,
    pub(super) variables: VariablesWatch,
    /// `None` without a VM.
    pub(super) data: Option<DataReporter>,
}

impl LocalSettings {
    fn slot(&self) -> Slot {
        self.vm.as_ref().map(|vm| vm.slot()).unwrap_or_default()
    }

    /// The app's spec with these settings. An app that has just been removed keeps the spec that it was opened with.
    fn spec_with(&self, settings: SettingsId) -> AppSpec {
        let state = self.node.cluster.state();
        state.apps.get(&self.spec.name).map_or_else(|| self.spec.clone(), |app| app.spec_with(settings))
    }

    /// Switches the running app to the spec's health checks once it passes them. `offered` holds the last ones offered.
    fn offer_new_checks(&self, offered: &mut Option<((SettingsId, Slot), HealthPolicy)>) {
        let state = self.node.cluster.state();
        // A rollout deploys its own checks, which do not apply during a rollback.
        let Some(app) = state.apps.get(&self.spec.name).filter(|app| app.rollout.is_none()) else {
            // Offer the checks again afterwards, in case the node was rolled back.
            *offered = None;
            return;
        };
        let Some(judged @ (settings, _)) = self.health.judged() else { return };
        let now = Some((judged, app.spec.health.clone()));
        if *offered != now {
            let own = app.spec_with(settings);
            let is_changed = offered.is_some() || own.health != app.spec.health;
            let monitor =
                if own.starts_like(&app.spec) && is_changed { self.monitor(&app.spec) } else { None };
            self.health.offer(monitor);
            *offered = now;
        }
    }

    fn monitor(&self, spec: &AppSpec) -> Option<Monitor> {
        let slot = self.slot();
        let started = self.node.resolve_for(slot, spec).map_err(|error| chain(&error)).and_then(|app| {
            let listener = app.network.listening.zip(self.vm.clone());
            let listener = listener.map(|(listening, vm)| Listener { slot, listening, vm });
            let (liveness, metrics) = (self.liveness.clone(), self.metrics.clone());
            Monitor::start(app.name, listener, app.health, &self.runner, liveness, metrics)
                .map_err(|error| chain(&error))
        });
        started
            .inspect_err(|error| tracing::error!(app = %spec.name, error, "cannot check the app's health"))
            .ok()
    }
}

impl SettingsSource for LocalSettings {
    fn start_settings(&self, settings: SettingsId) -> Result<StartSettings, DriverError> {
        self.node.start_settings(&self.spec_with(settings), settings)
    }

    fn writable_paths(&self, settings: SettingsId) -> BTreeSet<String> {
        let state = self.node.cluster.state();
        let deployed = state.apps.get(&self.spec.name).and_then(|app| app.settings.get(&settings));
        deployed.map(|spec| spec.paths.writable.clone()).unwrap_or_default()
    }

    fn runs_with(&self, settings: SettingsId) {
        self.health.judge_by((settings, self.slot()), || self.monitor(&self.spec_with(settings)));
    }

    fn observed(&self, seen: &Observation) {
        let current = (seen.running != Running::Down)
            .then_some(seen.old_instance.as_ref().is_none_or(|other| other.role != Role::Serving));
        let other = seen.old_instance.as_ref().map(|other| other.role == Role::Serving);
        self.metrics.slot_serves(&self.spec.name, self.slot(), current);
        self.metrics.slot_serves(&self.spec.name, self.slot().other(), other);
    }
}

/// Follows changes to the app's health checks, until the health result has no receivers.
pub(super) async fn follow_checks(settings: Arc<LocalSettings>) {
    let (mut states, mut offered) = (settings.node.cluster.states(), None);
    loop {
        settings.offer_new_checks(&mut offered);
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            () = settings.health.closed() => return,
        }
    }
}

/// The file's ctime, in seconds and nanoseconds, and its length. `None` if it is missing or inaccessible.
pub(crate) type Stamp = Option<(i64, i64, u64)>;

#[derive(Default)]
pub(super) struct VariablesWatch {
    pub(crate) prompt: Notify,
    /// The file that was compared last, and the names that differed.
    pub(crate) compared: watch::Sender<Option<(Stamp, BTreeSet<String>)>>,
}
