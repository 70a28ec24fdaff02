//! Applies app commands and the nodes' reports about apps.

use crate::driver::{Observation, Revision, Running};
use crate::format::FactOrText;
use crate::ids::{AppName, Digest, NodeId, ReleaseName, ReleaseVersion};
use crate::spec::AppSpec;
use crate::state::app::App;
use crate::state::app::incident::{Incident, VmSession};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::command::RolloutNotes;
use crate::state::event::EventDetail;
use crate::state::migrate::first;
use crate::state::migrate::rules::Change;
use crate::state::rejection::{Rejection, SpecLock};
use crate::state::release::{ReleaseId, RevisionId};
use crate::state::{ClusterState, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;

/// The limit on stored events of one kind, so that an outage on a thousand nodes, or a script that calls `rpc`, does
/// not evict all other events.
const MAX_EVENTS_PER_KIND: usize = 200;

impl ClusterState {
    pub(in crate::state) fn apply_app(&mut self, context: Context<'_>, spec: &AppSpec) -> Outcome {
        if let Some(event) = self.store_spec(spec)? {
            self.add_event(context, About::app(&spec.name), event);
            self.remove_surplus(context, &spec.release);
        }
        DONE
    }

    /// Returns the event to record, or `None` if the app already has this spec.
    pub(in crate::state) fn store_spec(&mut self, spec: &AppSpec) -> Result<Option<EventDetail>, Rejection> {
        let name = &spec.name;
        // Secrets are set by a separate command.
        let secrets = self.secret_versions(name);
        let mut spec = AppSpec { secrets, ..spec.clone() };
        spec.pass_secrets(&self.secrets_to_pass(name));
        let spec = &spec;
        if let Some(app) = self.apps.get(name).filter(|app| app.removal.is_some()) {
            let nodes = app.instances.keys().copied().collect();
            return Err(Rejection::BeingRemoved { app: name.clone(), nodes });
        }
        if !self.present_nodes().any(|node| node.carries(&spec.placement)) {
            let labels = spec.placement.iter().map(|(key, value)| format!("{key}={value}"));
            return Err(Rejection::NoMatchingNodes {
                app: name.clone(),
                labels: labels.collect::<Vec<_>>().join(", "),
            });
        }
        let moves =
            |app: &App| app.running && (app.spec.root != spec.root || app.spec.placement != spec.placement);
        if self.apps.get(name).is_none_or(moves) {
            self.refuse_shared_root(spec)?;
        }
        self.refuse_claimed(spec)?;
        let cluster = self.cluster_for(spec)?;
        let event = match self.apps.get_mut(name) {
            None => {
                let secrets = self.early_secrets.remove(name).unwrap_or_default();
                self.apps.insert(name.clone(), App { cluster, secrets, ..new_app(spec) });
                EventDetail::AppCreated
            }
            Some(app) if app.spec == *spec => return Ok(None),
            Some(app) => {
                if let Some(field) = locked_field(app, spec)? {
                    let (app, when) =
                        (name.clone(), self.fact_or_text(SpecLock::Installed, first::spec_lock));
                    return Err(Rejection::SpecConflict { app, field: field.to_owned(), when });
                }
                if self.format.has(Change::Revisions) {
                    // An earlier app, with this name or another, may have left its settings on the nodes.
                    let seen =
                        app.instances.values().filter_map(|instance| instance.observed.as_ref()?.revision());
                    for settings in seen.map(|revision| revision.settings).collect::<Vec<_>>() {
                        app.settings.entry(settings).or_insert_with(|| Arc::new(app.spec.clone()));
                    }
                }
                let before = std::mem::replace(&mut app.spec, spec.clone());
                if let Some(proxy) = &spec.proxy {
                    app.keep_proxy_policy(proxy);
                }
                app.cluster = cluster;
                app.basis += 1;
                self.fit_placement(&before);
                EventDetail::SpecChanged
            }
        };
        if let Some(app) = self.apps.get_mut(name).filter(|app| app.spec.derived.is_some()) {
            app.learn_from_spec();
        }
        self.place_apps();
        Ok(Some(event))
    }

    pub(in crate::state) fn set_running(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        running: bool,
    ) -> Outcome {
        let app = self.app(name)?;
        if app.removal.is_some() {
            let nodes = app.instances.keys().copied().collect();
            return Err(Rejection::BeingRemoved { app: name.clone(), nodes });
        }
        if let Some(rollout) = app.rollout {
            return Err(Rejection::RolloutRunning { app: name.clone(), rollout });
        }
        if running && !app.running {
            self.refuse_shared_root(&app.spec)?;
        }
        if let Some(app) = self.apps.get_mut(name) {
            app.running = running;
            app.basis += 1;
        }
        self.add_event(context, About::app(name), EventDetail::RunningOrdered { running });
        DONE
    }

    pub(in crate::state) fn lift_quarantine(&mut self, context: Context<'_>, digest: Digest) -> Outcome {
        let Some(lifted) = self.quarantine.remove(&digest) else {
            return Err(Rejection::NotQuarantined(digest));
        };
        self.touch_basis_of_release(&lifted.name, &[&lifted.version]);
        let release = ReleaseId { name: lifted.name, version: lifted.version, manifest: digest };
        self.add_event(context, About::CLUSTER, EventDetail::QuarantineLifted { release });
        DONE
    }

    pub(in crate::state) fn repair_node(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        app: Option<&AppName>,
    ) -> Outcome {
        self.present(node)?;
        if let Some(name) = app {
            self.app(name)?;
        }
        let chosen = |name: &AppName| app.is_none_or(|only| only == name);
        for (_, each) in self.apps.iter_mut().filter(|(name, _)| chosen(name)) {
            if let Some(instance) = each.instances.get_mut(&node).map(Arc::make_mut) {
                instance.repair += 1;
                instance.catch_up_failed = None;
                instance.catch_up_when_healthy = None;
            }
        }
        self.add_event(context, About { app, node: Some(node), rollout: None }, EventDetail::RepairOrdered);
        DONE
    }

    /// Stores a node's observation. A version change makes plans stale, unless a running rollout will do so anyway.
    pub(in crate::state) fn observe(
        &mut self,
        node: NodeId,
        name: &AppName,
        observation: &Observation,
        healthy: Option<bool>,
        noted: Option<&RolloutNotes>,
        differs: &BTreeSet<String>,
    ) -> Outcome {
        let app = self.apps.get_mut(name).ok_or_else(|| Rejection::NoSuchApp(name.clone()))?;
        let idle = app.rollout.is_none();
        let instance = app.instances.get_mut(&node).map(Arc::make_mut).ok_or(Rejection::NoSuchNode(node))?;
        let settled = instance.settled.as_ref().map(RevisionId::revision);
        let known = instance.observed.as_ref().map(revisions_of);
        let now = revisions_of(observation);
        let moved = known != Some(now) && now != (settled.as_ref(), settled.as_ref());
        let moved = moved || instance.differs != *differs;
        instance.differs.clone_from(differs);
        let health_before = (instance.is_healthy(), instance.failing());
        instance.observed = Some(observation.clone());
        instance.healthy = healthy;
        let has_health_changed = health_before != (instance.is_healthy(), instance.failing());
        if instance.is_healthy() {
            app.stuck_replacement = None;
        }
        if moved && idle {
            app.basis += 1;
        }
        let running = app.rollout.and_then(|id| self.rollouts.get_mut(&id));
        if let Some(rollout) = running
            && has_health_changed
            && rollout.decides_by_health_of(node)
        {
            // A decision that was made before this report is stale.
            Arc::make_mut(rollout).sequence += 1;
        }
        self.skip_used_settings(observation);
        if let Some(RolloutNotes { rollout, notes }) = noted
            && let Some(rollout) = self.rollouts.get_mut(rollout).map(Arc::make_mut)
            && let Some(progress) = rollout.nodes.get_mut(&node).map(Arc::make_mut)
        {
            progress.notes = notes.clone();
        }
        DONE
    }

    pub(in crate::state) fn report_incident(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        app: &AppName,
        incident: &Incident,
    ) -> Outcome {
        self.present(node)?;
        self.app(app)?;
        let about = About { app: Some(app), node: Some(node), rollout: None };
        self.add_frequent_event(context, about, EventDetail::Incident(incident.clone()));
        DONE
    }

    /// The app and the node may have been removed by the time the session ends.
    pub(in crate::state) fn record_session(
        &mut self,
        context: Context<'_>,
        app: &AppName,
        node: Option<NodeId>,
        session: VmSession,
    ) -> Outcome {
        self.add_frequent_event(
            context,
            About { app: Some(app), node, rollout: None },
            EventDetail::Session(session),
        );
        DONE
    }

    pub(super) fn add_frequent_event(&mut self, context: Context<'_>, about: About<'_>, what: EventDetail) {
        let is_alike = |at: &usize| matches!(&self.events[*at].what, FactOrText::Fact(other) if discriminant(other) == discriminant(&what));
        if let Some(oldest) = (0..self.events.len()).filter(is_alike).nth_back(MAX_EVENTS_PER_KIND - 1) {
            self.events.remove(oldest);
        }
        self.add_event(context, about, what);
    }

    pub(in crate::state) fn touch_basis_of_release(
        &mut self,
        name: &ReleaseName,
        versions: &[&ReleaseVersion],
    ) {
        let known = self.releases.get(name);
        let records = Vec::from_iter(versions.iter().filter_map(|version| known?.get(*version)));
        for app in self.apps.values_mut().filter(|app| app.spec.release == *name) {
            if records.iter().all(|record| record.is_for(app.name())) {
                app.basis += 1;
            }
        }
    }
}

impl App {
    /// Remembers the secrets that only the proxy may have. A spec without an overlap gives overlaps another chance.
    pub(in crate::state) fn learn_from_spec(&mut self) {
        let learned = Arc::make_mut(&mut self.learned);
        for spec in self.settings.values().map(Arc::as_ref).chain([&self.spec]) {
            learned
                .site_secrets
                .extend(spec.password_secret().into_iter().chain(spec.dns_secrets()).map(str::to_owned));
        }
        if self.spec.upgrade.overlap.is_none() {
            learned.lost_names.clear();
        }
    }
}

/// The permanent and the running revision, which plans depend on.
pub(in crate::state) fn revisions_of(observation: &Observation) -> (Option<&Revision>, Option<&Revision>) {
    let permanent = observation.permanent.as_ref();
    match &observation.running {
        Running::Up { version, .. } => (permanent, Some(version)),
        Running::Down | Running::Unknown { .. } => (permanent, permanent),
    }
}

fn new_app(spec: &AppSpec) -> App {
    App {
        spec: spec.clone(),
        basis: 1,
        current: None,
        running: true,
        rollout: None,
        instances: BTreeMap::new(),
        settings: BTreeMap::new(),
        variables: BTreeMap::new(),
        history: Vec::new(),
        committed: Arc::default(),
        removal: None,
        freeze: None,
        late_crashes: Vec::new(),
        site_failure: None,
        stuck_replacement: None,
        spec_trial: None,
        learned: Arc::default(),
        maintenance: None,
        https: Arc::default(),
        listed: Arc::default(),
        cluster: None,
        secrets: BTreeMap::new(),
        task: None,
        placement: Arc::default(),
        schedules: BTreeMap::new(),
    }
}

/// The first changed field that would orphan installed instances.
fn locked_field(app: &App, spec: &AppSpec) -> Result<Option<&'static str>, Rejection> {
    if let Some(rollout) = app.rollout {
        return Err(Rejection::RolloutRunning { app: spec.name.clone(), rollout });
    }
    let settled = app.instances.values().any(|instance| instance.settled.is_some());
    Ok(changed_location(&app.spec, spec).filter(|_| settled))
}

/// The first changed key among those that say where and how the app is installed.
pub(super) fn changed_location(old: &AppSpec, new: &AppSpec) -> Option<&'static str> {
    // A unit starts the app from the root that `app setup` was given, so a spec that names one names that one.
    let names_the_same = (old.follows_setup() || new.follows_setup()) && old.service == new.service;
    let changed = [
        ("root", old.root != new.root && !names_the_same),
        ("release", old.release != new.release),
        ("driver", old.driver != new.driver),
    ];
    changed.into_iter().find(|(_, changed)| *changed).map(|(field, _)| field)
}
