//! Applies commands that add, replace and remove releases in the catalog.

use crate::driver::Method;
use crate::ids::{AppName, NodeId, ReleaseName, ReleaseVersion};
use crate::state::app::{App, Instance};
use crate::state::apply::about::About;
use crate::state::apply::apps::specs::revisions_of;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::migrate::rules::Change;
use crate::state::rejection::Rejection;
use crate::state::release::{Need, ReleaseId, ReleaseRecord, RemovedRelease, RevisionId};
use crate::state::rollout::Phase;
use crate::state::{ClusterState, Outcome};
use relupd_release::order;
use std::collections::BTreeMap;
use std::sync::Arc;

impl ClusterState {
    pub(in crate::state) fn register_release(
        &mut self,
        context: Context<'_>,
        release: &ReleaseRecord,
        replaces: bool,
    ) -> Outcome {
        let id = &release.id;
        if let Ok(present) = self.release(&id.name, &id.version) {
            // The release is also already present if the cluster has since generated a relup for it.
            if present.id.manifest == id.manifest || present.pushed_manifest() == id.manifest {
                return DONE;
            }
            if release.made_from.as_ref().is_some_and(|made| made.replaces == present.id.manifest) {
                let present = present.id.clone();
                return self.replace_by_relup(context, &present, release);
            }
            if replaces {
                let present = present.id.clone();
                return self.replace_unused(context, &present, release);
            }
            return Err(Rejection::ReleaseDiffers {
                name: id.name.clone(),
                version: id.version.clone(),
                present: present.id.manifest,
                offered: id.manifest,
            });
        }
        let ran_as = self.removed_release(&id.name, &id.version).and_then(|removed| removed.ran_as);
        if ran_as.is_some_and(|manifest| manifest != release.pushed_manifest()) {
            return Err(Rejection::ReleaseRan { name: id.name.clone(), version: id.version.clone() });
        }
        forget(Arc::make_mut(&mut self.removed), id);
        let record = ReleaseRecord { has_run: release.has_run || ran_as.is_some(), ..release.clone() };
        Arc::make_mut(&mut self.releases)
            .entry(id.name.clone())
            .or_default()
            .insert(id.version.clone(), Arc::new(record));
        self.add_event(context, About::CLUSTER, EventDetail::ReleasePushed { release: id.clone() });
        DONE
    }

    /// Replaces a release that was pushed by mistake. Once a version has run anywhere, its content is fixed.
    fn replace_unused(
        &mut self,
        context: Context<'_>,
        present: &ReleaseId,
        release: &ReleaseRecord,
    ) -> Outcome {
        if self.release(&present.name, &present.version)?.has_run {
            return Err(Rejection::ReleaseRan {
                name: present.name.clone(),
                version: present.version.clone(),
            });
        }
        if let Some((app, node)) = self.app_using(present) {
            return Err(Rejection::ReleaseInUse { version: present.version.clone(), app, node });
        }
        self.forget_relups_from(present);
        self.store_release(release);
        self.add_event(context, About::CLUSTER, EventDetail::ReleasePushed { release: release.id.clone() });
        DONE
    }

    /// Whether a completed rollout has started a VM with this release. A hot upgrade does not show that it can boot.
    #[must_use]
    pub fn has_booted(&self, release: &ReleaseId) -> bool {
        let completed = self
            .rollouts
            .values()
            .filter(|rollout| rollout.phase == Phase::Completed && rollout.plan.to.is_of(release));
        completed
            .flat_map(|rollout| rollout.nodes.values())
            .any(|node| node.method != Method::Hot && node.touched.is_some())
    }

    /// After this, the release cannot be replaced.
    pub(in crate::state) fn mark_as_run(&mut self, release: &ReleaseId) {
        let has_run = self.release(&release.name, &release.version).is_ok_and(|record| record.has_run);
        if has_run || !self.format.has(Change::Runs) {
            return;
        }
        let versions = Arc::make_mut(&mut self.releases).get_mut(&release.name);
        if let Some(record) = versions.and_then(|versions| versions.get_mut(&release.version)) {
            Arc::make_mut(record).has_run = true;
        }
    }

