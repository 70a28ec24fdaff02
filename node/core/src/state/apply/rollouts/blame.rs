//! Decides whether a failed rollout quarantines its release.

use crate::driver::Method;
use crate::ids::{NodeId, RolloutId};
use crate::spec::{AFTER_START, OnFailure};
use crate::state::app::App;
use crate::state::migrate::first;
use crate::state::migrate::rules::Change;
use crate::state::release::RevisionId;
use crate::state::rollout::Plan;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{Failure, HaltReason, Phase, Rollout};
use crate::state::{ClusterState, Quarantine};
use std::sync::Arc;

impl ClusterState {
    /// Quarantines a release that may have caused the failure. A failed catch-up affects one node while others run the
    /// release, so it is recorded for that node only.
    pub(in crate::state) fn blame_release(&mut self, id: RolloutId, reason: &HaltReason) {
        let HaltReason::NodeFailed { node, failure } = reason else { return };
        let Some(rollout) = self.rollouts.get(&id).cloned() else { return };
        // A node that was failing already says nothing about the release.
        if rollout.nodes.get(node).is_some_and(|progress| progress.failing.is_some()) {
            return;
        }
        let to = rollout.plan.to.clone();
        match rollout.plan.purpose {
            Purpose::CatchUp => {
                let app = self.apps.get_mut(&rollout.plan.app);
                if let Some(instance) = app.and_then(|app| app.instances.get_mut(node).map(Arc::make_mut)) {
                    instance.catch_up_failed = Some(to);
                }
            }
            Purpose::Roll | Purpose::Rollback
                if self.format.has(Change::Blame) && !self.is_to_blame(&rollout, *node, failure) => {}
            Purpose::Roll | Purpose::Rollback => {
                let quarantine = Quarantine {
                    name: to.name.clone(),
                    version: to.version.clone(),
                    rollout: id,
                    reason: self.fact_or_text(failure.clone(), first::failure),
                    since: rollout.started_at,
                };
                self.quarantine.insert(to.manifest, quarantine);
                self.touch_basis_of_release(&to.name, &[&to.version]);
            }
        }
    }

    fn is_to_blame(&self, rollout: &Rollout, node: NodeId, failure: &Failure) -> bool {
        let is_hook = matches!(failure, Failure::Health { check, .. } if check == AFTER_START);
        let Plan { app, to, .. } = &*rollout.plan;
        let release = self.release(&to.name, &to.version);
        failure.may_be_caused_by_release()
            && !release.is_ok_and(|release| self.is_exposed_to_limited_key(release, app, rollout.started_at))
            && (!is_hook || rollout.spec.programs.hooks.after_start.is_empty())
            && self.settings_are_proven(rollout, node)
            && self.checks_are_proven(rollout, failure)
            && !self.is_committed_elsewhere(rollout)
    }

    /// Whether the app has run with these settings before. If not, the failure may be due to the settings, or to
    /// variables that an operator changed on the hosts. A hot upgrade keeps the VM's settings.
    fn settings_are_proven(&self, rollout: &Rollout, node: NodeId) -> bool {
        let is_hot = |node: &NodeId, rollout: &Rollout| {
            rollout.nodes.get(node).is_some_and(|progress| progress.method == Method::Hot)
        };
        let spec = &rollout.spec;
        // Some apps cannot run two instances, whatever the release.
        let overlaps = |rollout: &Rollout| rollout.nodes.values().any(|one| one.method == Method::Overlap);
        let proves = |earlier: &Arc<Rollout>| {
            earlier.plan.app == rollout.plan.app
                && matches!(earlier.phase, Phase::Completed)
                && earlier.nodes.keys().any(|node| !is_hot(node, earlier))
                && earlier.spec.environment == spec.environment
                && earlier.spec.used_secrets() == spec.used_secrets()
                && earlier.spec.arguments == spec.arguments
                && earlier.spec.user == spec.user
                && earlier.spec.service == spec.service
                && earlier.spec.listen == spec.listen
                && (overlaps(earlier) || !overlaps(rollout))
        };
        let taken =
            |revision: &RevisionId| self.apps.get(&rollout.plan.app)?.variables.get(&revision.settings);
        let since = |revision: &RevisionId| taken(revision).map(|variables| variables.since);
        let is_new = rollout.plan.purpose != Purpose::Rollback
            && taken(&rollout.plan.to).is_some_and(|variables| !variables.changed.is_empty())
            && since(&rollout.plan.to) != rollout.previous.as_ref().and_then(since);
        is_hot(&node, rollout) || (!is_new && !self.has_worked(rollout) && self.rollouts.values().any(proves))
    }

