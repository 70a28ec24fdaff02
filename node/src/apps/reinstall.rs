//! Makes a deploy after `app remove` a first installation.
//!
//! A removal keeps the release root, so that applying the spec again starts the installed version. But a deploy plans
//! before the node has the app, and so plans a first installation. The node would start the old version, and then refuse
//! the plan. So the old version stops being the permanent one before the app is opened. Its files are kept.

use crate::config::Settings;
use relupd_core::driver::DriverError;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::spec::{AppSpec, DriverKind, ResolvedSpec, root_on};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::rollout::Phase;
use relupd_host::driver::start::is_retired;
use relupd_host::files::{AtPath as _, PathError, remove_if_present};
use relupd_host::restart::layout::RestartLayout;
use relupd_host::service::foreign;
use relupd_otp::root::layout::Layout;
use relupd_otp::root::retire::uninstall;
use std::path::{Path, PathBuf};

/// Does nothing unless the release root is that of a removed app, and a rollout expects it to be empty. If it is
/// interrupted, the next call finishes the work.
pub(super) fn uninstall_removed(
    state: &ClusterState,
    me: NodeId,
    app: &ResolvedSpec,
    settings: &Settings,
) -> Result<(), DriverError> {
    // Only this host knows the root of a spec without `root`.
    let root_of = |spec: &AppSpec| root_on(&*settings.complete(spec).ok()?, state.nodes.get(&me)?);
    if !is_first_installation(state, &app.name, me, root_of) || !is_retired(&app.root, &app.name) {
        return Ok(());
    }
    uninstall_unless_running(app, &settings.run_dir).map_err(|PathError { path, source }| DriverError::Io {
        what: "uninstall the removed app",
        path,
        source,
    })
}

fn uninstall_unless_running(app: &ResolvedSpec, run: &Path) -> Result<(), PathError> {
    // Another tool may have started the app since its removal. The rollout reports that.
    if foreign::find(&app.root, None).at(Path::new("/proc"))?.is_some() {
        return Ok(());
    }
    match &app.driver {
        DriverKind::Erlang => uninstall(&Layout::new(&app.root, run, &app.name), &app.release),
        DriverKind::Restart { .. } => {
            let layout = RestartLayout::new(&app.root, run, &app.name);
            [layout.trial(), layout.permanent()].iter().try_for_each(|pointer| remove_if_present(pointer))
        }
        DriverKind::Fake => Ok(()),
    }
}

/// Whether the app's latest rollout plans a first installation on this node. It counts even if it has failed, because a
/// refused deploy must start nothing. A completed one may be that of the removed app.
fn is_first_installation(
    state: &ClusterState,
    name: &AppName,
    me: NodeId,
    root_of: impl Fn(&AppSpec) -> Option<PathBuf>,
) -> bool {
    let Some(app) = state.apps.get(name) else { return false };
    let shares_root = |other: &App| {
        other.name() != name
            && other.instances.contains_key(&me)
            && root_of(&other.spec) == root_of(&app.spec)
    };
    let latest = state.rollouts.values().rev().find(|rollout| rollout.plan.app == *name);
    let is_planned = latest.is_some_and(|rollout| {
        rollout.phase != Phase::Completed
            && rollout.plan.steps.iter().any(|step| step.node == me && step.from.is_none())
    });
    is_planned
        && app.instances.get(&me).is_some_and(|own| own.settled.is_none())
        && !state.apps.values().any(shares_root)
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::samples;
    use relupd_core::state::rollout::Step;
    use std::sync::Arc;

    fn first(phase: Phase) -> ClusterState {
        let mut rollout = samples::rollout(phase, [Step::Planned]);
        Arc::make_mut(&mut rollout.plan).steps[0].from = None;
        samples::cluster_with(rollout)
    }

    fn is_first(state: &ClusterState) -> bool {
        is_first_installation(state, &samples::app(), samples::node(1), |spec| {
            Some(PathBuf::from(&spec.root))
        })
    }

    #[test]
    fn a_first_installation_counts_while_it_runs_and_after_it_was_refused() {
        assert!(is_first(&first(Phase::Preparing)));
        assert!(is_first(&first(Phase::Refused { reasons: Vec::new() })));
        assert!(!is_first(&first(Phase::Completed)), "applying the spec again starts the installed version");
        assert!(!is_first(&samples::cluster_with(samples::rollout(Phase::Preparing, [Step::Planned]))));
    }

    #[test]
    fn a_root_that_is_in_use_is_left_alone() {
        let mut state = first(Phase::Preparing);
        let mut other = state.apps[&samples::app()].clone();
        other.spec.name = "webshop".parse().unwrap();
        state.apps.insert(other.spec.name.clone(), other);
        assert!(!is_first(&state));

        let mut state = first(Phase::Preparing);
        for own in state.apps.get_mut(&samples::app()).unwrap().instances.values_mut() {
            Arc::make_mut(own).settled = Some(samples::revision("2.0.0"));
        }
        assert!(!is_first(&state));
    }
}
