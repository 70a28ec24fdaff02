//! Table tests: each combination of order, ledger and observation produces one action.

mod committed;
mod forward;
mod gates;
mod orphan;
mod overlap;
mod peers;
mod prepare;
mod revert;

use super::decide;
use super::input::Input;
use crate::agent::action::{Action, Attempt, Effect};
use crate::agent::ledger::{LedgerEntry, Trial, TrialProgress};
use crate::agent::memory::Memory;
use crate::clock::Monotonic;
use crate::driver::{Condition, Liveness, Method, Observation, Running};
use crate::gates::{Judgement, Rejoin};
use crate::health::{Health, Verdict};
use crate::ids::{Generation, PlanId, RolloutId};
use crate::samples::{app, boot, node, revision, spec, told, version};
use crate::state::app::{App, Assignment, Instance, Order};
use crate::state::command::Report;
use crate::state::rollout::purpose::Purpose;
use crate::state::rollout::{
    Elapsed, Exemptions, NodeProgress, Notes, Phase, Plan, PlanStep, Rollout, Stage, Step, Turn,
};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const ROLLOUT: RolloutId = RolloutId(1);
pub(crate) const GENERATION: Generation = Generation(5);
pub(crate) const BAKE: Duration = Duration::from_secs(10);

/// Node 2 of 3, upgrading from 0.1.0 to 0.2.0, 100 seconds after its daemon started.
pub(crate) struct Case {
    pub(crate) app: App,
    pub(crate) instance: Instance,
    pub(crate) rollout: Rollout,
    pub(crate) ledger: LedgerEntry,
    pub(crate) memory: Memory,
    pub(crate) observation: Option<Observation>,
    pub(crate) observed_at: Monotonic,
    pub(crate) liveness: Liveness,
    pub(crate) health: Health,
    pub(crate) judgement: Option<Judgement>,
    pub(crate) rejoin: Option<Rejoin>,
    pub(crate) contact_age: Duration,
    pub(crate) now: Monotonic,
}

pub(crate) fn at(seconds: u64) -> Monotonic {
    Monotonic::from_start(Duration::from_secs(seconds))
}

static NO_DIFFERENCE: BTreeSet<String> = BTreeSet::new();

/// The condition follows from the two versions.
pub(crate) fn seen(running: Option<(&str, &str)>, permanent: Option<&str>) -> Observation {
    let condition = match (running, permanent) {
        (Some((running, _)), Some(permanent)) if running == permanent => Condition::Clean,
        (Some(_), _) => Condition::Trial,
        (None, Some(_)) => Condition::Stopped,
        (None, None) => Condition::Absent,
    };
    let running = match running {
        Some((running, nonce)) => Running::Up { version: version(running).into(), boot_nonce: boot(nonce) },
        None => Running::Down,
    };
    Observation { permanent: permanent.map(|at| version(at).into()), running, condition, old_instance: None }
}

pub(crate) fn torn(mut seen: Observation) -> Observation {
    seen.condition = Condition::HalfEnvironment { detail: "env of 0.2.0".to_owned() };
    seen
}