    fn store_release(&mut self, release: &ReleaseRecord) {
        let id = &release.id;
        let versions = Arc::make_mut(&mut self.releases).entry(id.name.clone()).or_default();
        let has_run = versions.get(&id.version).is_some_and(|present| present.has_run);
        versions.insert(id.version.clone(), Arc::new(ReleaseRecord { has_run, ..release.clone() }));
        // Plans for the old content must not start.
        self.touch_basis_of_release(&id.name, &[&id.version]);
    }

    /// The only other way to change a version's content: the cluster generated a relup, and all other files are
    /// unchanged. Not allowed while the release is in use.
    fn replace_by_relup(
        &mut self,
        context: Context<'_>,
        present: &ReleaseId,
        release: &ReleaseRecord,
    ) -> Outcome {
        let id = &release.id;
        self.refuse_quarantined(present)?;
        if let Some((app, node)) = self.app_using(present) {
            let version = id.version.clone();
            return Err(Rejection::ReleaseInUse { version, app, node });
        }
        // The new relup takes the place of derived ones for the same versions.
        let ReleaseRecord { mut attachments, only_for, .. } = self.release(&id.name, &id.version)?.clone();
        attachments
            .relups
            .retain(|from, _| release.made_from.iter().all(|made| !made.versions.contains(from)));
        self.store_release(&ReleaseRecord { attachments, only_for, ..release.clone() });
        self.add_event(context, About::CLUSTER, EventDetail::RelupMade { release: id.clone() });
        DONE
    }

    /// An app that uses the release or is about to, and the node if the use is specific to one.
    fn app_using(&self, release: &ReleaseId) -> Option<(AppName, Option<NodeId>)> {
        let mut apps = self.apps.values().filter(|app| app.spec.release == release.name);
        let is_it = |revision: &RevisionId| revision.is_of(release);
        apps.find_map(|app| {
            let rolled = app.rollout.and_then(|id| self.rollouts.get(&id));
            let rolls = rolled.is_some_and(|rollout| {
                let from = rollout.plan.steps.iter().any(|step| step.from.as_ref().is_some_and(is_it));
                from || is_it(&rollout.plan.to) || rollout.previous.as_ref().is_some_and(is_it)
            });
            let used = |instance: &Instance| {
                let observed = instance.observed.as_ref();
                instance.settled.as_ref().is_some_and(is_it)
                    || instance.assignment.as_ref().is_some_and(|order| is_it(&order.to))
                    || observed.is_some_and(|observed| {
                        let (permanent, running) = revisions_of(observed);
                        [permanent, running]
                            .iter()
                            .flatten()
                            .any(|revision| revision.version == release.version)
                    })
            };
            let node = app.instances.iter().find(|(_, instance)| used(instance)).map(|(node, _)| *node);
            let node = node
                .or_else(|| app.open_runs().find(|(_, run)| is_it(&run.revision)).map(|(_, run)| run.node));
            let task = app.task.as_ref().and_then(|task| self.rollouts.get(&task.rollout));
            let rolls = rolls || task.is_some_and(|rollout| is_it(&rollout.plan.to));
            let is_user = rolls || app.current.as_ref().is_some_and(is_it) || node.is_some();
            is_user.then(|| (app.name().clone(), node))
        })
    }

    pub(in crate::state) fn remove_release(
        &mut self,
        context: Context<'_>,
        release: &ReleaseId,
        drops_plans: bool,
    ) -> Outcome {
        let record = self.release(&release.name, &release.version)?.clone();
        match self.need_of(&record.id) {
            Some((_, Need::Plan(_))) if drops_plans => {
                self.plans.retain(|_, plan| !plan.to.is_of(&record.id))
            }
            Some((app, need)) => {
                return Err(Rejection::ReleaseNeeded { version: record.id.version, app, need });
            }
            None => {}
        }
        self.remove_from_catalog(context, record, false);
        DONE
    }

