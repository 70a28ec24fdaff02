//! Describes a rollout that tests the gates, whether real or replayed, and how many the gates may get wrong.

use super::releases::{BASE, BROKEN, HARMLESS};
use super::traffic::{CRASHES, SLOW, STATUS, Traffic};
use crate::report::Figure;

pub const OUTAGES: &str = "canary_outages_caught_percent";
pub const CAUGHT: &str = "canary_regressions_caught_percent";
pub const FALSE: &str = "canary_false_rollbacks";

pub const FIGURES: [&str; 5] = [OUTAGES, CAUGHT, SORTS[1].figure, SORTS[2].figure, FALSE];

/// Fewer harmless rollouts say too little about false rollbacks.
const LEAST_HARMLESS: u64 = 250;

pub(super) const TO_BROKEN: &[&str] = &[BASE, BROKEN];
pub(super) const CHAIN: &[&str] = &[BASE, HARMLESS[0], HARMLESS[1], HARMLESS[2], HARMLESS[3]];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Moment {
    /// A release before the previous one runs.
    Earlier,
    /// The previous release runs.
    Before,
    /// This many seconds after the first node was upgraded.
    Trial(f64),
    /// The rollout has completed.
    Afterwards,
}

impl Moment {
    pub(super) fn is_within(self, from: f64, seconds: f64) -> bool {
        matches!(self, Self::Trial(second) if (from..from + seconds).contains(&second))
    }

    pub(super) fn is_after(self, second: f64) -> bool {
        self.is_within(second, f64::INFINITY)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Hot,
    Restart,
}

impl Method {
    #[must_use]
    pub const fn in_turn(number: usize) -> Self {
        if number.is_multiple_of(2) { Self::Hot } else { Self::Restart }
    }

    /// For a spec.
    #[must_use]
    pub const fn line(self) -> &'static str {
        match self {
            Self::Hot => "upgrade.method = \"hot\"",
            Self::Restart => "upgrade.method = \"restart\"",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// Any gate stops the rollout on its first node.
    Outage,
    /// The gate of this sort does.
    Regression(Sort),
    Completes,
    /// It completes, and says that it saw no traffic.
    NoTraffic,
    /// It completes, and a crash is reported afterwards.
    LateCrash,
}

/// How a rollout ended.
#[derive(Debug)]
pub(super) enum Ending {
    /// `is_reported` is false if something that the case expects to be said was not.
    Completed {
        is_reported: bool,
    },
    Stopped {
        gate: Option<String>,
        reason: String,
        has_spread: bool,
    },
}

#[derive(Clone, Debug)]
pub struct Outcome {
    pub figure: &'static str,
    /// What went wrong.
    pub wrong: Option<String>,
}

pub struct Case {
    name: String,
    /// The rollout goes to the last one. The others ran before it, in this order.
    pub releases: &'static [&'static str],
    /// The lines in which the spec differs from the defaults.
    pub(super) spec: &'static str,
    /// Opens sessions on each node before the rollout.
    pub(super) sessions: Option<&'static str>,
    needs_peers: bool,
    expected: Expected,
    traffic: Box<dyn Fn(Moment) -> Traffic + Send + Sync>,
}

impl Case {
    pub(super) fn new(
        name: &str,
        releases: &'static [&'static str],
        expected: Expected,
        traffic: impl Fn(Moment) -> Traffic + Send + Sync + 'static,
    ) -> Self {
        let (name, traffic) = (name.to_owned(), Box::new(traffic));
        Self { name, releases, spec: "", sessions: None, needs_peers: false, expected, traffic }
    }

    pub(super) fn with_sessions(self, path: &'static str) -> Self {
        Self { sessions: Some(path), ..self }
    }

    pub(super) fn with_peers(self) -> Self {
        Self { needs_peers: true, ..self }
    }

    #[must_use]
    pub fn traffic(&self, moment: Moment) -> Traffic {
        (self.traffic)(moment)
    }

    /// The previous release and the new one.
    pub(super) fn upgrade(&self) -> [&'static str; 2] {
        [2, 1].map(|back| self.releases[self.releases.len() - back])
    }

    /// The numbers of nodes and the methods that it is played with.
    pub fn settings(&self) -> impl Iterator<Item = (u8, Method)> {
        let sizes = [3, 1].into_iter().take(if self.needs_peers { 1 } else { 2 });
        sizes.flat_map(|nodes| [(nodes, Method::Hot), (nodes, Method::Restart)])
    }

