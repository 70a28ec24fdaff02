//! Newer orders and lost turns, and the order of work (S4): an effect is confirmed, noted, carried out and
//! stored. It does not begin if one of these fails or another order arrives.

use super::*;
use crate::agent::decide::tests::at;
use crate::agent::work::{NextTask, Task, TaskResult, Work};
use crate::driver::{DriverError, Method};

#[test]
fn a_newer_order_overrules_running_and_noted_effects() {
    let mut script = Script::new(Case::ordered(Order::Upgrade));
    script.looks(&stands());
    let install = script.begins("install hot 1");
    assert!(!script.core.is_overruled(&script.state()));
    assert!(script.core.may_begin(&install, &script.state()));
    script.receives(Order::Revert);
    assert!(script.core.is_overruled(&script.state()));
    assert!(!script.core.may_begin(&install, &script.state()));
}

#[test]
fn an_installation_that_never_began_costs_no_restart_when_reverting() {
    let mut script = Script::new(Case::ordered(Order::Upgrade).by(Method::Restart));
    script.looks(&stands());
    let install = script.begins("install restart 1");
    let noted = script.core.note(&install).expect("it was not noted before");
    script.core.noted(noted);
    script.receives(Order::Revert);
    assert!(!script.core.may_begin(&install, &script.state()));
    assert!(script.core.withdraw(&install, LedgerEntry::default()), "it is on the disk");
    script.later(1);
    script.looks(&stands());
    script.expect("Reverted");
}

#[test]
fn a_node_that_lost_its_turn_neither_begins_nor_continues() {
    let reverting = |turn| Step::Reverting { generation: GENERATION, turn, tried: vec![] };
    let mut script = Script::new(Case::ordered(Order::Revert).at(reverting(Turn::Given)));
    script.looks(&trial());
    let back = script.begins("roll back by relup down");
    assert!(!script.core.is_overruled(&script.state()));
    assert!(script.core.may_begin(&back, &script.state()));
    for lost in [Turn::NotAsked, Turn::Asked] {
        script.stands_at(reverting(lost));
        assert!(script.core.is_overruled(&script.state()), "{lost:?}");
        assert!(!script.core.may_begin(&back, &script.state()), "{lost:?}");
    }
}

#[test]
fn an_effect_without_a_turn_cannot_lose_it() {
    for turn in [Turn::NotAsked, Turn::Asked] {
        let step = Step::Reverting { generation: GENERATION, turn, tried: vec![] };
        let mut case = Case::ordered(Order::Revert).at(step).slots(Liveness::Down);
        case.memory.start_failures = 3;
        let mut script = Script::new(case);
        script.looks(&seen(None, Some("0.1.0")));
        let back = script.begins("roll back by restart");
        assert!(!script.core.is_overruled(&script.state()), "{turn:?}");
        assert!(script.core.may_begin(&back, &script.state()), "{turn:?}");
    }
}

#[test]
fn an_effect_without_an_order_begins_even_if_an_order_has_arrived() {
    let mut script = Script::new(Case::idle().slots(Liveness::Down));
    script.looks(&seen(None, Some("0.1.0")));
    let start = script.begins("start");
    script.receives(Order::Prepare);
    assert!(script.core.may_begin(&start, &script.state()));
}

#[test]
fn every_order_is_prepared_anew() {
    let mut script = Script::new(Case::ordered(Order::Prepare));
    script.core.memory = Memory::new(at(50));
    script.looks(&stands());
    let place = script.expect("place");
    script.ends(&place, Ended::Placed(Ok(())));
    script.looks(&stands());
    let preflight = script.expect("preflight");
    script.ends(&preflight, Ended::Checked(Ok(vec![])));
    script.expect("Prepared");
    script.receives(Order::Prepare);
    script.expect("place");
}

#[test]
fn a_new_order_is_tried_at_once() {
    let mut script = Script::new(Case::ordered(Order::Upgrade));
    script.looks(&stands());
    let install = script.expect("install hot 1");
    script.core.acted();
    let slow = DriverError::TimedOut { what: "install", after: Duration::from_secs(60) };
    script.ends(&install, Ended::Done(Err(slow)));
    script.looks(&stands());
    assert_eq!(script.moves(), None, "under the same order it waits");
    script.receives(Order::Upgrade);
    script.expect("install hot 1");
}

#[test]
fn a_changed_spec_takes_hold_between_rollouts() {
    let other = AppSpec { stop_grace: Duration::from_secs(2), ..spec() };
    for (rollout, spec, takes_hold) in [
        (None, spec(), false),
        (None, other.clone(), true),
        (Case::idle().app.rollout, spec(), false),
        (Case::idle().app.rollout, other, false),
    ] {
        let mut script = Script::new(Case::idle());
        (script.case.app.rollout, script.case.app.spec) = (rollout, spec);
        assert_eq!(script.core.spec_changed(&script.state()), takes_hold, "{rollout:?}");
    }
}

/// An agent at work, in the situation of a script.
struct Working {
    script: Script,
    work: Work,
}

impl Working {
    fn new(case: Case) -> Self {
        let script = Script::new(case);
        let format = script.state().format;
        let core = Core::new(
            node(2),
            script.case.app.spec.clone(),
            "boot".to_owned(),
            script.case.ledger.clone(),
            script.case.liveness.clone(),
            script.case.memory.judge_from,
        );
        Self { script, work: Work::new(core, format) }
    }

    fn looks(&mut self) -> NextTask {
        self.work.look(&self.script.snapshot())
    }

    fn hears(&mut self, answer: TaskResult) -> NextTask {
        self.work.answer(answer, &self.script.snapshot())
    }

