mod revisions;

use super::*;
use crate::random::Random;
use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{
    Condition, DriverError, Method, Observation, Purge, Revision, RollbackStrategy, Running, Transition,
};
use relupd_core::ids::{Digest, ReleaseVersion, SettingsId};
use std::rc::Rc;
use std::time::Duration;

const ANSWER: Duration = Duration::from_secs(600);

fn version(text: &str) -> ReleaseVersion {
    text.parse().expect("a version")
}

fn manifest(text: &str) -> Digest {
    Digest::of(text.as_bytes())
}

/// A host with a daemon, on which 1.0.0 runs. 2.0.0 behaves as given.
struct TestHost {
    app: SimulatedApp,
    now: Duration,
}

impl TestHost {
    fn new(traits: ReleaseBehaviour) -> Self {
        Self::with(traits, ServiceManager::Restarts)
    }

    fn with(traits: ReleaseBehaviour, manager: ServiceManager) -> Self {
        let release = |text, everywhere| Release { version: version(text), everywhere, only_on: None };
        let catalog = Catalog {
            releases: vec![release("1.0.0", ReleaseBehaviour::GOOD), release("2.0.0", traits)],
            ..Catalog::default()
        };
        let setup = AppSetup {
            app: "shop".parse().expect("a name"),
            release: "shop".parse().expect("a name"),
            host: 0,
            manager,
            has_script: true,
        };
        let mut app = SimulatedApp::new(setup, Rc::new(catalog), Random::new(7, "host"));
        app.install_first(&version("1.0.0"), manifest("1.0.0"));
        app.daemon_started(Duration::ZERO);
        let mut host = Self { app, now: Duration::ZERO };
        host.pass(10);
        host
    }

    fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        self.app.advance(self.now);
    }

    /// Runs an operation to its end.
    fn run(&mut self, operation: Operation) -> OperationResult {
        let id = self.app.begin(self.now, operation);
        self.end_of(id)
    }

    fn end_of(&mut self, id: OperationId) -> OperationResult {
        let deadline = self.now + ANSWER;
        while let Some(due) = self.app.next_due().filter(|due| *due <= deadline) {
            self.now = self.now.max(due);
            for event in self.app.advance(self.now) {
                if let HostEvent::Ended { id: ended, result } = event
                    && ended == id
                {
                    return result;
                }
            }
        }
        panic!("{id:?} did not end");
    }

    #[track_caller]
    fn done(&mut self, operation: Operation) {
        match self.run(operation) {
            OperationResult::Done(Ok(())) | OperationResult::Drained(Ok(_)) => {}
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn fails(&mut self, operation: Operation) -> DriverError {
        match self.run(operation) {
            OperationResult::Done(Err(error)) | OperationResult::Drained(Err(error)) => error,
            other => panic!("{other:?}"),
        }
    }

    fn seen(&mut self) -> Observation {
        match self.run(Operation::Observe) {
            OperationResult::Observed(Ok(seen)) => seen,
            other => panic!("{other:?}"),
        }
    }

    fn place(&mut self) {
        self.done(Operation::Place { version: version("2.0.0"), manifest: manifest("2.0.0") });
    }

    fn install(&mut self, method: Method) -> OperationResult {
        self.place();
        self.run(Operation::Install(up(method)))
    }
}

fn up(method: Method) -> Transition {
    let operation = "shop-g1-install".to_owned();
    Transition {
        from: Some(revision("1.0.0", 0)),
        to: revision("2.0.0", 0),
        method,
        operation,
        hot: Default::default(),
    }
}

fn revision(text: &str, settings: u64) -> Revision {
    Revision { version: version(text), settings: SettingsId(settings) }
}

fn is_up(seen: &Observation, text: &str) -> bool {
    matches!(&seen.running, Running::Up { version: revision, .. } if revision.version.as_str() == text)
}

#[test]
fn a_hot_upgrade_is_a_trial_until_it_is_committed() {
    let mut host = TestHost::new(ReleaseBehaviour::GOOD);
    assert_eq!(host.seen().condition, Condition::Clean);
    let boot = host.app.liveness();
    assert!(matches!(host.install(Method::Hot), OperationResult::Done(Ok(()))));
    let seen = host.seen();
    assert!(is_up(&seen, "2.0.0"));
    assert_eq!((seen.condition, seen.permanent), (Condition::Trial, Some(revision("1.0.0", 0))));
    assert_eq!(host.app.liveness(), boot);
    host.done(Operation::Verify(up(Method::Hot)));
    host.done(Operation::Drain(up(Method::Hot), Purge::Soft));
    host.done(Operation::Commit(up(Method::Hot)));
    let seen = host.seen();
    assert_eq!((seen.condition, seen.permanent), (Condition::Clean, Some(revision("2.0.0", 0))));
    assert_eq!(host.app.truth().runs(), Some(&version("2.0.0")));
}

#[test]
fn a_reboot_ends_every_trial() {
    for method in [Method::Hot, Method::Restart] {
        let mut host = TestHost::new(ReleaseBehaviour::GOOD);
        assert!(matches!(host.install(method), OperationResult::Done(Ok(()))));
        assert_eq!(host.seen().condition, Condition::Trial);
        host.app.power_lost(host.now);
        host.pass(60);
        host.app.host_booted(host.now);
        host.app.daemon_started(host.now);
        host.pass(10);
        let seen = host.seen();
        assert!(is_up(&seen, "1.0.0"), "{seen:?}");
        assert_eq!(seen.condition, Condition::Clean);
    }
}

#[test]
fn a_crashed_code_change_reboots_the_vm_into_the_old_release() {
    for relup_up in [RelupBehaviour::Crashes, RelupBehaviour::Hangs] {
        let mut host = TestHost::new(ReleaseBehaviour { relup_up, ..ReleaseBehaviour::GOOD });
        let before = host.app.liveness();
        // The answer may be lost when the VM restarts.
        let result = host.install(Method::Hot);
        assert!(matches!(
            result,
            OperationResult::Done(Err(DriverError::Failed { .. } | DriverError::VmGone { .. }))
        ));
        let seen = host.seen();
        assert!(is_up(&seen, "1.0.0"), "{seen:?}");
        assert_ne!(host.app.liveness(), before);
    }
}

#[test]
fn an_early_failure_leaves_a_partial_environment_that_a_repair_fixes() {
    let mut host =
        TestHost::new(ReleaseBehaviour { relup_up: RelupBehaviour::FailsEarly, ..ReleaseBehaviour::GOOD });
    assert!(matches!(host.install(Method::Hot), OperationResult::Done(Err(_))));
    assert!(matches!(host.seen().condition, Condition::HalfEnvironment { .. }));
    assert!(host.app.truth().is_mixed());
    host.done(Operation::Repair(Some(revision("1.0.0", 0))));
    assert_eq!(host.seen().condition, Condition::Clean);
}

#[test]
fn only_health_checks_detect_a_skipped_process_or_a_no_op_code_change() {
    for relup_up in [RelupBehaviour::SkipsProcess, RelupBehaviour::Lies] {
        let mut host = TestHost::new(ReleaseBehaviour { relup_up, ..ReleaseBehaviour::GOOD });
        assert!(matches!(host.install(Method::Hot), OperationResult::Done(Ok(()))));
        host.done(Operation::Verify(up(Method::Hot)));
        assert!(!host.app.probe(host.now).is_empty());
    }
}

#[test]
fn a_commit_interrupted_at_any_point_can_be_completed() {
    for cut in 0..60 {
        let mut host = TestHost::new(ReleaseBehaviour::GOOD);
        assert!(matches!(host.install(Method::Hot), OperationResult::Done(Ok(()))));
        host.pass(10);
        host.app.begin(host.now, Operation::Commit(up(Method::Hot)));
        host.now += Duration::from_millis(cut * 2);
        host.app.advance(host.now);
        host.app.daemon_died(host.now);
        host.pass(1);
        host.app.daemon_started(host.now);
        host.pass(5);
        let seen = host.seen();
        assert!(is_up(&seen, "2.0.0"), "cut {cut}: {seen:?}");
        host.done(Operation::Commit(up(Method::Hot)));
        assert_eq!(host.seen().condition, Condition::Clean, "cut {cut}");
        assert!(!host.app.truth().is_mixed());
    }
}

#[test]
fn the_vm_finishes_a_relup_after_the_daemon_dies() {
    let mut host = TestHost::new(ReleaseBehaviour::GOOD);
    host.place();
    host.app.begin(host.now, Operation::Install(up(Method::Hot)));
    while !matches!(host.app.truth().process, ProcessTruth::Up(ref vm) if vm.changing) {
        host.now = host.app.next_due().expect("the relup is pending");
        host.app.advance(host.now);
    }
    host.app.daemon_died(host.now);
    host.pass(5);
    assert_eq!(host.app.truth().runs(), Some(&version("2.0.0")));
    host.app.daemon_started(host.now);
    host.pass(5);
    // A second call gets the result of the first one.
    host.done(Operation::Install(up(Method::Hot)));
    assert_eq!(host.seen().condition, Condition::Trial);
}

#[test]
fn a_missing_relup_is_refused_and_changes_nothing() {
    let mut host =
        TestHost::new(ReleaseBehaviour { relup_up: RelupBehaviour::Missing, ..ReleaseBehaviour::GOOD });
    host.place();
    let error = host.fails(Operation::Install(up(Method::Hot)));
    assert!(matches!(error, DriverError::Refused { .. }));
    assert_eq!(host.seen().condition, Condition::Clean);
    match host.run(Operation::Preflight(up(Method::Hot))) {
        OperationResult::Checked(Ok(checks)) => {
            assert!(
                checks
                    .iter()
                    .any(|check| matches!(check.result, relupd_core::driver::CheckResult::NotHot { .. }))
            );
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_failed_boot_is_reported_and_rolled_back_by_restart() {
    let mut host = TestHost::with(
        ReleaseBehaviour { boot: BootBehaviour::Fails, ..ReleaseBehaviour::GOOD },
        ServiceManager::OnRequest,
    );
    assert!(matches!(host.install(Method::Restart), OperationResult::Done(Err(DriverError::Failed { .. }))));
    assert!(host.app.truth().down_by_us);
    host.done(Operation::RollBack(up(Method::Restart), RollbackStrategy::Restart));
    let seen = host.seen();
    assert!(is_up(&seen, "1.0.0"));
    assert_eq!(seen.condition, Condition::Clean);
}

#[test]
fn a_relup_down_rolls_back_a_committed_release() {
    let mut host = TestHost::new(ReleaseBehaviour::GOOD);
    assert!(matches!(host.install(Method::Hot), OperationResult::Done(Ok(()))));
    host.pass(10);
    host.done(Operation::Commit(up(Method::Hot)));
    let boot = host.app.liveness();
    host.done(Operation::RollBack(up(Method::Hot), RollbackStrategy::RelupDown));
    assert_eq!(host.seen().condition, Condition::Clean);
    assert_eq!(host.app.truth().permanent, Some(revision("1.0.0", 0)));
    assert_eq!(host.app.liveness(), boot);
}

#[test]
fn a_write_error_is_reported_and_leaves_the_old_pointers() {
    let mut host = TestHost::new(ReleaseBehaviour::GOOD);
    assert!(matches!(host.install(Method::Hot), OperationResult::Done(Ok(()))));
    host.app.inject(host.now, HostFault::DiskRefuses(std::io::ErrorKind::StorageFull));
    let error = host.fails(Operation::Commit(up(Method::Hot)));
    assert!(matches!(error, DriverError::Io { .. }));
    assert_eq!(host.app.truth().permanent, Some(revision("1.0.0", 0)));
    host.app.inject(host.now, HostFault::DiskRecovers);
    host.done(Operation::Commit(up(Method::Hot)));
    assert_eq!(host.app.truth().permanent, Some(revision("2.0.0", 0)));
}

#[test]
fn faults_are_detected_and_repaired_to_the_decided_version() {
    let lies = HostFault::HandlerLies(version("2.0.0"));
    for fault in
        [HostFault::ReleasesTorn, HostFault::PointerTorn, HostFault::HandPatched, lies, HostFault::VmKilled]
    {
        let mut host = TestHost::new(ReleaseBehaviour::GOOD);
        host.place();
        host.app.inject(host.now, fault.clone());
        assert_ne!(host.seen().condition, Condition::Clean, "{fault:?}");
        host.pass(10);
        host.done(Operation::Repair(Some(revision("1.0.0", 0))));
        host.pass(10);
        assert_eq!(host.seen().condition, Condition::Clean, "{fault:?}");
    }
}

#[test]
fn only_a_restarting_service_manager_restarts_a_crashed_app() {
    let mut host = TestHost::new(ReleaseBehaviour::GOOD);
    host.app.inject(host.now, HostFault::VmKilled);
    host.pass(10);
    assert_eq!(host.app.truth().runs(), Some(&version("1.0.0")));
    let mut host = TestHost::with(ReleaseBehaviour::GOOD, ServiceManager::OnRequest);
    host.app.inject(host.now, HostFault::VmKilled);
    host.pass(10);
    assert_eq!(host.seen().running, Running::Down);
    host.done(Operation::Start);
    assert_eq!(host.seen().condition, Condition::Clean);
}

#[test]
fn the_same_seed_gives_the_same_host() {
    let trace = || {
        let mut host = TestHost::new(ReleaseBehaviour::GOOD);
        host.install(Method::Restart);
        host.done(Operation::Commit(up(Method::Restart)));
        (host.now, format!("{:?}", host.app.take_changes()))
    };
    assert_eq!(trace(), trace());
}
