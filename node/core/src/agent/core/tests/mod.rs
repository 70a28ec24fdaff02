//! Scripts for one agent: observations and results go in, actions come out.

mod ended;
mod found;
mod orders;
mod slow;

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
fn settled() -> Observation {
    seen(Some(("0.1.0", "a")), Some("0.1.0"))
}

/// 0.2.0 runs in VM boot `a`, on trial.
fn trial() -> Observation {
    seen(Some(("0.2.0", "a")), Some("0.1.0"))
}

/// An agent set up from a `Case`. The script advances time and state.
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
            case.memory.health_from,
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
            rejoin: None,
            vm_contact: crate::instance::Contact::Normal,
            judgement: None,
            state: self.state().into(),
            health: self.case.health.clone(),
            liveness: self.case.liveness.clone(),
            contact_age: self.case.contact_age,
            differs: [].into(),
            has_permit: true,
            now: self.case.now,
        }
    }

    /// A newer order arrives.
    fn receives(&mut self, order: Order) {
        let assignment = Case::ordered(order).instance.assignment.expect("it is ordered");
        let generation = Generation(GENERATION.0 + 1);
        self.case.instance.assignment = Some(Assignment { generation, ..assignment });
    }

    /// Moves the node to this step in the state.
    fn set_step(&mut self, step: Step) {
        let progress = self.case.rollout.nodes.get_mut(&node(2)).expect("it takes part");
        Arc::make_mut(progress).step = step;
    }

    fn later(&mut self, seconds: u64) {
        self.case.now = self.case.now + Duration::from_secs(seconds);
    }

    /// The next action, or `None` if the agent waits.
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
    fn observes(&mut self, seen: &Observation) {
        let observe = self.expect("observe");
        self.ends(&observe, Ended::Observed(Ok(seen.clone())));
    }

    /// The agent reports this, but no leader responds.
    #[track_caller]
    fn fails_to_report(&mut self, expected: &str) {
        let report = self.expect(expected);
        self.ends(&report, Ended::Answered(Err(ContextError::NoQuorum { reason: "cut off".into() })));
    }

    /// The agent reports this, and the cluster accepts it.
    #[track_caller]
    fn reports(&mut self, expected: &str) -> Action {
        let report = self.expect(expected);
        self.ends(&report, Ended::Answered(Ok(Ok(Applied::Done))));
        report
    }
}

#[test]
fn an_observation_is_repeated_after_half_a_minute() {
    let mut script = Script::new(Case::idle());
    script.observes(&settled());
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
        let mut script = Script::new(Case::ordered(Order::Commit).liveness(Liveness::Down));
        for _ in 0..3 {
            script.observes(&down);
            let start = script.expect("start");
            script.core.acted();
            script.ends(&start, Ended::Done(Ok(())));
            script.case.liveness = Liveness::Up { boot_nonce: boot("a") };
            script.observes(&up);
            script.later(stays_up);
            script.core.refresh(&script.snapshot());
            script.case.liveness = Liveness::Down;
        }
        script.observes(&down);
        script.expect(expected);
    }
}

#[test]
fn requests_without_a_quorum_back_off_until_one_succeeds() {
    let mut script = Script::new(Case::idle());
    let now = script.case.now;
    let milliseconds = |count| Some(now + Duration::from_millis(count));
    assert_eq!(script.core.quorum_failed(now), milliseconds(20));
    assert_eq!(script.core.quorum_failed(now), milliseconds(40));
    script.core.quorum_confirmed();
    assert_eq!(script.core.quorum_failed(now), milliseconds(20));
}

#[test]
fn an_effect_is_recorded_once_and_other_records_are_kept() {
    let mut script = Script::new(Case::ordered(Order::Revert).verified());
    script.observes(&trial());
    let back = script.begins("roll back by relup down");
    let noted = script.core.note(&back).expect("it is not recorded yet");
    assert_eq!(noted.trial, script.case.ledger.trial);
    assert!(noted.fallback_of(GENERATION).is_some());
    script.core.noted(noted.clone());
    assert_eq!(script.core.ledger(), &noted);
    assert_eq!(script.core.note(&back), None);
    assert_eq!(script.core.note(&Effect::Start), None, "there is nothing to record");
}

#[test]
fn an_effect_that_could_not_be_recorded_is_delayed() {
    let mut script = Script::new(Case::ordered(Order::Upgrade));
    script.observes(&settled());
    let install = script.begins("install hot 1");
    script.core.not_noted(&install, script.case.now);
    assert_eq!(script.moves(), None);
    script.later(1);
    script.expect("install hot 1");
}

#[test]
fn an_effect_that_did_not_last_is_repeated_after_a_delay() {
    let failed = || DriverError::Failed { what: "commit", reason: "no".into() };
    for result in [Ok(()), Err(failed())] {
        let mut script = Script::new(Case::ordered(Order::Commit).verified());
        script.observes(&trial());
        let commit = script.expect("commit");
        script.core.acted();
        script.ends(&commit, Ended::Done(result));
        script.observes(&trial());
        assert_eq!(script.moves(), None);
        script.later(1);
        script.expect("commit");
    }
}
