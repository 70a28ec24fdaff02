//! The lines that an operator would see.

use crate::world::{World, app, node};
use relupd_core::state::ClusterState;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::{Phase, Rollout, Step, Turn};
use relupd_core::words;

#[derive(Default)]
pub struct Transcript {
    lines: Vec<String>,
    events: u64,
    phase: Option<String>,
    /// The script is about settings, so revisions are shown with their settings.
    pub names_settings: bool,
}

impl Transcript {
    pub fn command(&mut self, line: &str) {
        self.lines.push(format!("> {line}"));
    }

    pub fn print(&mut self, line: &str) {
        self.lines.push(format!("    {}", by_name(line)));
    }

    pub fn heading(&mut self, text: &str) {
        self.lines.push(format!("== {text}"));
    }

    pub fn revision(&self, revision: Option<&RevisionId>) -> String {
        match revision {
            None => "nothing".to_owned(),
            Some(revision) if self.names_settings => revision.revision().to_string(),
            Some(revision) => revision.version.to_string(),
        }
    }

    /// Adds new events and changes of phase.
    pub fn catch_up(&mut self, world: &World) {
        let new: Vec<String> = world
            .state
            .events
            .iter()
            .filter(|event| event.number > self.events)
            .map(|event| match event.node {
                Some(node) => format!("{node} {}", words::event(event, &world.state)),
                None => words::event(event, &world.state),
            })
            .collect();
        self.events = world.state.next.event - 1;
        new.iter().for_each(|line| self.print(line));
        let newest = world.state.rollouts.values().next_back();
        let phase = newest.map(|rollout| format!("{}: {}", rollout.id, phase(&rollout.phase)));
        if phase != self.phase {
            self.phase.clone_from(&phase);
            self.lines.extend(phase.map(|phase| format!("== {phase}")));
        }
    }

    pub fn forget(&mut self, world: &World) {
        self.events = world.state.next.event - 1;
    }

    pub fn end(mut self, world: &World) -> String {
        for rollout in world.state.rollouts.values() {
            self.lines.push(format!(
                "== at the end {}: {}",
                rollout.id,
                by_name(&ending(rollout, &world.state))
            ));
            for (node, progress) in rollout.in_order() {
                self.print(&format!("{node} {}", step(&progress.step)));
            }
        }
        let app = &world.state.apps[&app()];
        let current = self.revision(app.current.as_ref());
        self.lines.push(format!("== the app is committed to {current}"));
        for (node, instance) in &app.instances {
            let settled = self.revision(instance.settled.as_ref());
            let order =
                instance.assignment.as_ref().map(|order| format!(", ordered to {}", order.order.verb()));
            self.print(&format!("{node} is settled on {settled}{}", order.unwrap_or_default()));
        }
        for quarantine in world.state.quarantine.values() {
            self.print(&format!(
                "{} is quarantined: {}",
                quarantine.version,
                quarantine.reason.words(words::failure)
            ));
        }
        self.lines.join("\n")
    }
}

fn phase(phase: &Phase) -> String {
    match phase {
        Phase::Committing { decided: true } => "committing, decided".to_owned(),
        other => other.name().to_owned(),
    }
}

fn ending(rollout: &Rollout, names: &ClusterState) -> String {
    let phase = &rollout.phase;
    let why = phase.reason().map(|reason| format!(", because {}", words::halt_reason(reason, names)));
    let details: Vec<String> = match phase {
        Phase::Refused { reasons } => reasons
            .iter()
            .map(|refusal| {
                let node = refusal.node.map(|node| format!("{node} ")).unwrap_or_default();
                let (reason, remedy) =
                    (words::refusal(refusal), words::refusal_remedy(refusal, rollout, names));
                format!("{node}{}: {reason}; {remedy}", refusal.check)
            })
            .collect(),
        Phase::NeedsOperator { nodes, .. } => {
            let line = |unresolved| {
                format!("{}; {}", words::unresolved(unresolved), words::unresolved_remedy(unresolved, names))
            };
            nodes.iter().map(|unresolved| format!("{}: {}", unresolved.node, line(unresolved))).collect()
        }
        Phase::Held { elsewhere, .. } => {
            elsewhere.iter().map(|node| format!("{node} is elsewhere")).collect()
        }
        _ => Vec::from_iter(
            words::still_failing(rollout, names)
                .map(|(node, problem, remedy)| format!("{node}: {problem}; {remedy}")),
        ),
    };
    let lines: Vec<String> = details.iter().map(|line| format!("\n    {line}")).collect();
    format!("{}{}{}", phase.name(), why.unwrap_or_default(), lines.concat())
}

fn step(step: &Step) -> String {
    match step {
        Step::Skipped { reason } => format!("skipped: {}", reason.words(words::left_out)),
        Step::Failed { failure } => format!("failed: {failure}"),
        Step::Reverted { by: Some(strategy) } => format!("rolled back by {strategy}"),
        Step::Reverted { by: None } => "rolled back".to_owned(),
        other => {
            let text = format!("{other:?}");
            let name = text.split([' ', '{']).next().unwrap_or_default().to_lowercase();
            match other.turn() {
                Some(Turn::NotAsked) | None => name,
                Some(Turn::Asked) => format!("{name}, waits for its turn"),
                Some(Turn::Given) => format!("{name}, has its turn"),
            }
        }
    }
}

fn by_name(text: &str) -> String {
    (1..10)
        .fold(text.to_owned(), |text, number| text.replace(&node(number).to_string(), &format!("n{number}")))
}
