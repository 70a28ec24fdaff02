//! The risks of the values that relupd chooses, and of the data that it has found.

use super::kind::{Risk, RiskKind};
use crate::driver::Method;
use crate::message;
use crate::spec::{AppSpec, DerivedKey, DistributionMode};
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::node::NodeRecord;
use crate::state::rollout::Plan;

/// The risk of a first limit on the releases of an app from before format 16.
pub(super) fn removes_releases(state: &ClusterState, app: &App, next: &AppSpec) -> Option<Risk> {
    let is_first =
        app.spec.keep.is_none() && !app.spec.sets(DerivedKey::Keep) && next.derives(DerivedKey::Keep);
    let keep = next.keep.filter(|_| is_first && app.current.is_some())?;
    let releases = state.releases.get(&app.spec.release)?.values().filter(|record| record.is_for(app.name()));
    let count = releases.count();
    (count > keep as usize).then(|| {
        let what = message!(
            "relupd now keeps {keep} releases by default, so it will delete the oldest of the {count} that {} has",
            app.name();
            hint: "to keep them, set `keep = \"all\"` or a higher number"
        );
        Risk::new(RiskKind::RemovesReleases, what)
    })
}

/// The risk of connecting VMs that have never met.
pub(super) fn joins_vms(app: &App, next: &AppSpec) -> Option<Risk> {
    let is_separate = !app.running_distribution()?.mode.has_tls();
    let is_joined = next.derives(DerivedKey::Distribution) && next.distribution.mode == DistributionMode::Tls;
    let installed = app.instances.values().filter(|instance| instance.settled.is_some()).count();
    (is_separate && is_joined && installed > 1).then(|| {
        let what = message!(
            "relupd now connects the VMs of {}, so a global name that each of them has registered will clash",
            app.name();
            hint: "to keep them apart, set `distribution.mode = \"off\"`"
        );
        Risk::new(RiskKind::JoinsVms, what)
    })
}

/// The risk of installing an app on further hosts without knowing whether they would lack its data.
pub(super) fn splits_data(app: &App, plan: &Plan, next: &AppSpec) -> Option<Risk> {
    let storage = app.data_policy_with(next).storage;
    let spreads = plan.steps.iter().any(|step| step.method == Method::First && step.skip.is_none());
    (spreads && storage.is_unknown() && next.data.is_none()).then(|| {
        let what = message!(
            "{} gets new hosts, which may lack its data: {}", app.name(), storage.reason();
            hint: "if that is safe, set `nodes.data = \"per-host\"` or `nodes.data = \"replicated\"`"
        );
        Risk::new(RiskKind::LocalData, what)
    })
}

/// The risk of removing an app from hosts with data that no other host has.
pub(super) fn leaves_data(state: &ClusterState, app: &App, plan: &Plan) -> Option<Risk> {
    let holders = plan.leaving.iter().filter(|node| app.has_own_data_on(**node));
    let names = Vec::from_iter(holders.filter_map(|node| Some(state.present(*node).ok()?.name.to_string())));
    (!names.is_empty()).then(|| {
        let what = message!(
            "{} leaves its data behind on {}", app.name(), names.join(", ");
            hint: "relupd moves no data, so copy the app's working directory first"
        );
        Risk::new(RiskKind::LocalData, what)
    })
}

impl Risk {
    /// The risk of removing a host with data that no other host has.
    #[must_use]
    pub fn loses_data(state: &ClusterState, node: &NodeRecord) -> Option<Self> {
        let apps = state.apps.values().filter(|app| app.removal.is_none() && app.has_own_data_on(node.id));
        let names = Vec::from_iter(apps.map(|app| app.name().as_str())).join(", ");
        (!names.is_empty()).then(|| {
            let what = message!(
                "only {} has the data that {names} wrote there, and an app without another host starts empty elsewhere",
                node.name
            );
            Self::new(RiskKind::LocalData, what)
        })
    }

    /// The risk of removing an unreachable node that has a lease without an end.
    #[must_use]
    pub fn starts_second_instance(state: &ClusterState, node: &NodeRecord) -> Option<Self> {
        let apps = state.apps.values().filter(|app| app.placement.is_held_indefinitely_by(node.id));
        let names = Vec::from_iter(apps.map(|app| app.name().as_str())).join(", ");
        (!names.is_empty()).then(|| {
            let what = message!(
                "{} may still be running {names}, which would start on another host too", node.name;
                hint: "before `relupctl node remove {} --force`, make sure that the host stays off", node.name
            );
            Self::new(RiskKind::SecondInstance, what)
        })
    }

    /// The risk of a hot upgrade in an app whose spec has not decided between old state and a restart.
    #[must_use]
    pub fn keeps_state(holders: &str) -> Self {
        let what = message!(
            "a hot upgrade may keep what the old code made ({holders}), and a restart would drop the app's connections and state";
            hint: "to decide for this deploy, pass --hot or --restart; for all, set `upgrade.stateful = \"hot\"` or \
                `upgrade.stateful = \"restart\"`"
        );
        Self::new(RiskKind::KeepsState, what)
    }
}
