//! Decides whether this version is clearly slower than the previous release.
//!
//! A figure has regressed if every run of this version is worse than every run of the release, and its median is worse
//! by a fifth. With five runs of each, noise alone meets the first condition once in 252 times.

use crate::results::Measurements;
use serde_json::Value;

/// Each version goes first once.
const FEWEST_ROUNDS: usize = 2;
const MOST_ROUNDS: usize = 5;
const CLEARLY_WORSE: f64 = 1.2;

/// The reports of both versions, one from each round.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    pub(crate) current: Vec<Measurements>,
    pub(crate) previous: Vec<Measurements>,
}

#[derive(Debug)]
pub(crate) struct Comparison {
    pub(crate) name: String,
    /// From the round with the median value.
    pub(crate) figure: Value,
    /// The values of all rounds, in ascending order.
    pub(crate) current: Vec<f64>,
    pub(crate) previous: Vec<f64>,
}

impl Rounds {
    /// A further round can only clear a figure, so there is none once all are cleared.
    pub(crate) fn need_another(&self) -> bool {
        let rounds = self.current.len();
        rounds < FEWEST_ROUNDS || (rounds < MOST_ROUNDS && self.compare().iter().any(Comparison::is_worse))
    }

    pub(crate) fn compare(&self) -> Vec<Comparison> {
        let figures = self.current.first().into_iter().flat_map(|report| &report.figures);
        let mut comparisons = Vec::new();
        for name in figures.filter_map(|figure| figure["name"].as_str()) {
            let current = sorted(&self.current, name);
            let values = |figures: &[&Value]| figures.iter().map(|figure| value(figure)).collect();
            comparisons.push(Comparison {
                name: name.to_owned(),
                figure: current[current.len() / 2].clone(),
                current: values(&current),
                previous: values(&sorted(&self.previous, name)),
            });
        }
        comparisons
    }
}

impl Comparison {
    /// Counts, memory and waits have bounds instead.
    pub(crate) fn is_judged(&self) -> bool {
        self.figure["kind"] == "cost" || self.figure["kind"] == "speed"
    }

    pub(crate) fn is_worse(&self) -> bool {
        if !self.is_judged() || self.previous.is_empty() {
            return false;
        }
        if self.figure["kind"] == "speed" {
            is_clearly_higher(&self.previous, &self.current)
        } else {
            is_clearly_higher(&self.current, &self.previous)
        }
    }

    pub(crate) fn previous_median(&self) -> Option<f64> {
        self.previous.get(self.previous.len() / 2).copied()
    }
}

fn is_clearly_higher(high: &[f64], low: &[f64]) -> bool {
    high[0] > low[low.len() - 1] && median(high) > median(low) * CLEARLY_WORSE
}

fn median(sorted: &[f64]) -> f64 {
    f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}

fn sorted<'m>(reports: &'m [Measurements], name: &str) -> Vec<&'m Value> {
    let all = reports.iter().flat_map(|report| &report.figures);
    let mut figures: Vec<&Value> = all.filter(|figure| figure["name"] == name).collect();
    figures.sort_by(|one, other| value(one).total_cmp(&value(other)));
    figures
}

/// A time without samples is infinite, which JSON stores as `null`.
fn value(figure: &Value) -> f64 {
    figure["value"].as_f64().unwrap_or(f64::INFINITY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn rounds(kind: &str, current: &[f64], previous: &[f64]) -> Rounds {
        let report = |value: &f64| Measurements {
            figures: vec![json!({ "name": "figure", "value": value, "kind": kind })],
            notes: Vec::new(),
        };
        Rounds {
            current: current.iter().map(report).collect(),
            previous: previous.iter().map(report).collect(),
        }
    }

    #[test]
    fn only_a_large_difference_in_every_round_is_a_regression() {
        for (kind, current, previous, is_worse) in [
            ("cost", [13.0, 14.0, 13.5], [10.0, 11.0, 10.5], true),
            ("cost", [11.5, 11.6, 11.7], [10.0, 10.1, 10.2], false),
            ("cost", [20.0, 30.0, 10.5], [10.0, 11.0, 10.0], false),
            ("cost", [5.0, 5.0, 5.0], [10.0, 10.0, 10.0], false),
            ("cost", [f64::INFINITY; 3], [10.0, 10.0, 10.0], true),
            ("speed", [5.0, 5.0, 5.0], [10.0, 10.0, 10.0], true),
            ("speed", [20.0, 20.0, 20.0], [10.0, 10.0, 10.0], false),
            ("count", [20.0, 20.0, 20.0], [10.0, 10.0, 10.0], false),
        ] {
            let comparisons = rounds(kind, &current, &previous).compare();
            assert_eq!(comparisons[0].is_worse(), is_worse, "{comparisons:?}");
        }
    }

    #[test]
    fn a_suspect_figure_gets_five_rounds_and_others_two() {
        assert!(rounds("cost", &[10.0], &[10.0]).need_another());
        assert!(!rounds("cost", &[10.0; 2], &[10.0; 2]).need_another());
        assert!(rounds("cost", &[20.0; 4], &[10.0; 4]).need_another());
        assert!(!rounds("cost", &[20.0; 5], &[10.0; 5]).need_another());
    }
}
