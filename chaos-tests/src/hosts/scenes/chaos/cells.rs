//! The matrix: every fault, at every moment of a rollout, on every kind of host. Also the results of its
//! cells.

use crate::ctl::RolloutJson;
use crate::hosts::rig::faults::HostFault;
use crate::report::{Figure, RunReport};
use anyhow::{Context as _, ensure};
use relupd_core::ids::Digest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// When a fault strikes: as soon as the rollout has come this far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutMoment {
    Preparing,
    /// A node runs the task.
    Migrating,
    /// The first node has its assignment.
    Installing,
    Baking,
    /// Every node is healthy. The decision is near, or was just made.
    Committing,
    /// An operator has ordered a rollback.
    Reverting,
}

impl RolloutMoment {
    pub const ALL: [Self; 6] =
        [Self::Preparing, Self::Migrating, Self::Installing, Self::Baking, Self::Committing, Self::Reverting];

    /// Also true if the rollout is past this moment: a phase of milliseconds may be over between two polls.
    #[must_use]
    pub fn is_reached(self, rollout: &RolloutJson) -> bool {
        let phase = rollout.summary.phase.as_str();
        let any = |steps: &[&str]| rollout.nodes.iter().any(|node| steps.contains(&node.step.as_str()));
        let is_late = !["preparing", "rolling"].contains(&phase);
        match self {
            Self::Preparing => true,
            Self::Migrating => phase != "preparing" || !rollout.tasks.is_empty(),
            Self::Installing => is_late || rollout.nodes.iter().any(|node| node.touched),
            Self::Baking => is_late || any(&["baking", "healthy"]),
            Self::Committing => is_late,
            Self::Reverting => is_late && phase != "committing" && phase != "halted",
        }
    }
}

impl RolloutMoment {
    /// Whether the rollout is at this moment, and not past it.
    #[must_use]
    pub fn is_current(self, rollout: &RolloutJson) -> bool {
        let phase = match self {
            Self::Preparing | Self::Migrating => "preparing",
            Self::Installing | Self::Baking => "rolling",
            Self::Committing => "committing",
            Self::Reverting => "reverting",
        };
        self.is_reached(rollout) && rollout.summary.phase == phase
    }
}

/// Which host a fault strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostRole {
    /// The first host of the plan.
    AtWork,
    Leader,
    /// Neither of these, and last in the plan.
    Bystander,
}

impl HostRole {
    pub const ALL: [Self; 3] = [Self::AtWork, Self::Leader, Self::Bystander];