    /// Sessions crash on their old state, and a restart leaves none.
    pub(super) fn expected(&self, method: Method) -> Expected {
        if self.sessions.is_some() && method == Method::Restart { Expected::Completes } else { self.expected }
    }

    /// A rollout that could not be played counts as wrong, and does not stop the others.
    #[must_use]
    pub fn failed(&self, setting: (usize, Method), error: &anyhow::Error) -> Outcome {
        self.outcome(
            setting,
            &Ending::Stopped { gate: None, reason: format!("{error:#}"), has_spread: false },
        )
    }

    pub(super) fn outcome(&self, (nodes, method): (usize, Method), ending: &Ending) -> Outcome {
        let stopped_by = match ending {
            Ending::Stopped { gate, has_spread: false, .. } => gate.as_deref(),
            _ => None,
        };
        let (figure, is_right) = match self.expected(method) {
            Expected::Outage => (OUTAGES, stopped_by.is_some()),
            Expected::Regression(sort) => (sort.figure, stopped_by == Some(sort.gate)),
            _ => (FALSE, matches!(ending, Ending::Completed { is_reported: true })),
        };
        let what = match ending {
            Ending::Completed { is_reported: true } => "completed",
            Ending::Completed { is_reported: false } => "completed, without the expected report",
            Ending::Stopped { reason, has_spread: true, .. } => &format!("after the first node: {reason}"),
            Ending::Stopped { reason, .. } => reason.as_str(),
        };
        Outcome {
            figure,
            wrong: (!is_right).then(|| format!("{} ({nodes} nodes, {method:?}): {what}", self.name)),
        }
    }
}

/// Regressions of one sort, and the gate that should catch them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sort {
    figure: &'static str,
    pub gate: &'static str,
    spec: &'static str,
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
    /// One of a series of regressions.
    #[must_use]
    pub fn case(&self, number: usize) -> Case {
        let (step, share) = (self.steps[number % self.steps.len()], SHARES[number % SHARES.len()]);
        let traffic =
            Traffic { is_noisy: self.is_noisy, checkout: Some((step, share)), ..Traffic::default() };
        let name = format!("regression {number}, {step} in {share} of the requests");
        Case { spec: self.spec, ..Case::new(&name, TO_BROKEN, Expected::Regression(*self), move |_| traffic) }
    }
}

/// One of a series of rollouts to `HARMLESS[release]`. A single node cannot tell a long outage from a regression.
#[must_use]
pub fn harmless(number: usize, release: usize, nodes: u8) -> Case {
    let (outage, lasts) = ((3 + number * 7 % 70) as f64, if nodes == 1 { 5.0 } else { 20.0 });
    let traffic = move |moment: Moment| Traffic {
        is_noisy: true,
        is_uneven: number % 5 != 4,
        has_outage: number % 3 != 2 && moment.is_within(outage, lasts),
        has_stranger: number % 7 < 2 && moment.is_after(5.0),
        ..Traffic::default()
    };
    Case::new(
        &format!("harmless change {number}"),
        &CHAIN[release..release + 2],
        Expected::Completes,
        traffic,
    )
}

/// The figures with their bounds. A share is rounded down, so one missed outage is below 100.
#[must_use]
pub fn figures(outcomes: &[Outcome]) -> Vec<Figure> {
    let figure = |name: &'static str| {
        let all = outcomes.iter().filter(|outcome| outcome.figure == name);
        let (count, wrong) =
            (all.clone().count() as u64, all.filter(|one| one.wrong.is_some()).count() as u64);
        match name {
            // Each rollout that is missing counts as wrong.
            FALSE => Figure::exactly(name, wrong + LEAST_HARMLESS.saturating_sub(count), 0),
            _ => Figure::at_least(
                name,
                100 * (count - wrong) / count.max(1),
                if name == OUTAGES { 100 } else { 98 },
            ),
        }
    };
    FIGURES.map(figure).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::RunReport;

    #[test]
    fn the_figures_need_every_outage_and_enough_harmless_rollouts() {
        let passes = |each: usize, wrong: Option<&'static str>| {
            let mut all = FIGURES.map(|figure| vec![Outcome { figure, wrong: None }; each]).concat();
            all.extend(wrong.map(|figure| Outcome { figure, wrong: Some(String::new()) }));
            let mut report = RunReport::default();
            for figure in figures(&all) {
                report.push(figure);
            }
            report.within_bounds()
        };
        assert!(passes(250, None) && passes(250, Some(CAUGHT)));
        assert!(!passes(249, None) && !passes(250, Some(OUTAGES)) && !passes(250, Some(FALSE)));
    }
}