impl Case {
    /// No order. 0.1.0 runs in VM boot `a`, permanent and healthy, as the cluster knows.
    pub(crate) fn idle() -> Self {
        let mut spec = spec();
        spec.upgrade.bake = BAKE;
        let steps = (1..=3).map(|number| PlanStep {
            node: node(number),
            from: Some(revision("0.1.0")),
            method: Method::Hot,
            because: told(""),
            rollback: vec![],
            canary: false,
            skip: None,
        });
        let plan = Plan {
            id: PlanId(1),
            app: app(),
            basis: 1,
            to: revision("0.2.0"),
            steps: steps.collect(),
            purpose: Purpose::Roll,
            made_by: told(""),
            made_at: Timestamp::UNIX_EPOCH,
            leaving: vec![],
            runs_tasks: false,
            exemptions: Exemptions::default(),
            proposal: None,
        };
        let progress = NodeProgress {
            position: 1,
            method: Method::Hot,
            touched: None,
            had_its_turn: false,
            harms: Vec::new(),
            has_failed: false,
            failing: None,
            orphaned: false,
            step: Step::Planned,
            checks: vec![],
            notes: Notes::default(),
        };
        let rollout = Rollout {
            id: ROLLOUT,
            plan: plan.into(),
            spec: spec.clone(),
            previous: None,
            sequence: 1,
            phase: Phase::Rolling,
            paused: None,
            promoted: false,
            nodes: BTreeMap::from([(node(2), progress.into())]),
            elapsed: Elapsed::default(),
            started_by: told(""),
            started_at: Timestamp::UNIX_EPOCH,
            ended_at: None,
            failing_first: false,
            watches_peers: false,
            spec_restored: None,
            task_mode: Default::default(),
            tasks: vec![],
        };
        let observation = seen(Some(("0.1.0", "a")), Some("0.1.0"));
        let instance = Instance {
            settled: Some(revision("0.1.0")),
            observed: Some(observation.clone()),
            healthy: Some(true),
            ..Instance::default()
        };
        Self {
            app: App {
                spec,
                basis: 1,
                current: None,
                running: true,
                rollout: Some(ROLLOUT),
                instances: BTreeMap::new(),
                variables: BTreeMap::new(),
                settings: BTreeMap::new(),
                history: vec![],
                committed: Arc::default(),
                removal: None,
                freeze: None,
                late_crashes: Vec::new(),
                site_failure: None,
                stuck_replacement: None,
                learned: Default::default(),
                placement: Arc::default(),
                schedules: BTreeMap::new(),
                spec_trial: None,
                maintenance: None,
                https: Default::default(),
                listed: Default::default(),
                cluster: None,
                secrets: BTreeMap::new(),
                task: None,
            },
            instance,
            rollout,
            ledger: LedgerEntry::default(),
            memory: Memory::new(at(50)),
            observation: Some(observation),
            observed_at: at(100),
            liveness: Liveness::Up { boot_nonce: boot("a") },
            health: Health {
                boot_nonce: Some(boot("a")),
                judged_at: at(99),
                failing_since: None,
                is_unanswered: false,
                verdict: healthy(60),
            },
            judgement: None,
            rejoin: None,
            contact_age: Duration::ZERO,
            now: at(100),
        }
    }

    pub(crate) fn ordered(order: Order) -> Self {
        let mut case = Self::idle();
        case.instance.assignment = Some(Assignment {
            generation: GENERATION,
            rollout: ROLLOUT,
            order,
            from: Some(revision("0.1.0")),
            to: revision("0.2.0"),
            method: Method::Hot,
            position: 1,
        });
        case.memory.switch_order(Some(GENERATION));
        let step = match order {
            Order::Prepare => Step::Preparing { generation: GENERATION, cannot_fetch: None },
            Order::Upgrade => Step::Upgrading { generation: GENERATION, stage: Stage::Assigned },
            Order::Drain => Step::Draining { generation: GENERATION, boot_nonce: boot("a") },
            Order::Commit => Step::Committing { generation: GENERATION, turn: Turn::Given },
            Order::Revert => Step::Reverting { generation: GENERATION, turn: Turn::Given, tried: vec![] },
        };
        case.rollout.phase = match order {
            Order::Prepare => Phase::Preparing,
            Order::Upgrade => Phase::Rolling,
            Order::Drain => Phase::Committing { decided: false },
            Order::Commit => Phase::Committing { decided: true },
            Order::Revert => {
                Phase::Reverting { reason: crate::state::rollout::HaltReason::Orphaned { node: node(1) } }
            }
        };
        case.at(step)
    }

    /// A first installation: nothing is installed yet.
    pub(crate) fn first(mut self) -> Self {
        let assignment = self.instance.assignment.as_mut().unwrap();
        (assignment.from, assignment.method) = (None, Method::First);
        self.liveness = Liveness::Down;
        self.sees(seen(None, None))
    }

    pub(crate) fn by(mut self, method: Method) -> Self {
        self.instance.assignment.as_mut().unwrap().method = method;
        self
    }

    pub(crate) fn at(mut self, step: Step) -> Self {
        std::sync::Arc::make_mut(self.rollout.nodes.get_mut(&node(2)).unwrap()).step = step;
        self
    }

    /// The node's first order to upgrade.
    pub(crate) fn touched(mut self, by: Generation) -> Self {
        std::sync::Arc::make_mut(self.rollout.nodes.get_mut(&node(2)).unwrap()).touched = Some(by);
        self
    }

    /// The cluster knows that the node is baking.
    pub(crate) fn baking(self) -> Self {
        self.at(Step::Upgrading { generation: GENERATION, stage: Stage::Baking })
    }

    /// The cluster has these notes.
    pub(crate) fn note(&mut self, notes: Notes) {
        std::sync::Arc::make_mut(self.rollout.nodes.get_mut(&node(2)).unwrap()).notes = notes;
    }

