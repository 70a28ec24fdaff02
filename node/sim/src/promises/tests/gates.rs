//! The promise `gates`.

use super::*;
use relupd_core::gates::{Activity, Cause, Crashes, Rates, Sample, Signature, Subject};
use relupd_core::spec::{GateAction, Gates, Signal};
use relupd_core::state::rollout::Failure;
use relupd_core::state::rollout::finding::Finding;
use relupd_core::state::rollout::purpose::Purpose;

fn sample(seconds: u64, kind: &str) -> Sample {
    let signature = Signature::new(kind, Cause::Code, Vec::new());
    let signatures = vec![Crashes { signature, count: 8 * seconds, client: None, long_lived: 0 }];
    let rates = Rates { span: Duration::from_secs(seconds), ..Rates::default() };
    Sample { rates, signatures, ..Sample::default() }
}

#[test]
fn a_crash_is_beyond_doubt_only_if_it_is_new_repeats_and_has_a_baseline() {
    let is_conclusive = |baseline: Sample, samples: usize| {
        let mut evidence = GateEvidence::default();
        evidence.switch(&Activity::Running(version("1.0.0")));
        evidence.add(&baseline);
        let releases = [release("1.0.0"), release("2.0.0")];
        let subject = Subject::new(ROLLOUT, releases, &samples::spec());
        evidence.switch(&Activity::Trial(Arc::new(subject)));
        for _ in 0..samples {
            evidence.add(&sample(2, "2.0.0"));
        }
        evidence.is_conclusive()
    };
    assert!(is_conclusive(sample(12, "common"), 6));
    assert!(is_conclusive(sample(12, "common"), 60));
    assert!(!is_conclusive(sample(12, "common"), 5));
    assert!(!is_conclusive(sample(11, "common"), 6));
    assert!(!is_conclusive(sample(12, "2.0.0"), 6));
}

fn is_wrong(report: &Report, crashes: bool, change: fn(&mut Rollout)) -> bool {
    let mut rollout = samples::rollout(Phase::Rolling, [upgrading()]);
    change(&mut rollout);
    a_gate_fails_a_new_release_that_crashes_and_no_other(&rollout, report, crashes, crashes).is_some()
}

fn only_warns(rollout: &mut Rollout) {
    let actions = [(Signal::Crashes, GateAction::Warn)].into();
    rollout.spec.upgrade.gates = Some(Box::new(Gates { actions, ..Gates::default() }));
}

#[test]
fn a_healthy_verdict_despite_a_new_crash_is_found_unless_the_gate_only_warns() {
    for report in [Report::Healthy { boot_nonce: boot() }, Report::ReadyToCommit { boot_nonce: boot() }] {
        assert!(is_wrong(&report, true, |_| {}));
        assert!(!is_wrong(&report, false, |_| {}));
        assert!(!is_wrong(&report, true, only_warns));
    }
}

#[test]
fn a_gate_that_fails_a_good_release_or_a_rollback_or_should_only_warn_is_found() {
    let report = Report::Failed { failure: Failure::Gate { finding: Box::new(Finding::NoBaseline) } };
    assert!(!is_wrong(&report, true, |_| {}));
    assert!(is_wrong(&report, false, |_| {}));
    assert!(is_wrong(&report, true, only_warns));
    assert!(is_wrong(&report, true, |rollout| Arc::make_mut(&mut rollout.plan).purpose = Purpose::Rollback));
}
