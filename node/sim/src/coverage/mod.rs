//! Counts the phases, steps, transitions, decisions, reasons, waits, actions and faults that a run reaches. The names
//! come from exhaustive matches, so a new variant does not compile without one. A name that is never reached marks a
//! part of the daemon that the run did not test.

mod names;
mod situations;

pub use names::Named;
pub use situations::Situation;

use crate::host::HostFault;
use names::{GROUPS, PHASE_CHANGES, STEP_CHANGES};
use relupd_core::driver::{CheckResult, Observation};
use relupd_core::rollout::Waiting;
use relupd_core::state::app::Order;
use relupd_core::state::command::{Command, Decision, Report};
use relupd_core::state::rollout::{HaltReason, Rollout, Step};
use relupd_core::state::{ClusterState, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<(&'static str, &'static str), u64>,
    /// Phase or step transitions that are in neither table.
    unknown: BTreeSet<String>,
}

impl Default for Coverage {
    /// All names, with a count of 0.
    fn default() -> Self {
        let mut coverage = Self { counts: BTreeMap::new(), unknown: BTreeSet::new() };
        for (group, names) in GROUPS {
            coverage.expect(group, names);
        }
        coverage.expect(PHASE_CHANGE, PHASE_CHANGES);
        coverage.expect(STEP_CHANGE, STEP_CHANGES);
        coverage
    }
}

const PHASE_CHANGE: &str = "phase change";
const STEP_CHANGE: &str = "step change";

