//! Newer orders, lost turns and the sequence of work (S4): an effect is confirmed, recorded, run and stored. It does
//! not start if one of these steps fails or another order arrives.

use super::*;
use crate::agent::decide::tests::at;
use crate::agent::work::{NextTask, Task, TaskResult, Work};
use crate::driver::{DriverError, Method};
use std::assert_matches;

#[test]
fn a_newer_order_overrules_running_and_recorded_effects() {
    let mut script = Script::new(Case::ordered(Order::Upgrade));
    script.observes(&settled());
    let install = script.begins("install hot 1");
    assert!(!script.core.is_overruled(&script.state()));
    assert!(script.core.may_begin(&install, &script.state()));
    script.receives(Order::Revert);
    assert!(script.core.is_overruled(&script.state()));
    assert!(!script.core.may_begin(&install, &script.state()));
}

#[test]
fn rolling_back_an_installation_that_never_started_needs_no_restart() {
    let mut script = Script::new(Case::ordered(Order::Upgrade).by(Method::Restart));
    script.observes(&settled());
    let install = script.begins("install restart 1");
    let noted = script.core.note(&install).expect("it is not recorded yet");
    script.core.noted(noted);
    script.receives(Order::Revert);
    assert!(!script.core.may_begin(&install, &script.state()));
    assert!(script.core.withdraw(&install, LedgerEntry::default()), "it is on disk");
    script.later(1);
    script.observes(&settled());
    script.expect("Reverted");
}

#[test]
fn a_node_that_lost_its_turn_neither_starts_nor_continues() {
    let reverting = |turn| Step::Reverting { generation: GENERATION, turn, tried: vec![] };
    let mut script = Script::new(Case::ordered(Order::Revert).at(reverting(Turn::Given)));
    script.observes(&trial());
    let back = script.begins("roll back by relup down");
    assert!(!script.core.is_overruled(&script.state()));
    assert!(script.core.may_begin(&back, &script.state()));
    for lost in [Turn::NotAsked, Turn::Asked] {
        script.set_step(reverting(lost));
        assert!(script.core.is_overruled(&script.state()), "{lost:?}");
        assert!(!script.core.may_begin(&back, &script.state()), "{lost:?}");
    }
}

#[test]
fn an_effect_without_a_turn_cannot_lose_it() {
    for turn in [Turn::NotAsked, Turn::Asked] {
        let step = Step::Reverting { generation: GENERATION, turn, tried: vec![] };
        let mut case = Case::ordered(Order::Revert).at(step).liveness(Liveness::Down);
        case.memory.start_failures = 3;
        let mut script = Script::new(case);
        script.observes(&seen(None, Some("0.1.0")));
        let back = script.begins("roll back by restart");
        assert!(!script.core.is_overruled(&script.state()), "{turn:?}");
        assert!(script.core.may_begin(&back, &script.state()), "{turn:?}");
    }
}

#[test]
fn an_effect_without_an_order_starts_even_if_an_order_has_arrived() {
    let mut script = Script::new(Case::idle().liveness(Liveness::Down));
    script.observes(&seen(None, Some("0.1.0")));
    let start = script.begins("start");
    script.receives(Order::Prepare);
    assert!(script.core.may_begin(&start, &script.state()));
}

#[test]
fn every_order_is_prepared_from_scratch() {
    let mut script = Script::new(Case::ordered(Order::Prepare));
    script.core.memory = Memory::new(at(50));
    script.observes(&settled());
    let place = script.expect("place");
    script.ends(&place, Ended::Placed(Ok(())));
    script.observes(&settled());
    let preflight = script.expect("preflight");
    script.ends(&preflight, Ended::Checked(Ok(vec![])));
    script.expect("Prepared");
    script.receives(Order::Prepare);
    script.expect("place");
}

#[test]
fn a_new_order_is_tried_at_once() {
    let mut script = Script::new(Case::ordered(Order::Upgrade));
    script.observes(&settled());
    let install = script.expect("install hot 1");
    script.core.acted();
    let slow = DriverError::TimedOut { what: "install", after: Duration::from_secs(60) };
    script.ends(&install, Ended::Done(Err(slow)));
    script.observes(&settled());
    assert_eq!(script.moves(), None, "under the same order it waits");
    script.receives(Order::Upgrade);
    script.expect("install hot 1");
}

#[test]
fn a_changed_spec_takes_effect_between_rollouts() {
    let other = AppSpec { stop_grace: Duration::from_secs(2), ..spec() };
    for (rollout, spec, takes_effect) in [
        (None, spec(), false),
        (None, other.clone(), true),
        (Case::idle().app.rollout, spec(), false),
        (Case::idle().app.rollout, other, false),
    ] {
        let mut script = Script::new(Case::idle());
        (script.case.app.rollout, script.case.app.spec) = (rollout, spec);
        assert_eq!(script.core.spec_changed(&script.state()), takes_effect, "{rollout:?}");
    }
}

/// An agent's `Work`, set up from a script.
struct Working {
    script: Script,
    work: Work,
}

impl Working {
    fn new(case: Case) -> Self {
        let script = Script::new(case);
        let core = Core::new(
            node(2),
            script.case.app.spec.clone(),
            "boot".to_owned(),
            script.case.ledger.clone(),
            script.case.liveness.clone(),
            script.case.memory.health_from,
        );
        Self { script, work: Work::new(core) }
    }

    fn polls(&mut self) -> NextTask {
        self.work.look(&self.script.snapshot())
    }

    fn receives(&mut self, answer: TaskResult) -> NextTask {
        self.work.answer(answer, &self.script.snapshot())
    }

