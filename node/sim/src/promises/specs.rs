//! S22: a deploy's spec commits with its rollout.

use super::violation::{Violation, broken};
use relupd_core::format::Format;
use relupd_core::ids::{AppName, RolloutId};
use relupd_core::spec::{AppSpec, Proxy};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::rollout::{Phase, Rollout};
use std::collections::BTreeMap;

/// The spec that each running deploy has found. The state's own record is what is being checked.
#[derive(Debug, Default)]
pub(super) struct SpecsBefore(BTreeMap<AppName, (RolloutId, AppSpec)>);

impl SpecsBefore {
    pub(super) fn a_spec_commits_with_its_rollout(
        &mut self,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Option<Violation> {
        let mut found = None;
        for (name, app) in &after.apps {
            let Some(was) = before.apps.get(name) else { continue };
            let running = app.rollout.and_then(|id| after.rollout(id).ok());
            if let Some(rollout) = running.filter(|rollout| was.rollout != Some(rollout.id))
                && rollout.plan.proposal.is_some()
                && after.format >= Format::OF_0_7
            {
                self.0.insert(name.clone(), (rollout.id, was.spec.clone()));
            }
            let problem = match (ended_deploy(before, after, name), self.0.get(name)) {
                (Some(ended), Some((id, old))) if ended.id == *id => {
                    after_the_end(ended, old, &was.spec, app)
                }
                // It began before the format was raised.
                (Some(_), _) => (!is_same(&was.spec, &app.spec)).then_some("the spec has changed"),
                (None, Some((id, old))) if app.rollout == Some(*id) => meanwhile(old, app),
                (None, _) => None,
            };
            found =
                found.or(problem.map(|problem| broken("S22", format!("{name}: {problem}: {:?}", app.spec))));
        }
        found
    }
}

/// The app's deploy, if it has ended between the two states.
pub(super) fn ended_deploy<'a>(
    before: &ClusterState,
    after: &'a ClusterState,
    app: &AppName,
) -> Option<&'a Rollout> {
    let rollout = after.rollout(before.apps.get(app)?.rollout?).ok()?;
    (rollout.phase.is_terminal() && rollout.plan.proposal.is_some()).then_some(rollout)
}

/// Secrets have commands of their own.
pub(super) fn is_same(one: &AppSpec, other: &AppSpec) -> bool {
    one == other || one.derives_like(&AppSpec { secrets: one.secrets.clone(), ..other.clone() })
}

fn meanwhile(old: &AppSpec, app: &App) -> Option<&'static str> {
    let (old, new) = old.proxy.as_deref().zip(app.spec.proxy.as_deref())?;
    let of_instances = app.current.iter().filter_map(|current| app.spec_with(current.settings).proxy);
    for served in of_instances.map(|proxy| *proxy).chain(app.proxy().cloned()) {
        if !old.domains.iter().chain(&new.domains).all(|domain| served.serves(domain)) {
            return Some("a domain is not served during the deploy");
        }
        if served.allow != protection(old, new).allow {
            return Some("other visitors are admitted during the deploy");
        }
    }
    None
}

fn after_the_end(rollout: &Rollout, old: &AppSpec, new: &AppSpec, app: &App) -> Option<&'static str> {
    let mut restored = old.clone();
    if let (Some(old), Some(new)) = (&mut restored.proxy, &new.proxy) {
        old.allow = protection(old, new).allow.clone();
    }
    let commits = match rollout.phase {
        Phase::Completed => true,
        Phase::Refused { .. } | Phase::Reverted { .. } => false,
        // An operator takes over, and the spec must fit the revision that the nodes are repaired to.
        _ if rollout.previous.as_ref() == Some(&rollout.plan.to) => is_same(new, &app.spec),
        _ => app.current.as_ref() == Some(&rollout.plan.to),
    };
    let expected = if commits { new } else { &restored };
    if !is_same(expected, &app.spec) {
        return Some(if commits {
            "the deploy has lost its spec"
        } else {
            "a failed deploy has changed the spec"
        });
    }
    (expected.proxy.is_some() && app.proxy() != expected.proxy.as_deref())
        .then_some("the proxies serve another spec")
}

/// The policy whose protection holds until the commit.
fn protection<'a>(old: &'a Proxy, new: &'a Proxy) -> &'a Proxy {
    if old.is_private() { old } else { new }
}
