//! A cluster with the real state and decisions, and simulated nodes.

// The daemon's tests include this file by its path, too.
#[path = "recorder.rs"]
mod recorder;

use jiff::Timestamp;
use recorder::Recorder;
use relupd_core::driver::{Condition, Method, Observation, Running};
use relupd_core::format::Format;
use relupd_core::ids::{
    BootNonce, CommandId, NodeId, PlanId, ReleaseVersion, RolloutId, SettingsId, TokenId,
};
use relupd_core::rollout::{Assessment, UNREACHABLE_AFTER, View, plan, step};
use relupd_core::samples;
pub use relupd_core::samples::{admission, app, node, release, revision, version};
pub use relupd_core::spec::*;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::Order;
use relupd_core::state::command::{Admission, Applied, Command, Decision, Entry, Report};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::task::{Printed, TaskEnd, TaskOrder, TaskReport};
use relupd_core::state::rollout::{Elapsed, Failure, Phase, Rollout, Stage, Step, Turn};
use relupd_core::state::{ClusterState, Outcome};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The format of 0.1.0. Tests of a raise start from it, but run no rollout in it.
pub const FORMAT_1: Format = Format(1);

/// The revision of a world that was settled in the newest format, where the first plan deploys the settings.
pub fn first_revision(text: &str) -> RevisionId {
    release(text).with(SettingsId(1))
}