    /// Name of the host with this role.
    #[must_use]
    pub fn of<'a>(self, order: &[&'a str], leader: &'a str) -> Option<&'a str> {
        match self {
            Self::AtWork => order.first().copied(),
            Self::Leader => Some(leader),
            Self::Bystander => order.iter().rev().find(|name| **name != leader).copied(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    pub fault: HostFault,
    pub moment: RolloutMoment,
    pub role: HostRole,
}

impl Cell {
    #[must_use]
    pub fn all() -> Vec<Self> {
        let mut cells = Vec::new();
        for fault in HostFault::ALL {
            for moment in RolloutMoment::ALL {
                cells.extend(HostRole::ALL.map(|role| Self { fault, moment, role }));
            }
        }
        cells
    }

    /// One cell for each fault, with moments and roles in turn. The seed picks the first moment and role.
    #[must_use]
    pub fn selection(seed: u32) -> Vec<Self> {
        let first_moment = seed as usize;
        let first_role = first_moment / RolloutMoment::ALL.len();
        let cell = |(index, fault)| {
            let moment = RolloutMoment::ALL[(first_moment + index) % RolloutMoment::ALL.len()];
            let role = HostRole::ALL[(first_role + index) % HostRole::ALL.len()];
            Self { fault, moment, role }
        };
        HostFault::ALL.into_iter().enumerate().map(cell).collect()
    }

    /// Whether the rollout may end in this phase. Every fault is healed after seconds, so no operator is needed. An
    /// ordered rollback completes, and a network or daemon fault on a bystander changes nothing.
    #[must_use]
    pub fn may_end_in(self, phase: &str) -> bool {
        let passes_by = self.role == HostRole::Bystander && self.fault.spares_app_and_disks();
        let may: &[&str] = match self.moment {
            RolloutMoment::Reverting => &["reverted"],
            _ if passes_by => &["completed"],
            RolloutMoment::Preparing | RolloutMoment::Migrating => &["completed", "refused", "reverted"],
            RolloutMoment::Installing | RolloutMoment::Baking | RolloutMoment::Committing => {
                &["completed", "reverted"]
            }
        };
        may.contains(&phase)
    }

    /// How many hosts' apps may fail at the same time: one by the rollout, and one by the fault. Both are the
    /// same if the fault strikes the first host of the plan before or during its turn.
    #[must_use]
    pub const fn max_failing_at_once(self) -> usize {
        let is_first = matches!(
            self.moment,
            RolloutMoment::Preparing
                | RolloutMoment::Migrating
                | RolloutMoment::Installing
                | RolloutMoment::Baking
        );
        let is_at_work = matches!(self.role, HostRole::AtWork) && is_first;
        1 + (self.fault.ends_the_app() && !is_at_work) as usize
    }
}

impl std::fmt::Display for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} while {:?} on {:?}", self.fault, self.moment, self.role)
    }
}

/// The whole matrix has at least this many cells.
const WHOLE_MATRIX: u64 = 150;

/// Results of the cells. Saved after each one, so that hours of them survive an interruption, and the matrix
/// can be played in parts.
#[derive(Debug)]
pub(super) struct CellResults {
    /// The report. Results of the whole matrix are saved next to it.
    path: Option<PathBuf>,
    is_consistent: bool,
    skipped: u64,
    saved: SavedResults,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedResults {
    /// Digest of the daemon: results of different builds are not mixed.
    relupd: Digest,
    /// Cells that the last part had no time for. The step `fault-matrix` reads this.
    left: usize,
    /// Cells that ended as designed.
    went: BTreeMap<String, PlayedCell>,
    /// Cells that did not, with the reason.
    wrong: Vec<String>,
    /// Reports of the parts that have ended, without the cells.
    parts: Vec<RunReport>,
}

#[derive(Debug, Serialize, Deserialize)]
struct PlayedCell {
    /// Phase in which the rollout ended.
    ended: String,
    /// The fault struck after the moment had passed.
    late: bool,
    /// Its part has ended, and so has checked its history and its acknowledged commands.
    is_checked: bool,
}

impl CellResults {
    /// Discards earlier results. `relupd` is the program under test.
    pub(super) fn new(path: Option<PathBuf>, is_consistent: bool, relupd: &Path) -> anyhow::Result<Self> {
        let results = Self::empty(path, is_consistent, relupd)?;
        results.save()?;
        Ok(results)
    }

    fn empty(path: Option<PathBuf>, is_consistent: bool, relupd: &Path) -> anyhow::Result<Self> {
        let saved = SavedResults {
            relupd: Digest::of(&fs::read(relupd)?),
            left: Cell::all().len(),
            went: BTreeMap::new(),
            wrong: Vec::new(),
            parts: Vec::new(),
        };
        Ok(Self { path, is_consistent, skipped: 0, saved })
    }

    /// Continues the whole matrix. The cells of an interrupted part are played again, but its failures stay.
    pub(super) fn resume(path: Option<PathBuf>, relupd: &Path) -> anyhow::Result<Self> {
        let fresh = Self::empty(path, true, relupd)?;
        let file = fresh.file().context("earlier results are kept next to --report, which is missing")?;
        let text = fs::read(&file).with_context(|| format!("cannot continue from {}", file.display()))?;
        let mut saved: SavedResults = serde_json::from_slice(&text)
            .with_context(|| format!("{} has no results to continue from", file.display()))?;
        let same = saved.relupd == fresh.saved.relupd;
        ensure!(same, "{} is about another build of relupd: start again without --go-on", file.display());
        saved.went.retain(|_, cell| cell.is_checked);
        let results = Self { saved, ..fresh };
        results.save()?;
        Ok(results)
    }

