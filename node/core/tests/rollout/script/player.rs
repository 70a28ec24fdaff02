//! Plays a script line by line.

use super::hosts::{Fault, Host, answer_all, parse};
use super::transcript::Transcript;
use crate::settings::raise_format;
use crate::world::{FORMAT_1, World, app, node, spec, version};
use relupd_core::clock::Monotonic;
use relupd_core::duration;
use relupd_core::format::Format;
use relupd_core::rollout::arrange::Skips;
use relupd_core::rollout::plan::{self, Draft, Goal};
use relupd_core::rollout::reconciler::{Review, Timers};
use relupd_core::spec::{self, AppSpec, ExplicitRefusals};
use relupd_core::state::ClusterState;
use relupd_core::state::command::{Applied, Command};
use relupd_core::state::node::Drain;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::harm::{Harm, Symptom};
use relupd_core::state::rollout::{
    AbortMode, Exemptions, NodeProgress, Phase, Proposal, Rollout, Stage, Step,
};
use relupd_core::words;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub struct Player {
    world: World,
    hosts: BTreeMap<u64, Host>,
    policy: Vec<String>,
    health: Vec<String>,
    /// Those of the next plan.
    exemptions: Exemptions,
    /// What a deploy would read from the file that has this policy.
    explicit: ExplicitRefusals,
    /// The variables that `nodes` starts with.
    environment: BTreeMap<String, String>,
    timers: Timers,
    now: Monotonic,
    /// Nodes that the leader cannot reach, and since when.
    silent_since: BTreeMap<u64, Monotonic>,
    transcript: Transcript,
    origin: Origin,
}

/// How the cluster came to the format that it writes.
#[derive(Clone, Copy)]
pub enum Origin {
    CreatedIn(Format),
    /// Created in format 1 and raised after the app was installed, so the app runs with the settings `s0`.
    RaisedTo(Format),
}

pub struct Played {
    pub transcript: String,
    pub end: ClusterState,
}