impl Coverage {
    fn expect(&mut self, group: &'static str, names: &[&'static str]) {
        self.counts.extend(names.iter().map(|name| ((group, *name), 0)));
    }

    pub fn reach<T: Named>(&mut self, value: &T) {
        *self.counts.entry((T::GROUP, value.name())).or_default() += 1;
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        for (name, count) in &other.counts {
            *self.counts.entry(*name).or_default() += count;
        }
        self.unknown.extend(other.unknown.iter().cloned());
    }

    /// Counts an applied entry. Call this once for each index. A rejected command has not been reached.
    pub fn applied(
        &mut self,
        command: &Command,
        outcome: &Outcome,
        before: &ClusterState,
        after: &ClusterState,
    ) {
        if outcome.is_ok() {
            self.accepted(command);
        }
        for situation in situations::of(command, outcome, before, after) {
            self.reach(&situation);
        }
        for (id, now) in &after.rollouts {
            match before.rollouts.get(id) {
                Some(was) if std::sync::Arc::ptr_eq(was, now) || was.sequence == now.sequence => {}
                Some(was) => self.moved(was, now),
                None => {
                    self.reach(&now.phase);
                    for progress in now.nodes.values() {
                        self.reach::<Step>(&progress.step);
                    }
                }
            }
        }
    }

    fn accepted(&mut self, command: &Command) {
        self.reach(command);
        match command {
            Command::Decide { decisions, .. } => decisions.iter().for_each(|decision| self.decided(decision)),
            Command::Report { report, .. } => self.reported(report),
            Command::Fenced { command, .. } => self.accepted(command),
            Command::Keys(command) => self.reach(&**command),
            _ => {}
        }
    }

    fn decided(&mut self, decision: &Decision) {
        self.reach(decision);
        if let Decision::Assign { order, .. } = decision {
            self.reach::<Order>(order);
        }
    }

    fn reported(&mut self, report: &Report) {
        self.reach(report);
        match report {
            Report::Failed { failure } => self.reach(failure),
            Report::Reverted { by: Some(strategy), .. } => self.reach(strategy),
            Report::Prepared { checks, .. } | Report::PrepareFailed { checks } => {
                for check in checks {
                    self.reach::<CheckResult>(&check.result);
                }
            }
            _ => {}
        }
    }

    fn moved(&mut self, was: &Rollout, now: &Rollout) {
        if was.phase != now.phase {
            self.reach(&now.phase);
            self.change(PHASE_CHANGE, Named::name(&was.phase), Named::name(&now.phase), PHASE_CHANGES);
            if was.phase.reason() != now.phase.reason()
                && let Some(reason) = now.phase.reason()
            {
                self.reach::<HaltReason>(reason);
            }
        }
        for (node, progress) in &now.nodes {
            let Some(before) = was.nodes.get(node).filter(|before| before.step != progress.step) else {
                continue;
            };
            self.reach::<Step>(&progress.step);
            let (from, to) = (before.step.name(), progress.step.name());
            if from != to {
                self.change(STEP_CHANGE, from, to, STEP_CHANGES);
            }
        }
    }

    /// Unlisted transitions are counted under one name. Either the table is incomplete, or the daemon has a bug.
    fn change(&mut self, group: &'static str, from: &str, to: &str, known: &'static [&'static str]) {
        let name = format!("{from} -> {to}");
        let known = known.iter().find(|known| **known == name).copied();
        if known.is_none() {
            self.unknown.insert(format!("{group}: {name}"));
        }
        *self.counts.entry((group, known.unwrap_or(UNKNOWN))).or_default() += 1;
    }

    pub fn observed(&mut self, seen: &Observation) {
        self.reach(&seen.condition);
        self.reach(&seen.running);
    }

    pub fn waits<'a>(&mut self, waiting: impl IntoIterator<Item = &'a Waiting>) {
        for waiting in waiting {
            self.reach(waiting);
        }
    }

    pub fn host_fault(&mut self, fault: &HostFault) {
        self.reach(fault);
    }

    /// Formatted as `group: name`. Omits names that a simulation cannot reach.
    #[must_use]
    pub fn never_reached(&self) -> Vec<String> {
        let missed = self.counts.iter().filter(|(_, count)| **count == 0).map(|(name, _)| *name);
        let missed =
            missed.filter(|(group, name)| !names::EXCUSED.iter().any(|(g, n, _)| g == group && n == name));
        missed.map(|(group, name)| format!("{group}: {name}")).collect()
    }

    /// Phase or step transitions that are in neither table.
    #[must_use]
    pub const fn unknown_changes(&self) -> &BTreeSet<String> {
        &self.unknown
    }

    #[must_use]
    pub fn table(&self) -> String {
        let mut text = String::new();
        let mut last = "";
        for ((group, name), count) in &self.counts {
            if *group != last {
                let _written = writeln!(text, "{group}");
                last = group;
            }
            let _written = writeln!(text, "  {count:>12}  {name}");
        }
        text
    }

    /// For the report: group, name, count.
    #[must_use]
    pub fn figures(&self) -> BTreeMap<&'static str, BTreeMap<&'static str, u64>> {
        let mut figures: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for ((group, name), count) in &self.counts {
            figures.entry(*group).or_default().insert(*name, *count);
        }
        figures
    }
}

const UNKNOWN: &str = "(in no table)";

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::state::rollout::Phase;

    #[test]
    fn every_name_starts_as_never_reached() {
        let coverage = Coverage::default();
        let missed = coverage.never_reached();
        assert!(missed.contains(&"phase: needs operator".to_owned()), "{missed:?}");
        assert!(missed.contains(&"decision: commit decided".to_owned()), "{missed:?}");
        assert!(missed.contains(&"phase change: rolling -> halted".to_owned()), "{missed:?}");
    }

    #[test]
    fn counts_add_up_across_runs() {
        let mut coverage = Coverage::default();
        coverage.reach(&Phase::Rolling);
        coverage.merge(&coverage.clone());
        assert_eq!(coverage.figures()["phase"]["rolling"], 2);
        assert!(!coverage.never_reached().contains(&"phase: rolling".to_owned()));
    }

    #[test]
    fn names_are_unique_within_a_group() {
        for table in [PHASE_CHANGES, STEP_CHANGES] {
            let mut names = table.to_vec();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), table.len());
        }
    }
}
