//! A derived relup: the changes in both directions, and the instructions for OTP's release handler.

use super::changes::Changes;
use super::derive::{self, ByAppup};
use crate::holders;
use crate::releases::{Program, Programs, ReadEntry, Release, analyze};
use relupd_release::ApplicationName;
use relupd_release::info::ReleaseError;
use relupd_release::relup::{Direction, Instruction, RelupScript};
use relupd_release::terms::{Term, consult_one};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The module that relupd brings into each VM to run a derived upgrade.
const UPGRADER: &str = "relupd_upgrade";

/// The low-level instructions that OTP made from the appups of some applications.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Appups {
    pub applications: BTreeSet<ApplicationName>,
    pub up: Vec<Term>,
    pub down: Vec<Term>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DerivedRelup {
    pub up: Upgrade,
    pub down: Upgrade,
}

/// One direction of a derived relup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    pub changes: Changes,
    pub is_downgrade: bool,
    /// The list of instructions for the release handler, as Erlang text.
    script: String,
}

impl DerivedRelup {
    /// `read` returns the content of an entry of either release.
    pub fn between(
        releases: [Release<'_>; 2],
        appups: &Appups,
        read: ReadEntry<'_>,
    ) -> Result<Self, ReleaseError> {
        analyze(releases, read, |programs| {
            let mut up = Upgrade::between(programs, appups, Direction::Up);
            let mut down = Upgrade::between(programs.reversed(), appups, Direction::Down);
            if let Some((old, new)) = up.changes.holders.take().zip(down.changes.holders.take()) {
                up.changes.holders = Some(holders::of_upgrade(&old, &new));
                down.changes.holders = Some(holders::of_upgrade(&new, &old));
            }
            Self { up, down }
        })
    }

    /// Removes what a VM's evidence could settle. Only format 16 stores that.
    pub fn remove_evidence(&mut self) {
        self.up.changes.remove_evidence();
        self.down.changes.remove_evidence();
    }

    #[must_use]
    pub fn into_upgrade(self, direction: Direction) -> Upgrade {
        if direction == Direction::Up { self.up } else { self.down }
    }
}

impl Upgrade {
    fn between(programs: Programs<'_>, appups: &Appups, direction: Direction) -> Self {
        let is_downgrade = direction == Direction::Down;
        let instructions = if is_downgrade { &appups.down } else { &appups.up };
        let script = RelupScript {
            other: programs.from.info.version.clone(),
            description: Term::List(Vec::new()),
            instructions: instructions.iter().map(Instruction::from_term).collect(),
        };
        let by_appup = ByAppup { applications: &appups.applications, script: &script };
        let mut changes = derive::changes(programs, direction, by_appup);
        let loads_first =
            instructions.is_empty() || must_load_before_appups(programs.to, &changes, appups, direction);
        // Past the point of no return, a load can no longer be given up. An appup decides itself when its modules load.
        let mut meeting_functions = changes.work.iter().flat_map(|work| &work.changed);
        if !loads_first || meeting_functions.all(|function| changes.by_appup.contains(&function.module)) {
            changes.work = None;
        }
        Self { script: with_own_steps(instructions, loads_first).to_string(), changes, is_downgrade }
    }

    /// The instructions for the release handler. `None` if the stored text is corrupt.
    #[must_use]
    pub fn script(&self) -> Option<Term> {
        consult_one(format!("{}.", self.script).as_bytes()).ok()
    }
}

/// Whether relupd loads its modules before the appups load theirs.
fn must_load_before_appups(
    to: &Program<'_>,
    changes: &Changes,
    appups: &Appups,
    direction: Direction,
) -> bool {
    // A conversion has to precede the point of no return, so that it can be undone.
    if !changes.conversions.is_subset(&changes.by_appup) {
        return true;
    }
    // A release lists an application after those that it depends on.
    let applications = &to.info.applications;
    let last_with_appup = applications.iter().rposition(|one| appups.applications.contains(&one.name));
    let last_derived = applications.iter().rposition(|one| changes.applications.contains_key(&one.name));
    let appups_are_callees = last_with_appup < last_derived;
    // Callees are upgraded before their callers, and downgraded after them.
    match direction {
        Direction::Up => !appups_are_callees,
        Direction::Down => appups_are_callees,
    }
}

/// Adds relupd's two steps to the instructions from appups.
fn with_own_steps(instructions: &[Term], loads_first: bool) -> Term {
    let step = |name| {
        let call =
            Term::Tuple(vec![Term::atom(UPGRADER), Term::atom("step"), Term::List(vec![Term::atom(name)])]);
        Term::Tuple(vec![Term::atom("apply"), call])
    };
    let point_of_no_return = Term::atom("point_of_no_return");
    let mut halves = instructions.splitn(2, |instruction| *instruction == point_of_no_return);
    let mut script = Vec::from_iter(halves.next().into_iter().flatten().cloned());
    if loads_first {
        script.push(step("load"));
    }
    script.push(point_of_no_return.clone());
    script.extend(halves.flatten().cloned());
    if !loads_first {
        script.push(step("load"));
    }
    script.push(step("finish"));
    Term::List(script)
}
