//! Tracks why apps on this host are unhealthy. Gossip distributes the reasons, so that any host can show them.

use jiff::Timestamp;
use relupd_core::agent::Trouble;
use relupd_core::ids::AppName;
use relupd_core::{Message, message};
use relupd_sys::clock::wall;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The maximum number of bytes quoted from a response, an error or the app's output.
const MAX_QUOTED: usize = 400;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppProblems {
    /// The failed health check.
    health: Option<String>,
    /// The last failed step, and the number of consecutive failures.
    step: Option<(String, u32)>,
    /// The time of the last crash, and the number of crashes.
    crashes: Option<(Timestamp, u32)>,
    /// The app's output before the last crash.
    pub(super) last_lines: Option<String>,
    retry: Option<Timestamp>,
    /// Problems with the app's host variables.
    pub(super) variables: Vec<String>,
    /// Why the proxy does not serve the app as it should.
    pub(super) proxy: Option<Message>,
}

/// The problems on this host, by app.
pub(crate) type HostProblems = BTreeMap<AppName, AppProblems>;

/// Records a report from the agent.
pub(super) fn note(troubles: &watch::Sender<HostProblems>, app: &AppName, trouble: Trouble) {
    change(troubles, app, |own| own.take(trouble, wall()));
}

pub(super) fn change(
    troubles: &watch::Sender<HostProblems>,
    app: &AppName,
    change: impl FnOnce(&mut AppProblems),
) {
    troubles.send_if_modified(|all| {
        let before = all.remove(app).unwrap_or_default();
        let mut now = before.clone();
        change(&mut now);
        if !now.is_unhealthy() {
            return before.is_unhealthy();
        }
        let is_news = now != before;
        all.insert(app.clone(), now);
        is_news
    });
}

impl AppProblems {
    fn take(&mut self, trouble: Trouble, now: Timestamp) {
        let (crashes, failures) = self.counts();
        match trouble {
            Trouble::Health(health) => self.health = health,
            Trouble::Step(failure) => {
                self.step = failure.map(|failure| (failure, failures.saturating_add(1)));
                self.retry = None;
            }
            Trouble::Crashed => self.crashes = Some((now, crashes.saturating_add(1))),
            Trouble::Retry(after) => {
                let at = after.and_then(|after| now.checked_add(after).ok());
                self.retry = at.and_then(|at| at.round(jiff::Unit::Second).ok());
            }
        }
    }

    const fn is_unhealthy(&self) -> bool {
        self.health.is_some()
            || self.step.is_some()
            || self.crashes.is_some()
            || !self.variables.is_empty()
            || self.proxy.is_some()
    }

    /// The number of crashes, and of consecutive failed steps.
    pub(super) fn counts(&self) -> (u32, u32) {
        (self.crashes.map_or(0, |(_, times)| times), self.step.as_ref().map_or(0, |(_, times)| *times))
    }

    pub(crate) fn is_crash_loop(&self) -> bool {
        self.counts().0 >= 3
    }

    /// Whether a new problem has occurred since `earlier`.
    pub(super) fn is_worse_than(&self, earlier: &Self) -> bool {
        (self.health.is_some() && earlier.health.is_none())
            || (self.step.is_some() && self.step != earlier.step)
            || self.crashes > earlier.crashes
    }

    pub(super) fn forget_crashes(&mut self) {
        (self.crashes, self.last_lines) = (None, None);
    }

    /// `None` if there are no problems.
    pub(crate) fn text(&self) -> Option<String> {
        let head = |text: &String| Message::from_line(&text[..text.floor_char_boundary(MAX_QUOTED)]);
        let time = |at: Timestamp| at.strftime("%H:%M:%S UTC").to_string();
        let step = self.step.as_ref().map(|(failure, times)| match times {
            1 => head(failure),
            times => Message::join([head(failure), message!("({times} times)")], " "),
        });
        let crashes = self.crashes.map(|(at, times)| match times {
            1 => message!("crashed at {}", time(at)),
            times => message!("crashed {times} times, last at {}", time(at)),
        });
        let retry = self.retry.map(|at| message!("retrying at {}", time(at)));
        let output = self.last_lines.as_ref().map(|lines| message!("last output: {lines}"));
        let parts = [self.health.as_ref().map(head), crashes, step, retry, output, self.proxy.clone()];
        let text = Message::join(
            parts.into_iter().flatten().chain(self.variables.iter().map(|line| Message::from_line(line))),
            "; ",
        )
        .line();
        (!text.is_empty()).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn an_app_that_fails_to_start_is_reported_with_counts_and_times() {
        let mut troubles = AppProblems::default();
        let failed = Trouble::Step(Some("start: port taken".to_owned()));
        let retry = Trouble::Retry(Some(Duration::from_secs(8)));
        for trouble in [Trouble::Crashed, Trouble::Crashed, failed.clone(), failed, retry] {
            troubles.take(trouble, Timestamp::UNIX_EPOCH);
        }
        assert_eq!(
            troubles.text().unwrap(),
            "crashed 2 times, last at 00:00:00 UTC; start: port taken (2 times); retrying at 00:00:08 UTC"
        );
    }

    #[test]
    fn a_resolved_problem_is_removed() {
        let (troubles, app) = (watch::Sender::default(), "shop".parse().unwrap());
        note(&troubles, &app, Trouble::Health(Some("500".to_owned())));
        note(&troubles, &app, Trouble::Retry(Some(Duration::ZERO)));
        assert!(troubles.borrow()[&app].is_worse_than(&AppProblems::default()));
        note(&troubles, &app, Trouble::Health(None));
        assert!(troubles.borrow().is_empty());
    }

    #[test]
    fn only_repeated_crashes_are_a_crash_loop() {
        let mut problems = AppProblems::default();
        problems.take(Trouble::Health(Some("the VM is not running".to_owned())), Timestamp::UNIX_EPOCH);
        for is_loop in [false, false, false, true] {
            assert_eq!(problems.is_crash_loop(), is_loop);
            problems.take(Trouble::Crashed, Timestamp::UNIX_EPOCH);
        }
    }
}