    /// Removes the releases with this name that no app keeps or needs.
    pub(in crate::state) fn remove_surplus(&mut self, context: Context<'_>, name: &ReleaseName) {
        let apps = self.apps.values().filter(|app| app.spec.release == *name);
        let beyond = BTreeMap::from_iter(apps.map(|app| (app.name(), self.beyond_keep(app))));
        // The events of the removals keep the order of the first app that may run each release.
        let mut surplus: Vec<&ReleaseRecord> = Vec::new();
        for record in beyond.values().flatten() {
            let is_unwanted = self.users_of(record).all(|user| beyond[user].contains(record));
            if is_unwanted && !surplus.contains(record) && self.need_of(&record.id).is_none() {
                surplus.push(record);
            }
        }
        for record in Vec::from_iter(surplus.into_iter().cloned()) {
            self.remove_from_catalog(context, record, true);
        }
    }

    /// The releases in excess of `keep`. Releases that the app has run are kept first, newest first. Releases that it
    /// may still upgrade to are exempt.
    fn beyond_keep(&self, app: &App) -> Vec<&ReleaseRecord> {
        let current =
            app.current.as_ref().and_then(|revision| self.release(&revision.name, &revision.version).ok());
        // A removal cannot be undone, so a new limit waits for its deploy to commit.
        let keep = app.previous_spec().unwrap_or(&app.spec).keep;
        let (Some(keep), Some(current)) = (keep, current) else { return Vec::new() };
        let rank =
            |record: &ReleaseRecord| app.committed.iter().position(|version| *version == record.id.version);
        let is_ahead = |record: &ReleaseRecord| {
            let is_higher = order::compare(record.built_as().as_str(), current.built_as().as_str()).is_gt();
            record.pushed_at > current.pushed_at || (is_higher && rank(record).is_none())
        };
        let mut behind: Vec<_> = self.releases[&current.id.name]
            .values()
            .map(Arc::as_ref)
            .filter(|record| record.is_for(app.name()) && !is_ahead(record))
            .collect();
        let last_run =
            |record: &ReleaseRecord| app.history.iter().rposition(|past| past.revision.is_of(&record.id));
        behind.sort_by_key(|record| (last_run(record), rank(record), record.pushed_at));
        behind.truncate(behind.len().saturating_sub(keep as usize));
        behind
    }

    /// An app that needs the release, and why. A plan is reported only if there is no other reason.
    fn need_of(&self, release: &ReleaseId) -> Option<(AppName, Need)> {
        if let Some((app, node)) = self.app_using(release) {
            return Some((app, Need::Use { node }));
        }
        let is_it = |revision: &RevisionId| revision.is_of(release);
        let for_rollback = |app: &App| {
            let ordered = app.instances.iter().find(|(_, instance)| {
                instance.assignment.iter().filter_map(|order| order.from.as_ref()).any(is_it)
            });
            let ordered = ordered.map(|(node, _)| Need::Use { node: Some(*node) });
            // The first few rollbacks may change only the settings.
            let is_other = |revision: &&RevisionId| {
                app.current.as_ref().is_some_and(|current| current.version != revision.version)
            };
            let earlier = self.earlier_revisions(app).find(is_other).is_some_and(is_it);
            Some((app.name().clone(), ordered.or(earlier.then_some(Need::Rollback))?))
        };
        self.apps.values().find_map(for_rollback).or_else(|| {
            let mut plans = self.plans.values().filter(|plan| is_it(&plan.to));
            let plan = plans.rfind(|plan| self.app(&plan.app).is_ok_and(|app| app.basis == plan.basis))?;
            Some((plan.app.clone(), Need::Plan(plan.id)))
        })
    }

    fn remove_from_catalog(&mut self, context: Context<'_>, record: ReleaseRecord, is_surplus: bool) {
        let removed = RemovedRelease { ran_as: record.has_run.then(|| record.pushed_manifest()) };
        let release = record.id;
        forget(Arc::make_mut(&mut self.releases), &release);
        self.forget_relups_from(&release);
        let versions = Arc::make_mut(&mut self.removed).entry(release.name.clone()).or_default();
        versions.insert(release.version.clone(), removed);
        self.add_event(context, About::CLUSTER, EventDetail::ReleaseRemoved { release, is_surplus });
    }
}

fn forget<T>(catalog: &mut BTreeMap<ReleaseName, BTreeMap<ReleaseVersion, T>>, release: &ReleaseId) {
    if let Some(versions) = catalog.get_mut(&release.name) {
        versions.remove(&release.version);
    }
    catalog.retain(|_, versions| !versions.is_empty());
}
