//! Counts what the clients have seen, and compares it with the ids that the app has logged.

use crate::report::{Figure, Show};
use relupd_sys::clock::{Monotonic, monotonic, wall};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const WEBSOCKETS: u64 = 10;

#[derive(Debug)]
pub(super) struct Tally {
    show: Show,
    /// The step that is being played.
    pub(super) phase: String,
    /// Requests that were started. Each has the number before it as its id.
    pub(super) requests: u64,
    answered: Vec<u64>,
    pub(super) slowest: Duration,
    lost: u64,
    assets_not_found: u64,
    /// Stylesheets requested from a host that ran another version than the page's.
    pub(super) assets_from_another_version: u64,
    pub(super) websockets_opened: u64,
    websockets_closed_needlessly: u64,
}

pub(super) struct Figures {
    pub(super) requests: Vec<Figure>,
    /// They say something only if releases have changed.
    pub(super) assets: Vec<Figure>,
}

/// A request or a websocket that has been started.
#[derive(Debug)]
pub(super) struct Attempt {
    what: String,
    phase: String,
    began: Monotonic,
}

impl Tally {
    pub(super) const fn new(show: Show) -> Self {
        Self {
            show,
            phase: String::new(),
            requests: 0,
            answered: Vec::new(),
            slowest: Duration::ZERO,
            lost: 0,
            assets_not_found: 0,
            assets_from_another_version: 0,
            websockets_opened: 0,
            websockets_closed_needlessly: 0,
        }
    }

    pub(super) fn attempt(&self, what: String) -> Attempt {
        Attempt { what, phase: self.phase.clone(), began: monotonic() }
    }

    /// Returns the request's id.
    pub(super) fn begin_request(&mut self, what: &str) -> (u64, Attempt) {
        let id = self.requests;
        self.requests += 1;
        (id, self.attempt(format!("request {id}, {what}")))
    }

    pub(super) fn count_answered(&mut self, id: u64, attempt: &Attempt) {
        self.answered.push(id);
        self.slowest = self.slowest.max(monotonic().since(attempt.began));
    }

    pub(super) fn count_lost(&mut self, attempt: &Attempt, error: &anyhow::Error) {
        self.lost += 1;
        self.print("LOST", attempt, &format!("{error:#}"));
    }

    pub(super) fn count_not_found(&mut self, attempt: &Attempt, version: &str) {
        self.assets_not_found += 1;
        self.print("NOT FOUND", attempt, &format!("the host runs {version}"));
    }

    pub(super) fn count_closed_needlessly(&mut self, attempt: &Attempt, error: &anyhow::Error) {
        self.websockets_closed_needlessly += 1;
        self.print("CLOSED NEEDLESSLY", attempt, &format!("{error:#}"));
    }

    /// With the wall clock's time, to compare with the hosts' journals.
    fn print(&self, verdict: &str, Attempt { what, phase, began }: &Attempt, why: &str) {
        let (now, age) = (wall(), monotonic().since(*began));
        self.show.block(&format!(
            "{verdict} at {now:.3} in {}: {what}, begun {age:.2?} ago in {phase}: {why}",
            self.phase
        ));
    }

    /// `logged` has the ids that reached the app on any host, one on each line.
    pub(super) fn figures(&self, prefix: &str, logged: &str, at_least: u64) -> anyhow::Result<Figures> {
        let (repeated, unlogged) = compare(&self.answered, logged)?;
        for (verdict, ids) in
            [("REPEATED", &repeated), ("LOST, answered but not in the app's log", &unlogged)]
        {
            ids.iter().for_each(|id| self.show.block(&format!("{verdict}: request {id}")));
        }
        let requests = vec![
            Figure::at_least(&format!("{prefix}_requests"), self.requests, at_least),
            Figure::exactly(&format!("{prefix}_requests_lost"), self.lost + unlogged.len() as u64, 0),
            Figure::exactly(&format!("{prefix}_requests_repeated"), repeated.len() as u64, 0),
            Figure::at_least(&format!("{prefix}_websockets_opened"), self.websockets_opened, WEBSOCKETS),
            Figure::exactly(
                &format!("{prefix}_websockets_closed_needlessly"),
                self.websockets_closed_needlessly,
                0,
            ),
        ];
        let assets = vec![
            Figure::some("assets_from_another_version", self.assets_from_another_version),
            Figure::exactly("assets_not_found_in_rollout", self.assets_not_found, 0),
        ];
        Ok(Figures { requests, assets })
    }
}

/// Returns the ids that were logged more than once, and the answered ones that were not logged.
fn compare(answered: &[u64], logged: &str) -> anyhow::Result<(Vec<u64>, Vec<u64>)> {
    let mut counts = BTreeMap::<u64, u64>::new();
    for line in logged.lines() {
        *counts.entry(line.parse()?).or_default() += 1;
    }
    let repeated = counts.iter().filter(|(_, count)| **count > 1).map(|(id, _)| *id);
    let unlogged = answered.iter().copied().filter(|id| !counts.contains_key(id));
    Ok((repeated.collect(), unlogged.collect()))
}

#[cfg(test)]
mod tests {
    use super::compare;

    #[test]
    fn the_log_shows_repeated_requests_and_those_that_never_arrived() {
        assert_eq!(compare(&[0, 1, 2], "0\n2\n3\n2\n").unwrap(), (vec![2], vec![1]));
    }
}
