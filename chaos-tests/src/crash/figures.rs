//! Judges a run of the matrix by the outcomes of its cells.

use super::cell::{CellOutcome, CellVerdict};
use crate::limit::{BootTime, WaitLimit};
use crate::report::{Figure, RunReport};
use std::time::Duration;

/// The cells of one layout, which makes 400 over all three.
pub(super) const FEWEST_CELLS: u64 = 134;

/// Timing decides whether some points are passed, so one cell in this many may miss its point. More would mean that
/// the harness has stopped injecting some kind of fault.
const NOT_REACHED_ONE_IN: usize = 10;

/// Chance weighs more in a small sample.
const NOT_REACHED_ONE_IN_SAMPLE: usize = 4;

/// From the end of a fault.
const RECOVERY: WaitLimit = WaitLimit::new(Duration::from_secs(6), 8);

pub(super) fn report(outcomes: &[CellOutcome], is_partial: bool, boot: BootTime) -> RunReport {
    let (mut ok, mut not_reached) = (0_u64, 0_u32);
    let (mut needs_operator, mut wrong) = (Vec::new(), Vec::new());
    for CellOutcome { cell, verdict, .. } in outcomes {
        match verdict {
            CellVerdict::Ok { .. } => ok += 1,
            CellVerdict::NeedsOperator { shown } => needs_operator.push(format!("{cell}: {shown}")),
            CellVerdict::Wrong { why } => wrong.push(format!("{cell}: {why}")),
            CellVerdict::NotReached { .. } => not_reached += 1,
        }
    }
    let reached = outcomes.len() as u64 - u64::from(not_reached);
    let (fewest, may_miss) = if is_partial {
        (1, outcomes.len().div_ceil(NOT_REACHED_ONE_IN_SAMPLE))
    } else {
        (FEWEST_CELLS, outcomes.len() / NOT_REACHED_ONE_IN)
    };
    let mut report = RunReport::default();
    report.extend([
        Figure::at_least("cells_total", reached, fewest),
        Figure::some("cells_ok", ok),
        Figure::exactly("cells_needs_operator", needs_operator.len() as u64, 0),
        Figure::exactly("cells_wrong", wrong.len() as u64, 0),
        Figure::at_most("cells_not_reached", f64::from(not_reached), "cells", may_miss as f64),
    ]);
    for (name, hang, quantile) in [
        ("node_recovery_p50_s", false, 0.5),
        ("node_recovery_max_s", false, 1.0),
        ("hang_recovery_max_s", true, 1.0),
    ] {
        report.extend(recovery(outcomes, hang, quantile).map(|time| Figure::seconds(name, time)));
    }
    if let Some(time) = recovery(outcomes, false, 0.99) {
        report.push(RECOVERY.judge_with(boot, "node_recovery_p99_s", time));
    }
    report.failures("needs an operator", &needs_operator);
    report.failures("wrong", &wrong);
    report
}

fn recovery(outcomes: &[CellOutcome], hang: bool, quantile: f64) -> Option<Duration> {
    let recovered = |one: &&CellOutcome| one.hang == hang && matches!(one.verdict, CellVerdict::Ok { .. });
    let mut times: Vec<Duration> = outcomes.iter().filter(recovered).map(|one| one.recovery).collect();
    times.sort();
    let rank = (times.len() as f64 * quantile).ceil() as usize;
    times.get(rank.max(1) - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The report of 180 good cells, and this many others.
    fn report_with(count: usize, verdict: CellVerdict) -> RunReport {
        let outcome = |verdict| CellOutcome {
            cell: "a cell".to_owned(),
            verdict,
            recovery: Duration::ZERO,
            hang: false,
        };
        let good = outcome(CellVerdict::Ok { on: None, phase: "reverted".to_owned() });
        report(&[vec![good; 180], vec![outcome(verdict); count]].concat(), false, BootTime::default())
    }

    #[test]
    fn one_cell_that_needs_an_operator_fails_the_matrix() {
        let report = report_with(1, CellVerdict::NeedsOperator { shown: "n1 is stuck".to_owned() });
        assert!(!report.passes(false));
        assert_eq!(report.notes(), ["needs an operator: a cell: n1 is stuck", "wrong: nothing"]);
    }

    #[test]
    fn at_most_a_tenth_of_the_cells_may_miss_their_points() {
        let missed = || CellVerdict::NotReached { why: "the push ended first".to_owned() };
        assert!(report_with(20, missed()).passes(false));
        assert!(!report_with(21, missed()).passes(false));
    }
}
