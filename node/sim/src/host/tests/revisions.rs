//! Settings are installed, committed and rolled back with a version.

use super::*;

/// Another version with new settings, or the new settings alone.
fn renewing(to: &str) -> Transition {
    Transition { to: revision(to, 7), ..up(Method::Restart) }
}

/// The running version, with the settings that its VM was started with.
fn running(host: &TestHost) -> Option<Revision> {
    match host.app.truth().process {
        ProcessTruth::Up(vm) => Some(Revision { version: vm.code?, settings: vm.settings }),
        ProcessTruth::None | ProcessTruth::Booting(_) => None,
    }
}

#[test]
fn settings_are_on_trial_until_committed_and_are_rolled_back_with_the_release() {
    for (manager, to) in [
        (ServiceManager::Restarts, "1.0.0"),
        (ServiceManager::Restarts, "2.0.0"),
        (ServiceManager::OnRequest, "1.0.0"),
        (ServiceManager::OnRequest, "2.0.0"),
    ] {
        let mut host = TestHost::with(ReleaseBehaviour::GOOD, manager);
        host.place();
        host.done(Operation::Install(renewing(to)));
        let seen = host.seen();
        assert_eq!((seen.condition, seen.permanent), (Condition::Trial, Some(revision("1.0.0", 0))));
        assert_eq!(running(&host), Some(revision(to, 7)));
        host.done(Operation::Verify(renewing(to)));
        host.done(Operation::Commit(renewing(to)));
        let seen = host.seen();
        assert_eq!((seen.condition, seen.permanent), (Condition::Clean, Some(revision(to, 7))));
        host.done(Operation::RollBack(renewing(to), RollbackStrategy::Restart));
        let seen = host.seen();
        assert_eq!((seen.condition, seen.permanent), (Condition::Clean, Some(revision("1.0.0", 0))));
        assert_eq!(running(&host), Some(revision("1.0.0", 0)));
    }
}

#[test]
fn a_power_loss_at_any_point_of_a_commit_leaves_one_of_the_two_revisions() {
    let mut left = [0, 0];
    for cut in 0..120 {
        let mut host = TestHost::new(ReleaseBehaviour::GOOD);
        host.place();
        host.done(Operation::Install(renewing("2.0.0")));
        host.app.begin(host.now, Operation::Commit(renewing("2.0.0")));
        host.now += Duration::from_millis(cut);
        host.app.power_lost(host.now);
        host.pass(60);
        host.app.host_booted(host.now);
        host.pass(10);
        let booted = running(&host);
        let known = [revision("1.0.0", 0), revision("2.0.0", 7)]
            .iter()
            .position(|revision| booted.as_ref() == Some(revision));
        left[known.unwrap_or_else(|| panic!("cut {cut}: {booted:?}"))] += 1;
    }
    assert!(left.iter().all(|count| *count > 0), "{left:?}");
}

#[test]
fn a_retired_app_stays_stopped_and_may_be_purged() {
    for (root, kept) in [(RootPolicy::Kept, true), (RootPolicy::Purged, false)] {
        let mut host = TestHost::new(ReleaseBehaviour::GOOD);
        host.done(Operation::Retire(root));
        host.app.power_lost(host.now);
        host.app.host_booted(host.now);
        host.app.daemon_started(host.now);
        host.pass(60);
        let seen = host.seen();
        assert_eq!((seen.running, seen.permanent.is_some()), (Running::Down, kept));
    }
}

#[test]
fn a_plan_may_return_to_settings_that_predate_settings_ids() {
    for manager in [ServiceManager::Restarts, ServiceManager::OnRequest] {
        let mut host = TestHost::with(ReleaseBehaviour::GOOD, manager);
        host.done(Operation::Install(renewing("1.0.0")));
        host.done(Operation::Commit(renewing("1.0.0")));
        let back =
            Transition { from: Some(revision("1.0.0", 7)), to: revision("1.0.0", 0), ..renewing("1.0.0") };
        host.done(Operation::Install(back.clone()));
        assert_eq!(running(&host), Some(revision("1.0.0", 0)));
        host.done(Operation::Commit(back));
        assert_eq!(host.app.truth().permanent, Some(revision("1.0.0", 0)));
    }
}

/// A held rollout can leave a host anywhere in its commit, while the cluster stays with the old revision.
#[test]
fn a_repair_never_starts_a_version_with_the_settings_of_another() {
    for manager in [ServiceManager::Restarts, ServiceManager::OnRequest] {
        let mut left = [0, 0];
        for cut in 0..150 {
            let mut host = TestHost::with(ReleaseBehaviour::GOOD, manager);
            host.place();
            host.done(Operation::Install(renewing("2.0.0")));
            host.app.begin(host.now, Operation::Commit(renewing("2.0.0")));
            host.now += Duration::from_millis(cut);
            host.app.daemon_died(host.now);
            host.pass(10);
            host.app.daemon_started(host.now);
            host.pass(10);
            let is_intact = host.seen().condition == Condition::Clean;

            host.done(Operation::Repair(Some(revision("1.0.0", 0))));
            let expected = if is_intact { revision("2.0.0", 7) } else { revision("1.0.0", 0) };
            assert_eq!(running(&host).as_ref(), Some(&expected), "cut {cut}");
            assert_eq!(host.app.truth().permanent, Some(expected), "cut {cut}");
            left[usize::from(is_intact)] += 1;
        }
        assert!(left.iter().all(|count| *count > 0), "{left:?}");
    }
}
