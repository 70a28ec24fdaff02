//! A derived relup: the changes in both directions, and the instructions from appups.

use crate::beam::FunctionId;
use crate::holders;
use crate::releases::program::{Files, Program, ReadEntry, Release};
use crate::relup::changes::{ByAppup, Changes};
use relupd_release::ids::ApplicationName;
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
        [from, to]: [Release<'_>; 2],
        appups: &Appups,
        read: ReadEntry<'_>,
    ) -> Result<Self, ReleaseError> {
        let files = Files::new(read);
        let (from, to) = (&Program::open(from, &files)?, &Program::open(to, &files)?);
        let mut up = Upgrade::between([from, to], appups, Direction::Up)?;
        let mut down = Upgrade::between([to, from], appups, Direction::Down)?;
        // A holder also counts if only the other release feeds it, because it then lacks something.
        if let Some((old, new)) = up.changes.holders.take().zip(down.changes.holders.take()) {
            up.changes.holders = Some(holders::merged(old.iter().chain(&new).cloned()));
            down.changes.holders = Some(holders::merged(new.into_iter().chain(old)));
        }
        Ok(Self { up, down })
    }

    #[must_use]
    pub fn into_upgrade(self, direction: Direction) -> Upgrade {
        if direction == Direction::Up { self.up } else { self.down }
    }
}

impl Upgrade {
    fn between(
        [from, to]: [&Program<'_, '_>; 2],
        appups: &Appups,
        direction: Direction,
    ) -> Result<Self, ReleaseError> {
        let is_downgrade = direction == Direction::Down;
        let instructions = if is_downgrade { &appups.down } else { &appups.up };
        let script = RelupScript {
            other: from.info.version.clone(),
            description: Term::List(Vec::new()),
            instructions: instructions.iter().map(Instruction::from_term).collect(),
        };
        let by_appup = ByAppup { applications: &appups.applications, script: &script };
        let mut changes = Changes::derived([from, to], is_downgrade, by_appup)?;
        // A release lists an application after those that it depends on. Callees are upgraded before their callers, and
        // downgraded after them. A conversion has to precede the point of no return, so that it can be undone.
        let last = |has: &dyn Fn(&ApplicationName) -> bool| {
            to.info.applications.iter().rposition(|one| has(&one.name))
        };
        let appups_are_callees = last(&|name| appups.applications.contains(name))
            < last(&|name| changes.applications.contains_key(name));
        let converts = changes.conversions.iter().any(|module| !changes.by_appup.contains(module));
        let loads_first = instructions.is_empty() || converts || appups_are_callees == is_downgrade;
        // Past the point of no return, a load can no longer be given up. An appup decides itself when its modules load.
        let is_derived = |function: &FunctionId| !changes.by_appup.contains(&function.module);
        changes.work = changes.work.filter(|work| loads_first && work.changed.iter().any(is_derived));
        Ok(Self { script: merged(instructions, loads_first).to_string(), changes, is_downgrade })
    }

    /// The instructions for the release handler. `None` if the stored text is corrupt.
    #[must_use]
    pub fn script(&self) -> Option<Term> {
        consult_one(format!("{}.", self.script).as_bytes()).ok()
    }
}

/// Adds relupd's two steps to the instructions from appups.
fn merged(instructions: &[Term], loads_first: bool) -> Term {
    let step = |name| {
        let call =
            Term::Tuple(vec![Term::atom(UPGRADER), Term::atom("step"), Term::List(vec![Term::atom(name)])]);
        Term::Tuple(vec![Term::atom("apply"), call])
    };
    let point = Term::atom("point_of_no_return");
    let mut parts = instructions.splitn(2, |one| *one == point);
    let (before, after) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let load = [step("load")];
    let (early, late): (&[Term], &[Term]) = if loads_first { (&load, &[]) } else { (&[], &load) };
    Term::List([before, early, std::slice::from_ref(&point), after, late, &[step("finish")]].concat())
}