    /// Whether an earlier part has played this cell to a good end.
    pub(super) fn has_played(&self, cell: Cell) -> bool {
        self.saved.went.contains_key(&cell.to_string())
    }

    pub(super) fn skip(&mut self) {
        self.skipped += 1;
    }

    pub(super) fn record_success(&mut self, cell: Cell, ended: String, late: bool) -> anyhow::Result<()> {
        self.saved.went.insert(cell.to_string(), PlayedCell { ended, late, is_checked: false });
        self.save()
    }

    pub(super) fn record_failure(&mut self, what: String) -> anyhow::Result<()> {
        self.saved.wrong.push(what);
        self.save()
    }

    /// Adds this part's report, and returns the sum over all parts.
    pub(super) fn finish(mut self, part: RunReport, left: usize) -> anyhow::Result<RunReport> {
        self.saved.left = left;
        self.saved.went.values_mut().for_each(|cell| cell.is_checked = true);
        self.saved.parts.push(part);
        self.save()?;
        let mut report = self.saved.parts.iter().fold(RunReport::default(), RunReport::plus);
        report.append(self.report());
        Ok(report)
    }

    fn report(&self) -> RunReport {
        let SavedResults { went, wrong, left, .. } = &self.saved;
        let run = (wrong.len() + went.len()) as u64;
        let mut report = RunReport::default();
        report.push(match self.is_consistent {
            true if *left > 0 => Figure::counted("cells_run", run),
            true => Figure::at_least("cells_run", run, WHOLE_MATRIX),
            false => Figure::some("cells_run_of_a_selection", run),
        });
        report.push(Figure::counted("cells_skipped", self.skipped));
        report.extend(self.is_consistent.then(|| Figure::counted("cells_left", *left as u64)));
        let late = went.values().filter(|went| went.late).count();
        report.push(Figure::counted("cells_struck_late", late as u64));
        report.push(Figure::exactly("cells_wrong", wrong.len() as u64, 0));
        let mut phases: BTreeMap<&str, u64> = BTreeMap::new();
        for went in went.values() {
            *phases.entry(&went.ended).or_default() += 1;
        }
        let ended: Vec<String> = phases.iter().map(|(phase, cells)| format!("{phase} {cells}")).collect();
        report.note(format!("cells' rollouts ended: {}", ended.join(", ")));
        report.failures("wrong", wrong);
        report
    }

    fn file(&self) -> Option<PathBuf> {
        self.path.as_ref().filter(|_| self.is_consistent).map(|path| path.with_file_name("cells.json"))
    }