    /// Completes an observation with this result.
    fn sees(&mut self, seen: Observation) -> NextTask {
        let next = self.polls();
        assert_matches!(next, NextTask::Begin(Task::Attempt(Attempt::Observe)));
        self.receives(TaskResult::Ended(Ended::Observed(Ok(seen))))
    }

    /// An agent that is recording an installation in the ledger.
    fn about_to_install() -> Self {
        let mut working = Self::new(Case::ordered(Order::Upgrade).by(Method::Restart));
        assert_eq!(working.sees(settled()), NextTask::Begin(Task::Confirm));
        let noted = working.receives(TaskResult::Confirmed(true));
        assert_matches!(&noted, NextTask::Begin(Task::Write(entry)) if entry.trial.is_some());
        assert!(working.work.is_changing());
        working
    }
}

#[test]
fn an_effect_starts_once_it_is_confirmed_and_on_disk_and_is_observed_afterwards() {
    let mut working = Working::about_to_install();
    assert_eq!(working.polls(), NextTask::Continue, "the write is not interrupted");
    let begun = working.receives(TaskResult::Written(true));
    assert_matches!(begun, NextTask::Begin(Task::Effect(Effect::Install { .. })));
    let next = working.receives(TaskResult::Ended(Ended::Done(Ok(()))));
    assert_matches!(next, NextTask::Begin(Task::Attempt(Attempt::Observe)));
}

#[test]
fn without_a_quorum_or_a_disk_nothing_starts() {
    let mut working = Working::new(Case::ordered(Order::Upgrade).by(Method::Restart));
    assert_eq!(working.sees(settled()), NextTask::Begin(Task::Confirm));
    assert_eq!(working.receives(TaskResult::Confirmed(false)), NextTask::Rest);
    assert!(working.work.due().is_some(), "it retries");
    let mut working = Working::about_to_install();
    assert_eq!(working.receives(TaskResult::Written(false)), NextTask::Rest);
}

#[test]
fn an_order_that_arrives_during_a_ledger_write_removes_the_record() {
    let mut working = Working::about_to_install();
    working.script.receives(Order::Revert);
    let withdrawn = working.receives(TaskResult::Written(true));
    assert!(
        matches!(&withdrawn, NextTask::Begin(Task::Write(entry)) if entry.trial.is_none()),
        "{withdrawn:?}"
    );
}

#[test]
fn a_newer_order_cancels_an_attempt_at_once_and_an_effect_after_a_while() {
    let mut working = Working::new(Case::ordered(Order::Upgrade).by(Method::Restart));
    assert_eq!(working.sees(settled()), NextTask::Begin(Task::Confirm));
    assert_eq!(working.polls(), NextTask::Continue);
    working.script.receives(Order::Revert);
    assert!(matches!(working.polls(), NextTask::Begin(Task::Attempt(_))));

    let mut working = Working::about_to_install();
    assert!(matches!(working.receives(TaskResult::Written(true)), NextTask::Begin(Task::Effect(_))));
    working.script.receives(Order::Revert);
    assert_eq!(working.polls(), NextTask::Continue);
    working.script.later(INTERRUPT_GRACE.as_secs());
    assert!(matches!(working.polls(), NextTask::Begin(Task::Attempt(Attempt::Observe))));
}

#[test]
fn the_agent_leaves_an_app_that_is_no_longer_placed_here() {
    let mut working = Working::new(Case::idle());
    let mut snapshot = working.script.snapshot();
    snapshot.state = ClusterState::awaited(ClusterId::from_parts(1, 1)).into();
    assert_eq!(working.work.look(&snapshot), NextTask::Leave);
    let failed = TaskResult::Ended(Ended::Done(Err(DriverError::VmGone { what: "stop" })));
    assert_eq!(working.receives(failed), NextTask::Continue, "no task was running");
}

#[test]
fn a_changed_spec_takes_effect_before_anything_else_is_done() {
    let mut case = Case::idle();
    case.app.rollout = None;
    let mut working = Working::new(case);
    let next = working.polls();
    assert_matches!(next, NextTask::Begin(Task::Attempt(Attempt::Observe)));
    working.script.case.app.spec.stop_grace += Duration::from_secs(1);
    assert_eq!(working.receives(TaskResult::Ended(Ended::Observed(Ok(settled())))), NextTask::Leave);
    assert!(working.work.has_left());
}

#[test]
fn an_effect_without_an_order_has_limited_time_once_an_order_has_arrived() {
    let mut case = Case::idle();
    case.instance.repair = 1;
    let mut working = Working::new(case);
    let noted = working.sees(settled());
    assert_matches!(noted, NextTask::Begin(Task::Write(_)));
    working.script.receives(Order::Prepare);
    let begun = working.receives(TaskResult::Written(true));
    assert_matches!(begun, NextTask::Begin(Task::Effect(Effect::Repair { .. })));
    assert_eq!(working.work.due(), Some(working.script.case.now + INTERRUPT_GRACE));
}

#[test]
fn deliberate_stops_do_not_delay_the_next_start() {
    let mut case = Case::idle().liveness(Liveness::Down);
    case.app.rollout = None;
    let mut script = Script::new(case);
    for _ in 0..12 {
        script.case.app.running = true;
        script.observes(&seen(None, Some("0.1.0")));
        let start = script.expect("start");
        script.core.acted();
        script.ends(&start, Ended::Done(Ok(())));
        script.case.liveness = Liveness::Up { boot_nonce: boot("a") };
        script.case.app.running = false;
        script.observes(&settled());
        let stop = script.expect("stop");
        script.core.acted();
        script.ends(&stop, Ended::Done(Ok(())));
        script.case.liveness = Liveness::Down;
        script.later(1);
    }
}
