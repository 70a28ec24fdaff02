//! The rollouts that test the gates, whether real or replayed, and how many of them the gates may get wrong.

use super::traffic::{CRASHES, SLOW, STATUS, Traffic};
use crate::report::Figure;
use std::time::Duration;

pub const CAUGHT: &str = "canary_regressions_caught_percent";
pub const FALSE: &str = "canary_false_rollbacks";

/// For each rollout, what went wrong.
pub type Outcomes = Vec<Option<String>>;

/// Regressions of one sort, and the gate that should catch them.
#[derive(Debug)]
pub struct Sort {
    pub figure: &'static str,
    pub gate: &'static str,
    pub spec: &'static str,
    steps: &'static [&'static str],
    /// Crashes are responses with a 500 too, and would hide a few more of those.
    is_noisy: bool,
}

pub const SORTS: [Sort; 3] = [
    Sort { figure: CAUGHT, gate: "crashes", steps: &CRASHES, spec: "", is_noisy: true },
    Sort {
        figure: "canary_5xx_caught_percent",
        gate: "http_5xx",
        steps: &[STATUS],
        spec: "upgrade.gates.http_5xx = \"fail\"",
        is_noisy: false,
    },
    Sort {
        figure: "canary_latency_caught_percent",
        gate: "latency",
        steps: &[SLOW],
        spec: "upgrade.gates.latency = \"fail\"",
        is_noisy: true,
    },
];

/// The shares of the requests that regressions hit, in turn. Their number is prime to that of the kinds.
const SHARES: [f64; 5] = [0.02, 0.05, 0.02, 0.1, 0.5];

impl Sort {
    #[must_use]
    pub fn traffic(&self, number: usize) -> Traffic {
        let checkout = Some((self.steps[number % self.steps.len()], SHARES[number % SHARES.len()]));
        Traffic { is_noisy: self.is_noisy, checkout, ..Traffic::default() }
    }

    #[must_use]
    pub fn caught(&self, outcomes: &[Option<String>]) -> Figure {
        let caught = outcomes.iter().filter(|missed| missed.is_none()).count();
        Figure::at_least(self.figure, (100 * caught / outcomes.len()) as u64, 98)
    }
}

#[must_use]
pub fn false_rollbacks(outcomes: &[Option<String>]) -> Figure {
    Figure::exactly(FALSE, outcomes.iter().flatten().count() as u64, 0)
}

/// The traffic of a harmless rollout at this time after its start.
#[must_use]
pub fn harmless_traffic(number: usize, since: Option<Duration>) -> Traffic {
    let outage = 3 + number * 7 % 70;
    let second = since.map(|since| since.as_secs() as usize);
    Traffic {
        is_noisy: true,
        is_uneven: number % 5 != 4,
        checkout: None,
        has_outage: number % 3 != 2 && second.is_some_and(|second| (outage..outage + 20).contains(&second)),
        has_stranger: number % 7 < 2 && second.is_some_and(|second| second >= 5),
    }
}
