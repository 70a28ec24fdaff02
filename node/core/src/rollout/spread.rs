//! Keeps a rollout from installing an app on further hosts once its first instance has shown that it has local data.

use super::assessment::View;
use crate::driver::Method;
use crate::ids::NodeId;
use crate::spec::DriverKind;
use crate::state::rollout::NodeProgress;
use crate::state::rollout::purpose::Purpose;
use std::time::Duration;

/// A host reports within a second of a start. This only matters if the bake is shorter, or the inspection fails.
const REPORTED_WITHIN: Duration = Duration::from_secs(10);

pub(super) enum FirstInstallation {
    Proceeds,
    Waits,
    LacksData,
}

pub(super) fn first_installation(
    view: &View<'_>,
    node: NodeId,
    progress: &NodeProgress,
) -> FirstInstallation {
    let (app, rollout) = (view.app, view.rollout);
    let is_inspected = rollout.spec.derived.is_some() && rollout.spec.driver == DriverKind::Erlang;
    if progress.method != Method::First || rollout.plan.purpose != Purpose::Roll || !is_inspected {
        return FirstInstallation::Proceeds;
    }
    let policy = app.data_policy();
    let has_other_holder =
        app.instances.iter().any(|(other, instance)| *other != node && instance.has_data());
    if policy.is_pinned && has_other_holder {
        return FirstInstallation::LacksData;
    }
    let is_unreported = |(other, progress): (NodeId, &NodeProgress)| {
        progress.step.is_proved() && view.instance(other).is_some_and(|instance| instance.data.is_none())
    };
    match view.in_order().into_iter().any(is_unreported) && view.idle_for() < REPORTED_WITHIN {
        true => FirstInstallation::Waits,
        false => FirstInstallation::Proceeds,
    }
}
