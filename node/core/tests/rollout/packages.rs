//! The system packages that a spec lists.

use super::settings::{complete, draft};
use super::world::{AppSpec, World, spec, version};
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, Method};
use relupd_core::rollout::plan::Goal;
use relupd_core::state::command::Command;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::kind::RolloutKind;

#[test]
fn a_new_package_is_checked_once_without_a_restart_and_is_no_rollback_target() {
    let mut world = World::settled(2, spec());
    complete(&mut world, &Goal::Version(version("0.2.0")));
    let spec = AppSpec { packages: vec!["libvips42".to_owned()], ..spec() };
    world.apply(Command::ApplyApp { spec }).unwrap();
    let steps = draft(&world, &Goal::Settings).unwrap().steps;
    assert_eq!(Vec::from_iter(steps.iter().map(|step| step.method)), [Method::Hot; 2]);
    complete(&mut world, &Goal::Settings);
    assert!(matches!(draft(&world, &Goal::Settings), Err(Rejection::NothingToDo { .. })));
    assert_eq!(draft(&world, &Goal::PREVIOUS).unwrap().to.version, version("0.1.0"));
}

#[test]
fn a_missing_package_refuses_neither_a_rollback_nor_a_restart() {
    let refuses = |kind: RolloutKind, name: CheckName| {
        let result = CheckResult::Failed { reason: String::new(), remedy: String::new() };
        matches!(kind.relax(Check { name, result }).result, CheckResult::Failed { .. })
    };
    for kind in [RolloutKind::Deploy, RolloutKind::Planned, RolloutKind::CatchUp] {
        assert!(refuses(kind, CheckName::PACKAGES), "{kind:?}");
    }
    for kind in [RolloutKind::Rollback, RolloutKind::Restart, RolloutKind::RestartOne] {
        assert!(!refuses(kind, CheckName::PACKAGES) && refuses(kind, CheckName::LIBRARIES), "{kind:?}");
    }
}
