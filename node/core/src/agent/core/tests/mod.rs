//! Scripts for one agent: observations and results go in, actions come out.

mod ended;
mod found;
mod orders;

use super::*;
use crate::agent::ContextError;
use crate::agent::decide::tests::{Case, GENERATION, name, seen};
use crate::agent::outcome::Ended;
use crate::driver::DriverError;
use crate::ids::ClusterId;
use crate::samples::{boot, node, spec};
use crate::state::app::Order;
use crate::state::command::Applied;
use crate::state::rollout::Step;

/// 0.1.0 runs in VM boot `a`, permanent.
fn stands() -> Observation {
    seen(Some(("0.1.0", "a")), Some("0.1.0"))
}

/// 0.2.0 runs in VM boot `a`, on trial.
fn trial() -> Observation {
    seen(Some(("0.2.0", "a")), Some("0.1.0"))
}

/// An agent in the situation of a case; the script moves time and state on.
struct Script {
    case: Case,
    core: Core,
}

impl Script {
    fn new(case: Case) -> Self {
        let mut core = Core::new(
            node(2),
            spec(),
            "boot".to_owned(),
            case.ledger.clone(),
            case.liveness.clone(),
            case.memory.judge_from,
        );
        core.memory = case.memory.clone();
        Self { case, core }
    }

    fn state(&self) -> ClusterState {
        let mut state = ClusterState::awaited(ClusterId::from_parts(1, 1));
        let mut app = self.case.app.clone();
        app.instances.insert(node(2), self.case.instance.clone().into());
        state.apps.insert(app.spec.name.clone(), app);
        state.rollouts.insert(self.case.rollout.id, self.case.rollout.clone().into());
        state
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot {
            state: self.state().into(),
            health: self.case.health.clone(),
            liveness: self.case.liveness.clone(),
            contact_age: self.case.contact_age,
            differs: [].into(),
            now: self.case.now,
        }
    }

    /// A newer order arrives.
    fn receives(&mut self, order: Order) {
        let assignment = Case::ordered(order).instance.assignment.expect("it is ordered");
        let generation = Generation(GENERATION.0 + 1);
        self.case.instance.assignment = Some(Assignment { generation, ..assignment });
    }

    /// The state now has the node at this step.
    fn stands_at(&mut self, step: Step) {
        let progress = self.case.rollout.nodes.get_mut(&node(2)).expect("it takes part");
        Arc::make_mut(progress).step = step;
    }

    fn later(&mut self, seconds: u64) {
        self.case.now = self.case.now + Duration::from_secs(seconds);
    }

    /// The next action; `None` if the agent rests.
    fn moves(&mut self) -> Option<Action> {
        let snapshot = self.snapshot();
        self.core.refresh(&snapshot);
        let action = self.core.next(&snapshot).expect("the app is placed here");
        match self.core.schedule(action, snapshot.now) {
            Scheduled::Rest { .. } => None,
            Scheduled::Attempt(attempt) => Some(attempt.into()),
            Scheduled::Effect(effect) => Some(effect.into()),
        }
    }

    #[track_caller]
    fn expect(&mut self, expected: &str) -> Action {
        let action = self.moves();
        assert_eq!(action.as_ref().map(name).as_deref(), Some(expected));
        action.expect("it was compared")
    }

    #[track_caller]
    fn begins(&mut self, expected: &str) -> Effect {
        match self.expect(expected) {
            Action::Effect(effect) => effect,
            other => panic!("{other:?} changes nothing"),
        }
    }

    fn ends(&mut self, action: &Action, ended: Ended) {
        let _follow = self.core.take_in(action, ended, self.case.now, self.case.now);
    }

    /// The agent observes this.
    #[track_caller]
    fn looks(&mut self, seen: &Observation) {
        let observe = self.expect("observe");
        self.ends(&observe, Ended::Observed(Ok(seen.clone())));
    }