    /// Whether the app has been committed to this release before. If it fails in a new VM now, then its settings no longer
    /// fit the release or the world outside, as when a password has been revoked.
    fn has_worked(&self, rollout: &Rollout) -> bool {
        let app = self.apps.get(&rollout.plan.app);
        self.format.has(Change::RollbackTargets)
            && app.is_some_and(|app| app.committed.contains(&rollout.plan.to.version))
    }

    /// Whether the previous version passed these health checks. Since format 11, new checks arrive with a rollout.
    fn checks_are_proven(&self, rollout: &Rollout, failure: &Failure) -> bool {
        let app = self.apps.get(&rollout.plan.app);
        let known = app
            .zip(rollout.previous.as_ref())
            .and_then(|(app, revision)| app.settings.get(&revision.settings));
        !matches!(failure, Failure::Health { .. })
            || known.is_none_or(|known| known.health.checks == rollout.spec.health.checks)
    }

    /// Whether another node is committed to this release and will stay on it after this rollout.
    fn is_committed_elsewhere(&self, rollout: &Rollout) -> bool {
        let to = rollout.plan.to.release();
        let is_it =
            |revision: &Option<RevisionId>| revision.as_ref().is_some_and(|revision| revision.is_of(&to));
        let holds = rollout.spec.upgrade.on_failure == OnFailure::Hold;
        let stays = |app: &App| {
            let is_other = *app.name() != rollout.plan.app;
            let settled = app.instances.iter().any(|(node, instance)| {
                is_it(&instance.settled) && (is_other || holds || !rollout.nodes.contains_key(node))
            });
            settled || (is_other && is_it(&app.current))
        };
        is_it(&rollout.previous) || self.apps.values().any(stays)
    }
}

#[cfg(test)]
mod tests {
    use crate::driver::Method;
    use crate::format::{FactOrText, Format};
    use crate::samples::{app, cluster_with, node, progress, pushed, release, revision, rollout};
    use crate::spec::OnFailure;
    use crate::state::ClusterState;
    use crate::state::node::{Certificate, KeyLimits, OperatorRecord, Role};
    use crate::state::release::ReleaseRecord;
    use crate::state::rollout::{Failure, HaltReason, Phase, Rollout, Step};
    use jiff::Timestamp;
    use std::sync::Arc;

    /// Whether 2.0.0 is quarantined after a failed health check on node 1 of 2.
    fn blamed(change: impl FnOnce(&mut ClusterState, &mut Rollout)) -> bool {
        let mut failed = rollout(Phase::Rolling, [Step::Committed, Step::Committed]);
        let mut state = cluster_with(failed.clone());
        change(&mut state, &mut failed);
        let id = failed.id;
        state.rollouts.insert(id, Arc::new(failed));
        let failure = Failure::Health { check: "http".to_owned(), reason: "500".to_owned() };
        state.blame_release(id, &HaltReason::NodeFailed { node: node(1), failure });
        !state.quarantine.is_empty()
    }

    /// An earlier rollout that started the app on its node.
    fn started_before(state: &mut ClusterState, change: impl FnOnce(&mut Rollout)) {
        let mut earlier = rollout(Phase::Completed, [Step::Committed]);
        earlier.id.0 = 0;
        progress(&mut earlier, 1).method = Method::First;
        change(&mut earlier);
        state.rollouts.insert(earlier.id, Arc::new(earlier));
    }

    fn by_restart(rollout: &mut Rollout) {
        progress(rollout, 1).method = Method::Restart;
    }