impl Player {
    pub fn play(name: &str, script: &str, origin: Origin) -> Played {
        let mut player = Self {
            world: World::empty(1, spec()),
            hosts: BTreeMap::new(),
            policy: Vec::new(),
            health: Vec::new(),
            exemptions: Exemptions::default(),
            explicit: ExplicitRefusals::default(),
            environment: BTreeMap::new(),
            timers: Timers::default(),
            now: Monotonic::default(),
            silent_since: BTreeMap::new(),
            transcript: Transcript::default(),
            origin,
        };
        player.transcript.forget(&player.world);
        for (number, line) in (1..).zip(script.lines()) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            player.transcript.command(line);
            if player.obey(line).is_none() {
                panic!("{name}.txt, line {number}: not understood: {line}");
            }
            player.transcript.catch_up(&player.world);
        }
        player.run_until("the end", |_| false);
        let before = player.world.state.clone();
        assert!(!player.tick(), "{name}: one more step");
        assert_eq!(before, player.world.state, "{name}: one more step changed something");
        player.show_hosts();
        Played { transcript: player.transcript.end(&player.world), end: player.world.state }
    }

    fn obey(&mut self, line: &str) -> Option<()> {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["policy", ..] => self.policy.push(line.strip_prefix("policy")?.trim().to_owned()),
            ["health", ..] => self.health.push(line.strip_prefix("health")?.trim().to_owned()),
            ["next", "plan", "migrates"] => self.exemptions.migrates = true,
            ["next", "plan", "allows", "downtime"] => self.exemptions.allows_downtime = true,
            ["drain", name] => {
                let drain = Drain { until: None, keeps_apps: false };
                self.try_to(Command::DrainNode { node: node(numbered(name)?), drain, unavailable: None });
            }
            ["advice"] => self.advice(),
            [name, "reports", "an", "exit"] => self.report_exit(numbered(name)?, true),
            [name, "reports", "its", "recovery"] => self.report_exit(numbered(name)?, false),
            ["spec", key, "=", value @ ..] => self.change_spec(key, &value.join(" ")),
            ["nodes", versions @ ..] => self.begin(versions)?,
            ["release", text, "by", "restart"] => self.world.push(text, &[]),
            ["release", text, "hot", "from", from @ ..] => self.world.push(text, from),
            ["start", "settings"] => self.start_revision(&Goal::Settings),
            ["start", text] => self.start(&Goal::Version(version(text))),
            ["deploy", text, skipped @ ..] => self.deploy(text, skipped)?,
            ["restart"] => self.start_revision(&Goal::Restart { only: None }),
            ["restart", name] => self.start_revision(&Goal::Restart { only: Some(node(numbered(name)?)) }),
            ["rollback"] => self.start_revision(&Goal::PREVIOUS),
            ["run"] => self.run_until(line, |_| false),
            ["at", moment] => self.reach(moment)?,
            ["time", text] => {
                self.now = self.now + duration::parse(text).ok()?;
                while self.decide() {}
            }
            ["leader", "changes"] => {
                self.timers = Timers::default();
                self.silent_since.values_mut().for_each(|since| *since = self.now);
                self.update_view();
            }
            ["why"] => self.why(),
            ["pause"] => self.order(|rollout| Command::Pause { rollout }),
            ["resume"] => self.order(|rollout| Command::Resume { rollout }),
            ["promote"] => self.order(|rollout| Command::Promote { rollout }),
            ["abort", "hold"] => self.abort(AbortMode::Hold),
            ["abort", "revert"] => self.abort(AbortMode::Revert),
            ["remove", name] => {
                let node = node(numbered(name)?);
                self.try_to(Command::RemoveNode { node, unavailable: None });
                self.hosts.remove(&numbered(name)?);
            }
            ["join", name] => {
                self.world.join(numbered(name)?);
                self.hosts.insert(numbered(name)?, Host::on(None));
            }
            [name, event @ ..] => self.happen(numbered(name)?, event)?,
            [] => return None,
        }
        Some(())
    }

    fn happen(&mut self, number: u64, event: &[&str]) -> Option<()> {
        let now = self.now;
        let host = self.hosts.get_mut(&number)?;
        match event {
            ["dies"] => {
                host.reachable = false;
                self.silent_since.insert(number, now);
            }
            ["is", "back"] => {
                host.reachable = true;
                self.silent_since.remove(&number);
            }
            ["cannot", "run", text] => host.cannot_run(version(text)),
            ["reboots"] => host.reboots(),
            ["takes", "itself", "back"] => host.rolls_back_as_orphan(),
            ["is", "sick"] => host.healthy = Some(false),
            ["is", "well"] => {
                host.healthy = Some(true);
                host.faults.clear();
                host.sick_on = None;
                host.warms_up_on = None;
            }
            ["warms", "up", "on", text] => host.warms_up_on = Some(version(text)),
            ["is", "sick", "on", text] => host.sick_on = Some(version(text)),
            ["is", "unknown"] => host.healthy = None,
            ["cannot", "fetch"] => {
                host.faults.insert("prepare".to_owned(), Fault::CannotFetch);
            }
            ["hangs", "when", "ordered", "to", verb @ ..] => {
                host.faults.insert(verb.join(" "), Fault::Hangs);
            }
            ["fails", "when", "ordered", "to", rest @ ..] => {
                let rest = rest.join(" ");
                let (verb, reason) = rest.split_once(": ")?;
                host.faults.insert(verb.to_owned(), Fault::Fails(reason.to_owned()));
            }
            _ => return None,
        }
        Some(())
    }

    /// Settles the nodes on these versions, and commits the app to the first one.
    fn begin(&mut self, versions: &[&str]) -> Option<()> {
        let policy = self.policy.join("\n");
        let health = self.health.join("\n");
        let text =
            format!("name = \"shop\"\nroot = \"/opt/shop\"\n[health]\n{health}\n[upgrade]\n{policy}\n");
        let parsed: AppSpec = spec::parse(&text).unwrap_or_else(|errors| panic!("{errors}"));
        self.explicit = ExplicitRefusals::in_text(&text);
        let mut spec = AppSpec { upgrade: parsed.upgrade, environment: self.environment.clone(), ..spec() };
        spec.min_healthy = parsed.min_healthy;
        // The digests of the older scenarios depend on the sample's health policy.
        if health.contains("start_grace") {
            spec.health.start_grace = parsed.health.start_grace;
        }
        let versions: Vec<_> = versions.iter().map(|text| parse(text)).collect();
        match self.origin {
            Origin::CreatedIn(format) => self.world = World::with_releases(format, spec, &versions),
            Origin::RaisedTo(format) => {
                self.world = World::with_releases(FORMAT_1, spec, &versions);
                // A raise that skips format 13 would keep the old defaults, and the scripts show the current ones.
                raise_format(&mut self.world, Format(13));
                raise_format(&mut self.world, format);
            }
        }
        for (number, instance) in (1..).zip(self.world.state.apps[&app()].instances.values()) {
            self.hosts.insert(number, Host::on(instance.settled.as_ref().map(RevisionId::revision)));
        }
        answer_all(&mut self.world, &mut self.hosts);
        self.transcript.forget(&self.world);
        Some(())
    }

    fn change_spec(&mut self, name: &str, value: &str) {
        self.transcript.names_settings = true;
        let (name, value) = (name.to_owned(), value.to_owned());
        if self.hosts.is_empty() {
            self.environment.insert(name, value);
            return;
        }
        let mut spec = self.world.state.apps[&app()].spec.clone();
        spec.environment.insert(name, value);
        self.try_to(Command::ApplyApp { spec });
    }

    fn start_revision(&mut self, goal: &Goal) {
        self.transcript.names_settings = true;
        self.start(goal);
    }

    fn start(&mut self, goal: &Goal) {
        self.start_draft(plan::draft(&self.world.state, &app(), goal));
    }

    /// `words` is empty, or `without` and the nodes to skip.
    fn deploy(&mut self, text: &str, words: &[&str]) -> Option<()> {
        let requested = words.iter().skip(1).map(|name| numbered(name).map(node)).collect::<Option<_>>()?;
        let mut skips = Skips { requested, dead: BTreeMap::new() };
        let dead = self.silent_since.iter().map(|(number, since)| (node(*number), self.now.since(*since)));
        skips.dead = dead.filter(|(node, _)| skips.requested.contains(node)).collect();
        let state = &self.world.state;
        let mut spec = state.apps[&app()].spec.clone();
        spec.upgrade.explicit = self.explicit;
        let proposal = Proposal::of(spec);
        let draft = state.supposing(&proposal).and_then(|state| {
            let draft = plan::draft(&state, &app(), &Goal::Version(version(text)))?;
            Draft { proposal: Some(Arc::new(proposal)), ..draft }.arranged(&state, &skips)
        });
        self.start_draft(draft);
        Some(())
    }

    fn start_draft(&mut self, draft: Result<Draft, Rejection>) {
        let draft = match draft {
            Ok(draft) => Draft { exemptions: std::mem::take(&mut self.exemptions), ..draft },
            Err(rejection) => {
                return self.transcript.print(&format!("refused: {}", relupd_core::chain(&rejection)));
            }
        };
        for step in &draft.steps {
            let from = self.transcript.revision(step.from.as_ref());
            let canary = if step.canary { ", canary" } else { "" };
            self.transcript.print(&format!(
                "{} from {from}, {}{canary}: {}",
                step.node,
                step.method,
                step.because.words(words::because)
            ));
        }
        let Ok(Applied::Plan(plan)) = self.world.apply(draft.into_command()) else { panic!("no plan") };
        if self.transcript.names_settings {
            let to = self.transcript.revision(Some(&self.world.state.plans[&plan].to));
            self.transcript.print(&format!("the target is {to}"));
        }
        self.try_to(Command::StartRollout { plan });
    }

    fn report_exit(&mut self, number: u64, is_ongoing: bool) {
        let symptom = Symptom::Exited { times: 1, cause: "exited with status 1".to_owned() };
        let harms = vec![Harm { symptom, is_ongoing, excuse: None }];
        self.order(|rollout| Command::ReportHarms { node: node(number), rollout, harms });
    }

    fn advice(&mut self) {
        for advice in words::advice(self.rollout(), &self.world.state) {
            self.transcript.print(&format!("{}; hint: {}", advice.problem, advice.remedy));
        }
    }

    fn abort(&mut self, mode: AbortMode) {
        self.order(|rollout| Command::Abort { rollout, mode });
    }

    fn order(&mut self, command: impl FnOnce(relupd_core::ids::RolloutId) -> Command) {
        let rollout = self.rollout().id;
        self.try_to(command(rollout));
    }

    fn try_to(&mut self, command: Command) {
        if let Err(rejection) = self.world.apply(command) {
            self.transcript.print(&format!("refused: {}", relupd_core::chain(&rejection)));
        }
        self.transcript.catch_up(&self.world);
    }

    fn rollout(&self) -> &Rollout {
        self.world.state.rollouts.values().next_back().unwrap()
    }

    /// Runs until this moment of the newest rollout.
    fn reach(&mut self, moment: &str) -> Option<()> {
        let step = |rollout: &Rollout, number: u64| rollout.nodes[&node(number)].step.clone();
        let bakes = |step: &Step| matches!(step, Step::Upgrading { stage: Stage::Baking, .. });
        match moment {
            "preparing" => self.run_until(moment, |now| matches!(step(now, 2), Step::Preparing { .. })),
            "canary" => self.run_until(moment, |now| bakes(&step(now, 1))),
            "batch" => self.run_until(moment, |now| bakes(&step(now, 2))),
            "draining" => self.run_until(moment, |now| matches!(step(now, 2), Step::Draining { .. })),
            "ready" => {
                let ready =
                    |progress: &Arc<NodeProgress>| matches!(progress.step, Step::ReadyToCommit { .. });
                self.run_until(moment, |now| now.nodes.values().all(ready));
            }
            "halted" => {
                self.run_until(moment, |now| matches!(step(now, 3), Step::Healthy { .. }));
                self.abort(AbortMode::Revert);
            }
            "decided" => {
                self.run_until(moment, |now| matches!(now.phase, Phase::Committing { decided: true }));
            }
            "reverting" => {
                self.run_until(moment, |now| matches!(step(now, 3), Step::Healthy { .. }));
                self.abort(AbortMode::Revert);
                self.run_until(moment, |now| matches!(now.phase, Phase::Reverting { .. }));
            }
            _ => return None,
        }
        Some(())
    }

    fn show_hosts(&mut self) {
        if self.transcript.names_settings {
            self.transcript.heading("at the end the hosts run");
            let lines: Vec<String> =
                self.hosts.iter().map(|(number, host)| format!("n{number} {}", host.runs())).collect();
            lines.iter().for_each(|line| self.transcript.print(line));
        }
    }

    fn why(&mut self) {
        self.update_view();
        let silence = self.world.silence.clone();
        let waits = Review::of(&self.world.state, &silence, &self.timers).waits;
        let lines: Vec<String> = waits.values().flatten().map(ToString::to_string).collect();
        lines.iter().for_each(|line| self.transcript.print(line));
    }

    fn run_until(&mut self, what: &str, done: impl Fn(&Rollout) -> bool) {
        for _ in 0..1000 {
            if self.world.state.rollouts.values().next_back().is_some_and(|rollout| done(rollout))
                || !self.tick()
            {
                return;
            }
        }
        panic!("no end of {what}: {:?}", self.rollout());
    }

    /// Updates the leader's view: silent nodes and elapsed time.
    fn update_view(&mut self) {
        for number in self.hosts.keys() {
            let silent = self.silent_since.get(number).map_or(Duration::ZERO, |since| self.now.since(*since));
            self.world.silence.insert(node(*number), silent);
        }
        self.timers.advance(&self.world.state, self.now);
    }

    /// Applies the decisions that are due, or else one answer of every host. False if nothing changed.
    fn tick(&mut self) -> bool {
        let moved = self.decide() || answer_all(&mut self.world, &mut self.hosts);
        self.transcript.catch_up(&self.world);
        moved
    }

    /// Applies the leader's decisions. False if there are none.
    fn decide(&mut self) -> bool {
        self.update_view();
        let (state, silence) = (self.world.state.clone(), self.world.silence.clone());
        let round = Review::of(&state, &silence, &self.timers);
        let mut moved = false;
        for (rollout, decisions) in round.decisions.into_iter().filter(|(_, due)| !due.is_empty()) {
            let decide = Command::Decide { rollout: rollout.id, sequence: rollout.sequence, decisions };
            self.world.apply(decide).unwrap();
            moved = true;
        }
        if let Some(draft) = round.catch_up.filter(|_| !moved) {
            let Ok(Applied::Plan(plan)) = self.world.apply(draft.into_command()) else { panic!("no plan") };
            self.world.apply(Command::StartRollout { plan }).unwrap();
            moved = true;
        }
        self.transcript.catch_up(&self.world);
        moved
    }
}

fn numbered(name: &str) -> Option<u64> {
    name.strip_prefix('n')?.parse().ok()
}