    /// The agent reports this, but no leader answers.
    #[track_caller]
    fn says_in_vain(&mut self, expected: &str) {
        let report = self.expect(expected);
        self.ends(&report, Ended::Answered(Err(ContextError::NoQuorum { reason: "cut off".to_owned() })));
    }

    /// The agent reports this, and the cluster accepts it.
    #[track_caller]
    fn says(&mut self, expected: &str) -> Action {
        let report = self.expect(expected);
        self.ends(&report, Ended::Answered(Ok(Ok(Applied::Done))));
        report
    }
}

#[test]
fn an_observation_is_repeated_after_half_a_minute() {
    let mut script = Script::new(Case::idle());
    script.looks(&stands());
    let snapshot = script.snapshot();
    let action = script.core.next(&snapshot).expect("the app is placed here");
    let until = Some(snapshot.now + OBSERVE_EVERY);
    assert_eq!(script.core.schedule(action, snapshot.now), Scheduled::Rest { until });
    script.later(29);
    assert_eq!(script.moves(), None);
    script.later(1);
    script.expect("observe");
}

#[test]
fn an_app_that_has_stayed_up_for_half_a_minute_has_not_failed_to_start() {
    for (stays_up, expected) in [(29, "failed VmDied"), (30, "start")] {
        let down = seen(None, Some("0.2.0"));
        let up = seen(Some(("0.2.0", "a")), Some("0.2.0"));
        let mut script = Script::new(Case::ordered(Order::Commit).slots(Liveness::Down));
        for _ in 0..3 {
            script.looks(&down);
            let start = script.expect("start");
            script.core.acted();
            script.ends(&start, Ended::Done(Ok(())));
            script.case.liveness = Liveness::Up { boot_nonce: boot("a") };
            script.looks(&up);
            script.later(stays_up);
            script.core.refresh(&script.snapshot());
            script.case.liveness = Liveness::Down;
        }
        script.looks(&down);
        script.expect(expected);
    }
}

#[test]
fn requests_without_a_quorum_are_delayed_more_and_more_until_an_answer() {
    let mut script = Script::new(Case::idle());
    let now = script.case.now;
    let milliseconds = |count| Some(now + Duration::from_millis(count));
    assert_eq!(script.core.quorum_failed(now), milliseconds(20));
    assert_eq!(script.core.quorum_failed(now), milliseconds(40));
    script.core.quorum_confirmed();
    assert_eq!(script.core.quorum_failed(now), milliseconds(20));
}

#[test]
fn an_effect_is_noted_once_and_other_notes_stay() {
    let mut script = Script::new(Case::ordered(Order::Revert).verified());
    script.looks(&trial());
    let back = script.begins("roll back by relup down");
    let noted = script.core.note(&back).expect("it was not noted before");
    assert_eq!(noted.trial, script.case.ledger.trial);
    assert!(noted.fallback_of(GENERATION).is_some());
    script.core.noted(noted.clone());
    assert_eq!(script.core.ledger(), &noted);
    assert_eq!(script.core.note(&back), None);
    assert_eq!(script.core.note(&Effect::Start), None, "there is nothing to note");
}

#[test]
fn an_effect_whose_note_could_not_be_written_waits_a_moment() {
    let mut script = Script::new(Case::ordered(Order::Upgrade));
    script.looks(&stands());
    let install = script.begins("install hot 1");
    script.core.not_noted(&install, script.case.now);
    assert_eq!(script.moves(), None);
    script.later(1);
    script.expect("install hot 1");
}

#[test]
fn an_effect_that_did_not_last_is_repeated_after_a_delay() {
    let failed = || DriverError::Failed { what: "commit", reason: "no".to_owned() };
    for said in [Ok(()), Err(failed())] {
        let mut script = Script::new(Case::ordered(Order::Commit).verified());
        script.looks(&trial());
        let commit = script.expect("commit");
        script.core.acted();
        script.ends(&commit, Ended::Done(said));
        script.looks(&trial());
        assert_eq!(script.moves(), None);
        script.later(1);
        script.expect("commit");
    }
}