    pub(crate) fn in_phase(mut self, phase: Phase) -> Self {
        self.rollout.phase = phase;
        self
    }

    /// Observed now, and known to the cluster.
    pub(crate) fn sees(mut self, seen: Observation) -> Self {
        self.instance.observed = Some(seen.clone());
        self.observation = Some(seen);
        self
    }

    pub(crate) fn unobserved(mut self) -> Self {
        self.observation = None;
        self
    }

    pub(crate) fn liveness(mut self, liveness: Liveness) -> Self {
        self.liveness = liveness;
        self
    }

    pub(crate) fn trial(mut self, progress: TrialProgress) -> Self {
        self.ledger.trial = Some(Trial {
            rollout: ROLLOUT,
            generation: GENERATION,
            attempt: 1,
            crashes: 0,
            method: self.instance.assignment.as_ref().map_or(Method::Hot, |order| order.method),
            boot_before: Some(boot("a")),
            was_healthy: true,
            host_boot: "boot".to_owned(),
            progress,
            measured: None,
        });
        self
    }

    /// 0.2.0 is on trial in VM boot `a`: verified, healthy since second 60, evaluated since second 50.
    pub(crate) fn verified(self) -> Self {
        let mut case = self
            .trial(TrialProgress::Verified { boot_nonce: boot("a") })
            .sees(seen(Some(("0.2.0", "a")), Some("0.1.0")));
        case.memory.boot_seen = true;
        // No process lingers after the bake, unless a test says so.
        let is_upgrading = case.instance.assignment.as_ref().is_some_and(|one| one.order == Order::Upgrade);
        case.memory.drained = is_upgrading.then(|| boot("a"));
        case
    }

    pub(crate) fn with_health(mut self, verdict: Verdict) -> Self {
        self.health.verdict = verdict;
        self.instance.healthy = self.health.flag();
        self
    }

    pub(crate) fn said(mut self, report: Report) -> Self {
        self.memory.answered = Some(report);
        self
    }

    pub(crate) fn input(&self) -> Input<'_> {
        Input {
            rejoin: self.rejoin.as_ref(),
            state: crate::instance::InstanceState::of(
                &self.liveness,
                crate::instance::Contact::Normal,
                &self.health,
            ),
            judgement: self.judgement.as_ref(),
            waits_for_catch_up: false,
            lacks_lease: false,
            node: node(2),
            app: &self.app,
            instance: &self.instance,
            rollout: Some(&self.rollout),
            ledger: &self.ledger,
            memory: &self.memory,
            observation: self.observation.as_ref(),
            observed_at: self.observation.as_ref().map(|_| self.observed_at),
            liveness: &self.liveness,
            health: &self.health,
            contact_age: self.contact_age,
            differs: &NO_DIFFERENCE,
            shares_root: false,
            host_boot: "boot",
            now: self.now,
        }
    }

    pub(crate) fn decide(&self) -> Action {
        decide(&self.input())
    }

    /// The next action, with its most important detail.
    pub(crate) fn name(&self) -> String {
        name(&self.decide())
    }
}

pub(crate) fn healthy(since: u64) -> Verdict {
    Verdict::Healthy { since: at(since) }
}

pub(crate) fn unhealthy() -> Verdict {
    Verdict::Unhealthy { check: "http".to_owned(), reason: "500".to_owned() }
}

pub(crate) fn name(action: &Action) -> String {
    let report = |report: &Report| match report {
        Report::Failed { failure } => {
            let kind = format!("{failure:?}");
            format!("failed {}", kind.split_whitespace().next().unwrap())
        }
        Report::Stage { stage } => format!("stage {stage:?}"),
        other => format!("{other:?}").split_whitespace().next().unwrap().to_owned(),
    };
    match action {
        Action::Effect(Effect::Install { trial, .. }) => {
            format!("install {} {}", trial.method, trial.attempt)
        }
        Action::Effect(Effect::RollBack { strategy, .. }) => format!("roll back by {strategy}"),
        Action::Attempt(Attempt::Report { report: said, .. }) => report(said),
        Action::Wait { reason, .. } => format!("wait for {reason:?}"),
        Action::Attempt(attempt) => first_word(&format!("{attempt:?}")),
        Action::Effect(effect) => first_word(&format!("{effect:?}")),
    }
}

fn first_word(text: &str) -> String {
    text.split_whitespace().next().unwrap().to_lowercase()
}
