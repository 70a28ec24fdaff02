//! What a key that is limited to some apps shares with the other apps, and what it sees of the state.

use crate::ids::AppName;
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::node::{OperatorRecord, Role};
use crate::state::release::{ReleaseRecord, RemovedRelease};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

impl ClusterState {
    /// The apps that may run the release.
    pub fn users_of<'a>(&'a self, release: &'a ReleaseRecord) -> impl Iterator<Item = &'a AppName> {
        let may_run = |app: &&App| app.spec.release == release.id.name && release.is_for(app.name());
        self.apps.values().filter(may_run).map(App::name)
    }

    /// Whether an app that is not among `apps` may run the release.
    #[must_use]
    pub fn is_shared_beyond(&self, release: &ReleaseRecord, apps: &BTreeSet<AppName>) -> bool {
        self.users_of(release).any(|user| !apps.contains(user))
    }

    /// Whether a limited key could make the app's rollouts fail, although it may not affect all users of the release.
    pub(in crate::state) fn is_exposed_to_limited_key(
        &self,
        release: &ReleaseRecord,
        app: &AppName,
        at: Timestamp,
    ) -> bool {
        let mut valid = self.authority.operators.values().filter(|operator| !operator.limits.has_expired(at));
        valid.any(|operator| {
            let apps = &operator.limits.apps;
            let controls_app = apps.contains(app) && (operator.role >= Role::Operator || operator.console);
            controls_app && self.is_shared_beyond(release, apps)
        })
    }

    /// The state without what belongs to other apps, to other operators, or to the administration of the cluster.
    #[must_use]
    pub fn visible_to(&self, operator: &OperatorRecord) -> Self {
        let own = &operator.limits.apps;
        // A new field must be decided here.
        let Self {
            cluster,
            format,
            mut authority,
            nodes,
            mut releases,
            mut removed,
            mut quarantine,
            mut apps,
            mut early_secrets,
            webhooks: _,
            alerts: _,
            mut plans,
            mut rollouts,
            mut events,
            next,
            recent: _,
        } = self.clone();
        apps.retain(|name, _| own.contains(name));
        early_secrets.retain(|name, _| own.contains(name));
        plans.retain(|_, plan| own.contains(&plan.app));
        rollouts.retain(|_, rollout| own.contains(&rollout.plan.app));
        events.retain(|event| event.app.as_ref().is_some_and(|app| own.contains(app)));

        let visible = Arc::make_mut(&mut authority);
        visible.operators.retain(|name, _| *name == operator.name);
        visible.tokens.clear();

        let names = BTreeSet::from_iter(apps.values().map(|app| &app.spec.release));
        let catalog = Arc::make_mut(&mut releases);
        let gone = Arc::make_mut(&mut removed);
        catalog.retain(|name, _| names.contains(name));
        gone.retain(|name, _| names.contains(name));
        for (name, versions) in catalog.iter_mut() {
            let is_hidden = |record: &ReleaseRecord| own.iter().all(|app| !record.is_for(app));
            // Their versions are taken, like those of removed releases that have run.
            for (version, record) in versions.extract_if(.., |_, record| is_hidden(record)) {
                let taken = RemovedRelease { ran_as: Some(record.id.manifest) };
                gone.entry(name.clone()).or_default().insert(version, taken);
            }
        }
        quarantine.retain(|_, found| {
            catalog.get(&found.name).is_some_and(|versions| versions.contains_key(&found.version))
        });
        Self {
            authority,
            nodes,
            releases,
            removed,
            quarantine,
            apps,
            early_secrets,
            plans,
            rollouts,
            events,
            next,
            format,
            ..Self::awaited(cluster)
        }
    }
}