    #[test]
    fn new_settings_may_have_caused_the_failure_if_a_vm_started_with_them() {
        assert!(blamed(|_, _| {}), "a hot installation");
        assert!(!blamed(|_, rollout| by_restart(rollout)), "no VM was ever started with them");
        assert!(blamed(|state, rollout| {
            by_restart(rollout);
            started_before(state, |_| {});
        }));
        assert!(!blamed(|state, rollout| {
            by_restart(rollout);
            started_before(state, |earlier| earlier.spec.arguments.push("+S 1".to_owned()));
        }));
        assert!(!blamed(|state, rollout| {
            by_restart(rollout);
            started_before(state, |earlier| progress(earlier, 1).method = Method::Hot);
        }));
    }

    #[test]
    fn a_release_that_has_worked_is_not_blamed_for_a_new_vm_from_format_15() {
        let is_blamed = |format| {
            blamed(|state, rollout| {
                by_restart(rollout);
                started_before(state, |_| {});
                state.format = format;
                state.apps.get_mut(&app()).unwrap().committed = Arc::new(vec![revision("2.0.0").version]);
            })
        };
        assert!(is_blamed(Format::OF_0_5));
        assert!(!is_blamed(Format::OF_0_6));
    }

    #[test]
    fn a_limited_key_cannot_have_a_release_quarantined_that_another_app_can_run() {
        let is_blamed = |key: &[&str], only_for: &[&str]| {
            blamed(|state, _| {
                let names = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect();
                let mut other = state.apps[&app()].clone();
                other.spec.name = "live".parse().unwrap();
                other.current = None;
                other.instances.clear();
                state.apps.insert(other.spec.name.clone(), other);
                let record = ReleaseRecord { only_for: names(only_for), ..pushed("2.0.0", &[]) };
                let versions = Arc::make_mut(&mut state.releases).entry(record.id.name.clone()).or_default();
                versions.insert(record.id.version.clone(), Arc::new(record));
                let operator = OperatorRecord {
                    name: "ci".to_owned(),
                    role: Role::Operator,
                    certificate: Certificate { serial: "1".to_owned(), not_after: Timestamp::MAX },
                    added_at: Timestamp::UNIX_EPOCH,
                    console: false,
                    key: None,
                    limits: KeyLimits { apps: names(key), until: None },
                };
                Arc::make_mut(&mut state.authority).operators.insert(operator.name.clone(), operator);
            })
        };
        assert!(!is_blamed(&["shop"], &[]));
        assert!(!is_blamed(&["shop"], &["shop", "live"]));
        assert!(is_blamed(&["shop"], &["shop"]));
        assert!(is_blamed(&["shop", "live"], &[]));
        assert!(is_blamed(&["live"], &[]));
        assert!(is_blamed(&[], &[]));
    }

    #[test]
    fn a_release_that_another_node_is_committed_to_is_not_quarantined() {
        let settle = |state: &mut ClusterState, number: u64| {
            let instances = &mut state.apps.get_mut(&app()).unwrap().instances;
            Arc::make_mut(instances.entry(node(number)).or_default()).settled = Some(revision("2.0.0"));
        };
        assert!(blamed(|state, _| settle(state, 2)), "it rolls back too");
        assert!(!blamed(|state, _| settle(state, 3)), "it is not in the rollout");
        assert!(!blamed(|state, rollout| {
            settle(state, 2);
            rollout.spec.upgrade.on_failure = OnFailure::Hold;
        }));
        assert!(!blamed(|_, rollout| rollout.previous = Some(revision("2.0.0"))));
        assert!(!blamed(|state, _| {
            let mut other = state.apps[&app()].clone();
            other.spec.name = "staging".parse().unwrap();
            other.current = Some(revision("2.0.0"));
            state.apps.insert(other.spec.name.clone(), other);
        }));
    }

    #[test]
    fn in_format_1_every_failure_quarantines() {
        let mut failed = rollout(Phase::Rolling, [Step::Committed]);
        by_restart(&mut failed);
        let mut state = cluster_with(failed.clone());
        state.format = Format::FIRST;
        let failure = Failure::VmDied { detail: FactOrText::Text("the host rebooted".to_owned()) };
        state.blame_release(failed.id, &HaltReason::NodeFailed { node: node(1), failure });
        assert_eq!(
            state.quarantine[&release("2.0.0").manifest].reason,
            FactOrText::Text("the VM died: the host rebooted".to_owned())
        );
    }
}