    /// It observes this, and goes on.
    fn sees(&mut self, seen: Observation) -> NextTask {
        let looks = self.looks();
        assert!(matches!(looks, NextTask::Begin(Task::Attempt(Attempt::Observe))), "{looks:?}");
        self.hears(TaskResult::Ended(Ended::Observed(Ok(seen))))
    }

    /// It is writing the note of an installation.
    fn about_to_install() -> Self {
        let mut working = Self::new(Case::ordered(Order::Upgrade).by(Method::Restart));
        assert_eq!(working.sees(stands()), NextTask::Begin(Task::Confirm));
        let noted = working.hears(TaskResult::Confirmed(true));
        assert!(matches!(&noted, NextTask::Begin(Task::Write(entry)) if entry.trial.is_some()), "{noted:?}");
        assert!(working.work.is_changing());
        working
    }
}

#[test]
fn an_effect_begins_once_it_is_confirmed_and_on_disk_and_is_looked_at_afterwards() {
    let mut working = Working::about_to_install();
    assert_eq!(working.looks(), NextTask::Continue, "the disk is not hurried");
    let begun = working.hears(TaskResult::Written(true));
    assert!(matches!(begun, NextTask::Begin(Task::Effect(Effect::Install { .. }))), "{begun:?}");
    let looks = working.hears(TaskResult::Ended(Ended::Done(Ok(()))));
    assert!(matches!(looks, NextTask::Begin(Task::Attempt(Attempt::Observe))), "{looks:?}");
}

#[test]
fn without_a_quorum_or_a_disk_nothing_begins() {
    let mut working = Working::new(Case::ordered(Order::Upgrade).by(Method::Restart));
    assert_eq!(working.sees(stands()), NextTask::Begin(Task::Confirm));
    assert_eq!(working.hears(TaskResult::Confirmed(false)), NextTask::Rest);
    assert!(working.work.due().is_some(), "it asks again");
    let mut working = Working::about_to_install();
    assert_eq!(working.hears(TaskResult::Written(false)), NextTask::Rest);
}

#[test]
fn an_order_that_arrives_during_a_note_removes_the_note() {
    let mut working = Working::about_to_install();
    working.script.receives(Order::Revert);
    let withdrawn = working.hears(TaskResult::Written(true));
    assert!(
        matches!(&withdrawn, NextTask::Begin(Task::Write(entry)) if entry.trial.is_none()),
        "{withdrawn:?}"
    );
}

#[test]
fn a_newer_order_ends_an_attempt_at_once_and_an_effect_after_a_while() {
    let mut working = Working::new(Case::ordered(Order::Upgrade).by(Method::Restart));
    assert_eq!(working.sees(stands()), NextTask::Begin(Task::Confirm));
    assert_eq!(working.looks(), NextTask::Continue);
    working.script.receives(Order::Revert);
    assert!(matches!(working.looks(), NextTask::Begin(Task::Attempt(_))));

    let mut working = Working::about_to_install();
    assert!(matches!(working.hears(TaskResult::Written(true)), NextTask::Begin(Task::Effect(_))));
    working.script.receives(Order::Revert);
    assert_eq!(working.looks(), NextTask::Continue);
    working.script.later(PATIENCE.as_secs());
    assert!(matches!(working.looks(), NextTask::Begin(Task::Attempt(Attempt::Observe))));
}

#[test]
fn the_agent_leaves_an_app_that_is_no_longer_placed_here() {
    let mut working = Working::new(Case::idle());
    let mut snapshot = working.script.snapshot();
    snapshot.state = ClusterState::awaited(ClusterId::from_parts(1, 1)).into();
    assert_eq!(working.work.look(&snapshot), NextTask::Leave);
    let failed = TaskResult::Ended(Ended::Done(Err(DriverError::VmGone { what: "stop" })));
    assert_eq!(working.hears(failed), NextTask::Continue, "nobody has asked for that");
}

#[test]
fn a_changed_spec_takes_hold_before_anything_else_is_done() {
    let mut case = Case::idle();
    case.app.rollout = None;
    let mut working = Working::new(case);
    let looks = working.looks();
    assert!(matches!(looks, NextTask::Begin(Task::Attempt(Attempt::Observe))), "{looks:?}");
    working.script.case.app.spec.stop_grace += Duration::from_secs(1);
    assert_eq!(working.hears(TaskResult::Ended(Ended::Observed(Ok(stands())))), NextTask::Leave);
    assert!(working.work.has_left());
}

#[test]
fn an_effect_without_an_order_has_limited_time_once_an_order_has_arrived() {
    let mut case = Case::idle();
    case.instance.repair = 1;
    let mut working = Working::new(case);
    let noted = working.sees(stands());
    assert!(matches!(noted, NextTask::Begin(Task::Write(_))), "{noted:?}");
    working.script.receives(Order::Prepare);
    let begun = working.hears(TaskResult::Written(true));
    assert!(matches!(begun, NextTask::Begin(Task::Effect(Effect::Repair { .. }))), "{begun:?}");
    assert_eq!(working.work.due(), Some(working.script.case.now + PATIENCE));
}

#[test]
fn deliberate_stops_do_not_delay_the_next_start() {
    let mut case = Case::idle().slots(Liveness::Down);
    case.app.rollout = None;
    let mut script = Script::new(case);
    for _ in 0..12 {
        script.case.app.running = true;
        script.looks(&seen(None, Some("0.1.0")));
        let start = script.expect("start");
        script.core.acted();
        script.ends(&start, Ended::Done(Ok(())));
        script.case.liveness = Liveness::Up { boot_nonce: boot("a") };
        script.case.app.running = false;
        script.looks(&stands());
        let stop = script.expect("stop");
        script.core.acted();
        script.ends(&stop, Ended::Done(Ok(())));
        script.case.liveness = Liveness::Down;
        script.later(1);
    }
}