pub struct World {
    pub state: ClusterState,
    pub silence: BTreeMap<NodeId, Duration>,
    pub elapsed: Elapsed,
    pub stalled: BTreeMap<NodeId, Duration>,
    /// How nodes react to orders that they do not simply obey.
    pub misbehave: BTreeMap<(NodeId, &'static str), Misbehaviour>,
    commands: u128,
    recorder: Option<Recorder>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misbehaviour {
    Fails,
    Silent,
    /// Its trial was lost, and it makes no progress in its turn.
    NeverUp,
}

/// The spec of the tests: a canary of one node.
pub fn spec() -> AppSpec {
    let mut spec = samples::spec();
    spec.upgrade.canary = 1;
    spec
}

impl World {
    /// A cluster with 0.1.0 on every node, and 0.2.0 in the catalog with relups up and down.
    pub fn settled(nodes: u64, spec: AppSpec) -> Self {
        let mut world = Self::empty(nodes, spec);
        let rollout = world.start("0.1.0");
        world.run(rollout);
        assert_eq!(world.rollout(rollout).phase, Phase::Completed);
        world
    }

    /// A cluster that runs nothing.
    pub fn empty(nodes: u64, spec: AppSpec) -> Self {
        Self::in_format(Format::NEWEST, nodes, spec)
    }

    pub fn in_format(format: Format, nodes: u64, spec: AppSpec) -> Self {
        let mut world = Self {
            state: ClusterState { format, ..samples::genesis() },
            silence: BTreeMap::new(),
            elapsed: Elapsed::default(),
            stalled: BTreeMap::new(),
            misbehave: BTreeMap::new(),
            commands: 0,
            recorder: Recorder::from_environment(),
        };
        // Daemons of that format: the state contains what each node reads.
        world.state.nodes.values_mut().for_each(|node| Arc::make_mut(node).reads = format);
        for number in 2..=nodes {
            world.join(number);
        }
        for number in 1..=nodes {
            world.silence.insert(node(number), Duration::ZERO);
            // The leader has listened for a while.
            world.stalled.insert(node(number), UNREACHABLE_AFTER);
        }
        world.push("0.1.0", &[]);
        world.push("0.2.0", &["0.1.0"]);
        world.apply(Command::ApplyApp { spec }).unwrap();
        world.observe_all();
        world
    }

    /// Settles each node on its version, as earlier rollouts may have left it. The app is committed to the
    /// version of the first node.
    pub fn with_releases(format: Format, spec: AppSpec, versions: &[Option<ReleaseVersion>]) -> Self {
        let mut world = Self::in_format(format, u64::try_from(versions.len()).unwrap(), spec);
        for version in versions.iter().flatten() {
            if world.state.release(&"shop".parse().unwrap(), version).is_err() {
                world.push(version.as_str(), &[]);
            }
        }
        let settings = match versions.first() {
            Some(Some(first)) if format != FORMAT_1 => world.install(first),
            _ => SettingsId::UNNUMBERED,
        };
        let settled =
            |version: &Option<ReleaseVersion>| version.as_ref().map(|at| release(at.as_str()).with(settings));
        let app = world.state.apps.get_mut(&app()).unwrap();
        app.current = versions.first().and_then(settled);
        for (instance, version) in app.instances.values_mut().zip(versions) {
            let instance = std::sync::Arc::make_mut(instance);
            instance.settled = settled(version);
            instance.observed = None;
            if instance.settled != app.current {
                instance.catch_up_failed.clone_from(&app.current);
            }
        }
        world
    }

    /// Runs the app's first rollout, whatever its policy would wait for. Returns the settings that it deployed.
    fn install(&mut self, version: &ReleaseVersion) -> SettingsId {
        let wanted = self.state.apps[&app()].spec.clone();
        self.apply(Command::ApplyApp { spec: AppSpec { upgrade: spec().upgrade, ..wanted.clone() } })
            .unwrap();
        let rollout = self.start(version.as_str());
        self.run(rollout);
        assert_eq!(self.rollout(rollout).phase, Phase::Completed);
        self.apply(Command::ApplyApp { spec: wanted }).unwrap();
        self.state.apps[&app()].current.as_ref().unwrap().revision().settings
    }

    pub fn issue_token(&mut self, number: u64) -> TokenId {
        let token = samples::token(number);
        let id = token.id;
        self.apply(Command::IssueToken { token }).unwrap();
        id
    }

    pub fn join(&mut self, number: u64) {
        let id = self.issue_token(number);
        self.apply(Command::AdmitNode {
            token: id,
            node: Admission { reads: self.state.format, ..admission(number) },
        })
        .unwrap();
        self.silence.insert(node(number), Duration::ZERO);
    }

    pub fn push(&mut self, text: &str, hot: &[&str]) {
        self.apply(Command::RegisterRelease { release: samples::pushed(text, hot), replaces: false })
            .unwrap();
    }

    pub fn apply(&mut self, command: Command) -> Outcome {
        self.apply_at(Timestamp::UNIX_EPOCH, command)
    }

    pub fn apply_at(&mut self, at: Timestamp, command: Command) -> Outcome {
        self.commands += 1;
        let entry = Entry {
            id: CommandId::from_parts(0, self.commands),
            actor: Actor::Operator("test".to_owned()),
            at,
            command,
        };
        let outcome = match &mut self.recorder {
            Some(recorder) => recorder.apply(&mut self.state, &entry),
            None => self.state.apply(&entry),
        };
        assert_eq!(self.state.violations(), vec![]);
        outcome
    }

    pub fn plan(&mut self, text: &str) -> Result<PlanId, Rejection> {
        let draft = plan::draft(&self.state, &app(), &plan::Goal::Version(version(text)))?;
        match self.apply(draft.into_command())? {
            Applied::Plan(id) => Ok(id),
            other => panic!("{other:?}"),
        }
    }

    pub fn start(&mut self, text: &str) -> RolloutId {
        let plan = self.plan(text).unwrap();
        self.start_plan(plan).unwrap()
    }

    pub fn start_plan(&mut self, plan: PlanId) -> Result<RolloutId, Rejection> {
        self.elapsed = Elapsed::default();
        match self.apply(Command::StartRollout { plan })? {
            Applied::Rollout(id) => Ok(id),
            other => panic!("{other:?}"),
        }
    }

    pub fn rollout(&self, id: RolloutId) -> &Rollout {
        &self.state.rollouts[&id]
    }

    pub fn step_of(&self, id: RolloutId, number: u64) -> &Step {
        &self.rollout(id).nodes[&node(number)].step
    }

    pub fn assess(&self, id: RolloutId) -> Assessment {
        let rollout = self.rollout(id);
        let view = View::new(&self.state, rollout, &self.silence, self.elapsed, &self.stalled).unwrap();
        step(&view)
    }

    /// Applies the decisions that are due, or else one answer of every node. False if nothing changed.
    pub fn tick(&mut self, id: RolloutId) -> bool {
        let decisions = self.assess(id).decisions;
        if decisions.is_empty() {
            return self.answer_all();
        }
        for decision in &decisions {
            // A turn resets the node's timer.
            if let Decision::GiveTurn { node } = decision {
                self.stalled.remove(node);
            }
        }
        let sequence = self.rollout(id).sequence;
        self.apply(Command::Decide { rollout: id, sequence, decisions }).unwrap();
        true
    }

    /// Runs until nothing changes; one more step must change nothing, too.
    pub fn run(&mut self, id: RolloutId) {
        self.run_until(id, |_| false);
        let before = self.state.clone();
        assert!(!self.tick(id));
        assert_eq!(before, self.state, "one more step changed something");
    }

    pub fn run_until(&mut self, id: RolloutId, done: impl Fn(&Rollout) -> bool) {
        for _ in 0..1000 {
            if done(self.rollout(id)) || !self.tick(id) {
                return;
            }
        }
        panic!("no end: {:?}", self.rollout(id));
    }

    /// Runs the rollout until it ends without this node, which has become unreachable.
    pub fn run_without(&mut self, id: RolloutId, number: u64) {
        self.run(id);
        let deadline = self.rollout(id).spec.upgrade.rollout_deadline;
        self.elapsed.rollout = deadline;
        self.silence.insert(node(number), deadline);
        self.stalled.insert(node(number), deadline);
        self.run(id);
    }

    pub fn catch_up(&mut self) -> Option<RolloutId> {
        let draft = plan::catch_ups(&self.state, &self.silence).next()?;
        let Applied::Plan(plan) = self.apply(draft.into_command()).unwrap() else { panic!() };
        Some(self.start_plan(plan).unwrap())
    }

    fn answer_all(&mut self) -> bool {
        let nodes: Vec<NodeId> = self.state.present_nodes().map(|record| record.id).collect();
        let mut moved = self.run_task();
        for node in nodes {
            moved |= self.answer(node);
        }
        self.observe_all() || moved
    }

    /// Every task succeeds.
    fn run_task(&mut self) -> bool {
        let Some(TaskOrder { id, node, .. }) = self.state.apps[&app()].task.clone() else { return false };
        let (printed, end) = (Printed::default(), Some(TaskEnd::Done));
        self.apply(Command::ReportTask(TaskReport { node, app: app(), id, printed, end })).unwrap();
        true
    }

    fn answer(&mut self, node: NodeId) -> bool {
        let instance = self.state.apps[&app()].instances.get(&node);
        let Some(assignment) = instance.and_then(|one| one.assignment.clone()) else { return false };
        let step = self.state.rollouts[&assignment.rollout].nodes[&node].step.clone();
        let silent = self.silence.get(&node).is_some_and(|silent| !silent.is_zero());
        let misbehaviour = self.misbehave.get(&(node, assignment.order.verb())).copied();
        if silent || misbehaviour == Some(Misbehaviour::Silent) {
            return false;
        }
        let fails = misbehaviour == Some(Misbehaviour::Fails);
        let nonce = || BootNonce(format!("boot of {node}"));
        let failure = || Failure::Health { check: "http".to_owned(), reason: "500".to_owned() };
        let report = match (assignment.order, step) {
            (Order::Prepare, Step::Preparing { .. }) => {
                Report::Prepared { method: assignment.method, checks: vec![] }
            }
            (Order::Upgrade, Step::Upgrading { stage: Stage::Assigned, .. }) => {
                Report::Stage { stage: Stage::Installing }
            }
            (Order::Upgrade, Step::Upgrading { .. }) if fails => Report::Failed { failure: failure() },
            (Order::Upgrade, Step::Upgrading { .. }) => Report::Healthy { boot_nonce: nonce() },
            (Order::Drain, Step::Draining { .. }) => Report::ReadyToCommit { boot_nonce: nonce() },
            (Order::Commit, Step::Committing { turn: Turn::NotAsked, .. })
                if misbehaviour == Some(Misbehaviour::NeverUp) =>
            {
                Report::AskTurn
            }
            (Order::Revert, Step::Reverting { turn: Turn::NotAsked, .. }) => Report::AskTurn,
            (Order::Commit | Order::Revert, step) if step.turn() == Some(Turn::Asked) => return false,
            (Order::Commit, Step::Committing { .. }) if misbehaviour == Some(Misbehaviour::NeverUp) => {
                return false;
            }
            (Order::Commit, Step::Committing { .. }) if fails => Report::Failed { failure: failure() },
            (Order::Commit, Step::Committing { .. }) => Report::Committed,
            (Order::Revert, Step::Reverting { .. }) if fails => Report::RevertFailed { tried: vec![] },
            (Order::Revert, Step::Reverting { .. }) => Report::Reverted { by: None, tried: vec![] },
            _ => return false,
        };
        let generation = assignment.generation;
        self.apply(Command::Report { node, app: app(), generation, report }).unwrap();
        true
    }

    /// Every reachable node reports that it runs its settled release, healthy.
    pub fn observe_all(&mut self) -> bool {
        let instances = self.state.apps[&app()].instances.clone();
        let mut moved = false;
        for (node, instance) in instances {
            let idle = instance.assignment.is_none();
            if instance.observed.is_none() && idle && self.silence.get(&node) == Some(&Duration::ZERO) {
                let observation = observation(instance.settled.as_ref());
                let healthy = instance.settled.as_ref().map(|_| true);
                self.apply(Command::Observe {
                    node,
                    app: app(),
                    observation,
                    healthy,
                    noted: None,
                    differs: [].into(),
                })
                .unwrap();
                moved = true;
            }
        }
        moved
    }
}

pub fn observation(settled: Option<&RevisionId>) -> Observation {
    match settled {
        None => Observation {
            permanent: None,
            running: Running::Down,
            condition: Condition::Absent,
            old_instance: None,
        },
        Some(settled) => Observation {
            permanent: Some(settled.revision()),
            running: Running::Up { version: settled.revision(), boot_nonce: BootNonce("b".to_owned()) },
            condition: Condition::Clean,
            old_instance: None,
        },
    }
}

pub fn methods(world: &World, plan: PlanId) -> Vec<Method> {
    world.state.plans[&plan].steps.iter().map(|step| step.method).collect()
}