    fn save(&self) -> anyhow::Result<()> {
        if let Some(file) = self.file() {
            let temporary = file.with_extension("new");
            fs::write(&temporary, serde_json::to_vec_pretty(&self.saved)?)
                .and_then(|()| fs::rename(&temporary, &file))
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
        let Some(path) = &self.path else { return Ok(()) };
        self.report().write_into(path).context("the report")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_matrix_has_every_combination_once() {
        let all = Cell::all();
        assert_eq!(all.len(), HostFault::ALL.len() * RolloutMoment::ALL.len() * HostRole::ALL.len());
        assert!(all.len() >= 150);
        for (index, cell) in all.iter().enumerate() {
            assert!(!all[..index].contains(cell), "{cell} is there twice");
        }
    }

    #[test]
    fn every_cell_is_in_the_selection_of_some_seed() {
        let selected: Vec<Cell> = (0..18).flat_map(Cell::selection).collect();
        for cell in Cell::all() {
            assert!(selected.contains(&cell), "{cell}");
        }
    }

    #[test]
    fn the_selection_has_every_fault_moment_and_role() {
        let selection = Cell::selection(7);
        for fault in HostFault::ALL {
            assert_eq!(selection.iter().filter(|cell| cell.fault == fault).count(), 1, "{fault:?}");
        }
        for moment in RolloutMoment::ALL {
            assert!(selection.iter().any(|cell| cell.moment == moment), "{moment:?}");
        }
        for role in HostRole::ALL {
            assert!(selection.iter().any(|cell| cell.role == role), "{role:?}");
        }
    }

    #[test]
    fn a_network_fault_on_a_bystander_changes_nothing() {
        let cell = |fault, role| Cell { fault, moment: RolloutMoment::Installing, role };
        let [bystander, at_work] =
            [HostRole::Bystander, HostRole::AtWork].map(|role| cell(HostFault::Partition, role));
        assert!(bystander.may_end_in("completed") && !bystander.may_end_in("reverted"));
        assert!(at_work.may_end_in("reverted"));
        assert!(cell(HostFault::KillVm, HostRole::Bystander).may_end_in("reverted"));
        assert_eq!(cell(HostFault::KillVm, HostRole::Bystander).max_failing_at_once(), 2);
        assert_eq!(cell(HostFault::KillVm, HostRole::AtWork).max_failing_at_once(), 1);
    }

    #[test]
    fn a_bystander_is_neither_the_first_host_nor_the_leader() {
        let order = ["n2", "n3", "n1"];
        assert_eq!(HostRole::AtWork.of(&order, "n1"), Some("n2"));
        assert_eq!(HostRole::Bystander.of(&order, "n1"), Some("n3"));
        assert_eq!(HostRole::Bystander.of(&order, "n3"), Some("n1"));
    }

    #[test]
    fn a_second_part_continues_the_first_and_reports_both() {
        let directory = tempfile::tempdir().unwrap();
        let (relupd, path) = (directory.path().join("relupd"), directory.path().join("report.json"));
        fs::write(&relupd, "one build").unwrap();
        let part = |lost| {
            let mut report = RunReport::default();
            report.push(Figure::exactly("acknowledged_commands_lost", lost, 0));
            report
        };
        let cells = Cell::all();
        let mut first = CellResults::new(Some(path.clone()), true, &relupd).unwrap();
        first.record_success(cells[0], "completed".to_owned(), false).unwrap();
        first.record_failure(format!("{}: a host is gone", cells[1])).unwrap();
        assert!(!first.finish(part(1), 5).unwrap().within_bounds());
        let saved = fs::read_to_string(directory.path().join("cells.json")).unwrap();
        assert!(saved.contains("\n  \"left\": 5,\n"), "{saved}");

        let mut interrupted = CellResults::resume(Some(path.clone()), &relupd).unwrap();
        interrupted.record_success(cells[2], "completed".to_owned(), false).unwrap();

        let mut second = CellResults::resume(Some(path.clone()), &relupd).unwrap();
        assert!(second.has_played(cells[0]) && !second.has_played(cells[1]), "a failed cell is played again");
        assert!(!second.has_played(cells[2]), "a cell whose history was not checked is played again");
        second.record_success(cells[1], "reverted".to_owned(), true).unwrap();
        let report = second.finish(part(2), 0).unwrap();
        let table = report.table();
        for (figure, value) in [
            ("acknowledged_commands_lost ", "3"),
            ("cells_run ", "3"),
            ("cells_wrong ", "1"),
            ("cells_left ", "0.0"),
        ] {
            let line = table.lines().find(|line| line.contains(figure)).unwrap();
            assert_eq!(line.split_whitespace().nth(1), Some(value), "{line}");
        }

        fs::write(&relupd, "another build").unwrap();
        let error = CellResults::resume(Some(path), &relupd).unwrap_err().to_string();
        assert!(error.contains("another build of relupd"), "{error}");
    }
}
