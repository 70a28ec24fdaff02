//! Figures derived from the logged requests.

use relupd_sys::clock::Monotonic;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct LoggedRequest {
    pub node: String,
    pub asked: Monotonic,
    /// When the answer or the failure was complete.
    pub answered: Monotonic,
    pub outcome: RequestOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestOutcome {
    /// The counter went up.
    Bumped { count: u64, version: String, boot: String },
    /// No answer, or a wrong one.
    Failed(String),
}

/// All requests, in the order in which they ended.
#[derive(Clone, Debug, Default)]
pub struct LoadRecord {
    answers: Vec<LoggedRequest>,
}

impl LoadRecord {
    pub(super) fn new(mut answers: Vec<LoggedRequest>) -> Self {
        answers.sort_by_key(|answer| answer.answered);
        Self { answers }
    }

    pub(super) fn answers(&self) -> &[LoggedRequest] {
        &self.answers
    }

    #[must_use]
    pub fn requests(&self) -> u64 {
        self.answers.len() as u64
    }

    /// Node and reason of each failed request.
    #[must_use]
    pub fn failures(&self) -> Vec<(&str, &str)> {
        let failed = self.answers.iter().filter_map(|answer| match &answer.outcome {
            RequestOutcome::Failed(why) => Some((answer.node.as_str(), why.as_str())),
            RequestOutcome::Bumped { .. } => None,
        });
        failed.collect()
    }

    /// The most nodes that failed within one window.
    #[must_use]
    pub fn nodes_failing_at_once(&self, window: Duration) -> usize {
        let mut windows: BTreeMap<u128, BTreeSet<&str>> = BTreeMap::new();
        let Some(begin) = self.answers.first().map(|answer| answer.asked) else { return 0 };
        for answer in self.answers.iter().filter(|answer| !answer.outcome.is_answer()) {
            let number = answer.answered.since(begin).as_millis() / window.as_millis().max(1);
            windows.entry(number).or_default().insert(&answer.node);
        }
        windows.values().map(BTreeSet::len).max().unwrap_or_default()
    }

    /// Counts that were lost or given twice. Each VM gives every count exactly once, so gaps between the
    /// first and the last were lost, and repeated ones were counted again.
    #[must_use]
    pub fn counters_lost(&self) -> u64 {
        let mut counts: BTreeMap<(&str, &str), Vec<u64>> = BTreeMap::new();
        for (node, boot, _, count) in self.bumps() {
            counts.entry((node, boot)).or_default().push(count);
        }
        counts.into_values().map(lost).sum()
    }

    /// How many VMs have answered, and how many counts they have lost, through whichever node. A proxy forwards requests while
    /// its own instance fails. This needs nodes that share a machine, so that no two VMs have one process id.
    #[must_use]
    pub fn vms_and_counters_lost(&self) -> (usize, u64) {
        let mut counts: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (_, boot, _, count) in self.bumps() {
            counts.entry(boot).or_default().push(count);
        }
        (counts.len(), counts.into_values().map(lost).sum())
    }

    /// The longest time without an answer from one node.
    #[must_use]
    pub fn longest_gap(&self) -> Duration {
        let mut last: BTreeMap<&str, Monotonic> = BTreeMap::new();
        let mut longest = Duration::ZERO;
        for answer in &self.answers {
            let before =
                answer.outcome.is_answer().then(|| last.insert(&answer.node, answer.answered)).flatten();
            if let Some(before) = before {
                longest = longest.max(answer.answered.since(before));
            }
        }
        longest
    }

    /// Versions that answered on a node.
    #[must_use]
    pub fn versions(&self, node: &str) -> Vec<&str> {
        let mut versions: Vec<&str> =
            self.bumps().filter(|bump| bump.0 == node).map(|(_, _, version, _)| version).collect();
        versions.sort_unstable();
        versions.dedup();
        versions
    }

    /// How many VMs have answered on a node.
    #[must_use]
    pub fn boots(&self, node: &str) -> usize {
        self.bumps().filter(|bump| bump.0 == node).map(|(_, boot, _, _)| boot).collect::<BTreeSet<_>>().len()
    }

    /// The time within which 99 of 100 requests have ended.
    #[must_use]
    pub fn latency_p99(&self) -> Duration {
        let mut latencies: Vec<Duration> =
            self.answers.iter().map(|one| one.answered.since(one.asked)).collect();
        latencies.sort_unstable();
        latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default()
    }

    /// When this version last answered on a node.
    #[must_use]
    pub fn last_of(&self, node: &str, wanted: &str) -> Option<Monotonic> {
        let mut last = None;
        for answer in self.answers.iter().filter(|answer| answer.node == node) {
            match &answer.outcome {
                RequestOutcome::Bumped { version, .. } if version == wanted => last = Some(answer.answered),
                RequestOutcome::Bumped { .. } | RequestOutcome::Failed(_) => {}
            }
        }
        last
    }

    fn bumps(&self) -> impl Iterator<Item = (&str, &str, &str, u64)> {
        self.answers.iter().filter_map(|answer| match &answer.outcome {
            RequestOutcome::Bumped { count, version, boot } => {
                Some((answer.node.as_str(), boot.as_str(), version.as_str(), *count))
            }
            RequestOutcome::Failed(_) => None,
        })
    }
}

impl RequestOutcome {
    const fn is_answer(&self) -> bool {
        match self {
            Self::Bumped { .. } => true,
            Self::Failed(_) => false,
        }
    }
}

fn lost(mut counts: Vec<u64>) -> u64 {
    let given = counts.len() as u64;
    counts.sort_unstable();
    counts.dedup();
    let distinct = counts.len() as u64;
    let span = match (counts.first(), counts.last()) {
        (Some(first), Some(last)) => last - first + 1,
        (_, None) | (None, _) => 0,
    };
    (span - distinct) + (given - distinct)
}

/// A fault took this node down. Its failures are expected until it answers again.
#[derive(Clone, Debug)]
pub struct ExpectedOutage {
    pub node: String,
    pub struck: Monotonic,
    /// None while the fault lasts.
    pub healed: Option<Monotonic>,
}

impl ExpectedOutage {
    fn covers(&self, answer: &LoggedRequest, back: Option<Monotonic>) -> bool {
        // A request on its way when the fault struck was hit by it, too.
        let is_before = answer.answered < self.struck;
        let is_after = back.is_some_and(|back| answer.asked >= back);
        answer.node == self.node && !is_before && !is_after
    }

    /// Time of the first successful answer after the healing. Its request may have waited through part of the outage.
    fn back(&self, answers: &[LoggedRequest]) -> Option<Monotonic> {
        let healed = self.healed?;
        let answered = answers.iter().filter(|answer| {
            answer.node == self.node
                && answer.asked >= healed
                && matches!(answer.outcome, RequestOutcome::Bumped { .. })
        });
        answered.map(|answer| answer.answered).min()
    }
}

impl LoadRecord {
    /// The most nodes that failed within one window, without expected outages.
    #[must_use]
    pub fn nodes_failing_unexpectedly(&self, window: Duration, outages: &[ExpectedOutage]) -> BTreeSet<&str> {
        let answers = self.answers();
        let Some(begin) = answers.iter().map(|answer| answer.asked).min() else { return BTreeSet::new() };
        let outages: Vec<(&ExpectedOutage, Option<Monotonic>)> =
            outages.iter().map(|outage| (outage, outage.back(answers))).collect();
        let mut windows: BTreeMap<u128, BTreeSet<&str>> = BTreeMap::new();
        for answer in answers.iter().filter(|answer| matches!(answer.outcome, RequestOutcome::Failed(_))) {
            if outages.iter().any(|(outage, back)| outage.covers(answer, *back)) {
                continue;
            }
            let number = answer.answered.since(begin).as_millis() / window.as_millis().max(1);
            windows.entry(number).or_default().insert(&answer.node);
        }
        windows.into_values().max_by_key(BTreeSet::len).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Monotonic {
        Monotonic::from_start(Duration::from_millis(ms))
    }

    fn bumped(ms: u64, node: &str, count: u64, version: &str) -> LoggedRequest {
        let outcome = RequestOutcome::Bumped { count, version: version.to_owned(), boot: "b".to_owned() };
        LoggedRequest { node: node.to_owned(), asked: at(ms), answered: at(ms), outcome }
    }

    #[test]
    fn answers_out_of_order_lose_nothing() {
        let record =
            LoadRecord::new(vec![bumped(1, "n1", 7, "1"), bumped(2, "n1", 6, "1"), bumped(3, "n1", 8, "1")]);
        assert_eq!(record.counters_lost(), 0);
    }

    #[test]
    fn a_counter_that_is_set_back_is_seen() {
        let record =
            LoadRecord::new(vec![bumped(1, "n1", 7, "1"), bumped(2, "n1", 8, "1"), bumped(3, "n1", 8, "2")]);
        assert_eq!(record.counters_lost(), 1);
    }

    #[test]
    fn a_counter_that_jumps_is_seen() {
        let record = LoadRecord::new(vec![bumped(1, "n1", 7, "1"), bumped(2, "n1", 10, "2")]);
        assert_eq!(record.counters_lost(), 2);
    }

    #[test]
    fn failures_do_not_end_a_gap() {
        let failed =
            LoggedRequest { outcome: RequestOutcome::Failed("reset".to_owned()), ..bumped(50, "n1", 0, "") };
        let record = LoadRecord::new(vec![
            bumped(10, "n1", 1, "1"),
            failed,
            bumped(90, "n1", 2, "1"),
            bumped(95, "n2", 1, "1"),
        ]);
        assert_eq!(record.longest_gap(), Duration::from_millis(80));
        assert_eq!(record.failures(), [("n1", "reset")]);
    }

    #[test]
    fn versions_are_known_from_answers() {
        let record =
            LoadRecord::new(vec![bumped(1, "n1", 1, "a"), bumped(2, "n1", 2, "b"), bumped(3, "n1", 3, "a")]);
        assert_eq!(record.versions("n1"), ["a", "b"]);
        assert_eq!(record.last_of("n1", "b"), Some(at(2)));
        assert!(record.versions("n2").is_empty());
    }

    fn answer(ms: u64, node: &str, is_good: bool) -> LoggedRequest {
        let outcome = if is_good {
            RequestOutcome::Bumped { count: ms, version: "1".to_owned(), boot: "b".to_owned() }
        } else {
            RequestOutcome::Failed("refused".to_owned())
        };
        LoggedRequest { node: node.to_owned(), asked: at(ms), answered: at(ms), outcome }
    }

    #[test]
    fn a_request_that_waits_out_an_outage_does_not_end_it_early() {
        let waited = LoggedRequest { answered: at(60), ..answer(35, "n1", true) };
        let record = LoadRecord::new(vec![answer(40, "n1", false), answer(41, "n2", false), waited]);
        let outage = ExpectedOutage { node: "n1".to_owned(), struck: at(5), healed: Some(at(30)) };
        let failing = record.nodes_failing_unexpectedly(Duration::from_millis(20), &[outage]);
        assert_eq!(failing, BTreeSet::from(["n2"]));
    }

    #[test]
    fn failures_are_expected_until_the_node_answers_again() {
        let record = LoadRecord::new(vec![
            answer(10, "n1", false),
            answer(11, "n2", false),
            answer(40, "n1", false),
            answer(50, "n1", true),
            answer(60, "n1", false),
            answer(61, "n2", false),
        ]);
        let outage = ExpectedOutage { node: "n1".to_owned(), struck: at(5), healed: Some(at(30)) };
        let window = Duration::from_millis(20);
        assert_eq!(record.nodes_failing_unexpectedly(window, &[]).len(), 2);
        // By 60 ms the node had answered again.
        assert_eq!(record.nodes_failing_unexpectedly(window, std::slice::from_ref(&outage)).len(), 2);
        let unhealed = ExpectedOutage { healed: None, ..outage };
        assert_eq!(record.nodes_failing_unexpectedly(window, &[unhealed]), BTreeSet::from(["n2"]));
    }
}
