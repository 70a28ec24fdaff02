//! Tracks the state of the apps on this host, and their problems. Gossip distributes both, so that any host can show them.

use jiff::Timestamp;
use relupd_core::agent::Trouble;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::instance::{Exit, InstanceState};
use relupd_core::stuck::BlockedProcess;
use relupd_core::{Message, message};
use relupd_host::service::output;
use relupd_net::membership::{Forwarding, MnesiaGossip, StateGossip};
use relupd_sys::clock::wall;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// The maximum number of bytes quoted from a response, an error or the app's output.
const MAX_QUOTED: usize = 400;
const MAX_CAUSE: usize = 200;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppProblems {
    /// The failed health check.
    health: Option<String>,
    /// The last failed step, and the number of consecutive failures.
    step: Option<(String, u32)>,
    crashes: Option<Crashes>,
    /// With the time at which the instance entered it.
    state: Option<(InstanceState, Timestamp)>,
    /// Whether the VM has not connected since it was last down. A slow boot looks like a hang.
    is_before_contact: bool,
    retry: Option<Timestamp>,
    /// Problems with the app's host variables.
    pub(super) variables: Vec<String>,
    /// Why the proxy does not serve the app as it should.
    pub(super) proxy: Option<Message>,
    /// Set while a failing instance is no longer replaced.
    pub(super) not_replaced: Option<Message>,
    /// This and the following say nothing about the instance's health, so they are not part of `text`.
    pub(crate) forwarding: Forwarding,
    pub(crate) limit: Option<Message>,
    pub(crate) missing_peers: BTreeSet<NodeId>,
    pub(crate) mnesia: Option<MnesiaGossip>,
    pub(crate) stuck: Option<BlockedProcess>,
    pub(crate) near_limit: Option<Message>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Crashes {
    count: u32,
    last_at: Timestamp,
    last: Exit,
    have_same_cause: bool,
    /// Whether the release that crashed has been rolled back. Its crashes then only explain why.
    is_rolled_back: bool,
    /// Set if the last one's output may explain it.
    output: Option<String>,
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
        let own = all.entry(app.clone()).or_default();
        let before = own.clone();
        change(own);
        if !own.is_unhealthy() {
            own.retry = None;
        }
        *own != before
    });
}

impl AppProblems {
    fn take(&mut self, trouble: Trouble, now: Timestamp) {
        let failures = self.step.as_ref().map_or(0, |(_, times)| *times);
        match trouble {
            Trouble::Health(health) => self.health = health,
            Trouble::Step(failure) => {
                self.step = failure.map(|failure| (failure, failures.saturating_add(1)));
                self.retry = None;
            }
            Trouble::State(state) if self.state.is_some_and(|(known, _)| known.name() == state.name()) => {}
            Trouble::State(state @ InstanceState::Hung { silent_for }) => {
                self.state = Some((state, now.checked_sub(silent_for).unwrap_or(now)));
            }
            Trouble::State(state) => {
                self.is_before_contact = matches!(state, InstanceState::Stopped | InstanceState::Booting);
                self.state = Some((state, now));
            }
            Trouble::Replaced => self.forget_crashes(),
            Trouble::RolledBack => {
                if let Some(crashes) = &mut self.crashes {
                    crashes.is_rolled_back = true;
                }
            }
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
            || self.hung_since().is_some()
            || !self.variables.is_empty()
            || self.proxy.is_some()
    }

    const fn hung_since(&self) -> Option<Timestamp> {
        match self.state {
            Some((InstanceState::Hung { .. }, since)) => Some(since),
            Some(_) | None => None,
        }
    }

    pub(super) fn is_healthy(&self) -> bool {
        matches!(self.state, Some((InstanceState::Healthy, _)))
    }

    /// Why the running instance does not work, unless relupd is stopping it.
    pub(super) fn failure(&self) -> Option<String> {
        if self.hung_since().is_some() {
            return Some("the VM stopped responding".to_owned());
        }
        self.health.as_deref().map(|text| Message::from_line(text).text)
    }

    /// Whether the instance is on its way to a first verdict, and nothing has gone wrong so far.
    pub(crate) fn is_starting(&self) -> bool {
        let is_checking = matches!(self.state, Some((InstanceState::Checking, _)));
        (self.is_before_contact || is_checking) && self.current_crashes().is_none() && self.step.is_none()
    }

    /// Why the instance fails, in one line. It has no times or counts, so hosts with the same failure agree on it.
    pub(crate) fn cause(&self) -> Option<String> {
        let is_running =
            matches!(self.state, Some((InstanceState::Unhealthy | InstanceState::Hung { .. }, _)));
        let exit =
            self.current_crashes().map(|crashes| match crashes.output.as_deref().map(output::first_line) {
                Some(line) => format!("{}: {line}", crashes.last),
                None => crashes.last.to_string(),
            });
        let step = self.step.as_ref().map(|(failure, _)| Message::from_line(failure).text);
        let cause = if is_running { self.failure() } else { exit.or(step) }?;
        let line = cause.lines().next()?;
        Some(line[..line.floor_char_boundary(MAX_CAUSE)].to_owned())
    }

    /// Any stop by relupd ends a series of crashes, so an instance that is down after a crash has exited.
    pub(crate) fn state(&self) -> Option<StateGossip> {
        let (mut state, since) = self.state?;
        let mut cause = None;
        if let Some(crashes) = self.current_crashes() {
            if state == InstanceState::Stopped {
                state = InstanceState::Exited(crashes.last);
            }
            if matches!(state, InstanceState::Exited(_) | InstanceState::Booting | InstanceState::Checking) {
                cause = Some(crashes.last.to_string());
            }
        }
        Some(StateGossip { name: state.name().to_owned(), since, cause })
    }

    pub(super) fn add_crash(&mut self, exit: Exit, now: Timestamp) {
        let have_same_cause =
            self.current_crashes().is_none_or(|earlier| earlier.have_same_cause && earlier.last == exit);
        let count = self.crash_count().saturating_add(1);
        self.crashes = Some(Crashes {
            count,
            last_at: now,
            last: exit,
            have_same_cause,
            is_rolled_back: false,
            output: None,
        });
    }

    pub(super) fn explain_crash(&mut self, output: String) {
        if let Some(crashes) = &mut self.crashes {
            crashes.output = Some(output);
        }
    }

    fn current_crashes(&self) -> Option<&Crashes> {
        self.crashes.as_ref().filter(|crashes| !crashes.is_rolled_back)
    }

    fn crash_count(&self) -> u32 {
        self.current_crashes().map_or(0, |crashes| crashes.count)
    }

    pub(crate) fn is_crash_loop(&self) -> bool {
        self.crash_count() >= 3
    }

    /// Whether a new problem has occurred since `earlier`.
    pub(super) fn is_worse_than(&self, earlier: &Self) -> bool {
        (self.health.is_some() && earlier.health.is_none())
            || (self.step.is_some() && self.step != earlier.step)
            || self.crash_count() > earlier.crash_count()
            || (self.hung_since().is_some() && earlier.hung_since().is_none())
    }

    pub(super) fn forget_crashes(&mut self) {
        self.crashes = None;
    }

    /// `None` if there are no problems.
    pub(crate) fn text(&self) -> Option<String> {
        let head = |text: &String| Message::from_line(&text[..text.floor_char_boundary(MAX_QUOTED)]);
        let time = |at: Timestamp| at.strftime("%H:%M:%S UTC").to_string();
        let step = self.step.as_ref().map(|(failure, times)| match times {
            1 => head(failure),
            times => Message::join([head(failure), message!("({times} times)")], " "),
        });
        let hung =
            self.hung_since().map(|since| message!("hung: its VM has not responded since {}", time(since)));
        let crashes =
            self.crashes.as_ref().map(|Crashes { count, last_at, last, have_same_cause, .. }| match count {
                1 => message!("went down at {}: {last}", time(*last_at)),
                _ if *have_same_cause => {
                    message!("went down: {last}, {count} times, last at {}", time(*last_at))
                }
                _ => message!("went down {count} times, last at {}: {last}", time(*last_at)),
            });
        let is_past = self.current_crashes().is_none();
        let crashes = crashes.map(|text| if is_past { text.context("before the rollback") } else { text });
        let retry = self.retry.map(|at| message!("retrying at {}", time(at)));
        let output = self
            .crashes
            .as_ref()
            .and_then(|crashes| crashes.output.as_ref())
            // A start that has failed quotes the same output.
            .filter(|lines| !self.step.iter().any(|(failure, _)| failure.contains(output::first_line(lines))))
            .map(|lines| message!("last output: {lines}"));
        let parts = [
            hung,
            self.health.as_ref().map(head),
            crashes,
            step,
            retry,
            output,
            self.proxy.clone(),
            self.not_replaced.clone(),
        ];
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
        troubles.add_crash(Exit::Signal(9), Timestamp::UNIX_EPOCH);
        troubles.add_crash(Exit::Signal(9), Timestamp::UNIX_EPOCH);
        for trouble in [failed.clone(), failed, retry] {
            troubles.take(trouble, Timestamp::UNIX_EPOCH);
        }
        assert_eq!(
            troubles.text().unwrap(),
            "went down: killed by signal 9, 2 times, last at 00:00:00 UTC; start: port taken (2 times); retrying at 00:00:08 UTC"
        );
    }

    #[test]
    fn a_resolved_problem_is_removed() {
        let (troubles, app) = (watch::Sender::default(), "shop".parse().unwrap());
        note(&troubles, &app, Trouble::Health(Some("500".to_owned())));
        note(&troubles, &app, Trouble::Retry(Some(Duration::ZERO)));
        assert!(troubles.borrow()[&app].is_worse_than(&AppProblems::default()));
        note(&troubles, &app, Trouble::Health(None));
        assert_eq!(troubles.borrow()[&app].text(), None);
    }

    #[test]
    fn a_crash_explains_the_next_boot_and_a_rollback_but_not_the_release_after_it() {
        let mut problems = AppProblems::default();
        (0..3).for_each(|_| problems.add_crash(Exit::OutOfMemory, Timestamp::UNIX_EPOCH));
        problems.take(Trouble::State(InstanceState::Booting), Timestamp::UNIX_EPOCH);
        assert_eq!(problems.state().unwrap().cause.unwrap(), "out of memory");

        problems.take(Trouble::RolledBack, Timestamp::UNIX_EPOCH);
        assert!(problems.text().unwrap().starts_with("before the rollback: went down: out of memory"));
        assert!(!problems.is_crash_loop() && problems.state().unwrap().cause.is_none());
    }

    #[test]
    fn a_slow_boot_is_a_start_until_something_goes_wrong_which_then_has_a_short_cause() {
        let hung = InstanceState::Hung { silent_for: Duration::from_secs(80) };
        let mut problems = AppProblems::default();
        for (state, is_starting) in [
            (InstanceState::Booting, true),
            (hung, true),
            (InstanceState::Checking, true),
            (InstanceState::Healthy, false),
            (hung, false),
            (InstanceState::Stopped, true),
        ] {
            problems.take(Trouble::State(state), Timestamp::UNIX_EPOCH);
            assert_eq!(problems.is_starting(), is_starting, "{state:?}");
        }
        problems.add_crash(Exit::Code(1), Timestamp::UNIX_EPOCH);
        problems.explain_crash("** (RuntimeError) no database | (shop) lib/shop.ex:7".to_owned());
        assert!(!problems.is_starting());
        assert_eq!(problems.cause().unwrap(), "exited with status 1: ** (RuntimeError) no database");
    }

    #[test]
    fn only_repeated_crashes_are_a_crash_loop() {
        let mut problems = AppProblems::default();
        problems.take(Trouble::Health(Some("the VM is not running".to_owned())), Timestamp::UNIX_EPOCH);
        for is_loop in [false, false, false, true] {
            assert_eq!(problems.is_crash_loop(), is_loop);
            problems.add_crash(Exit::OutOfMemory, Timestamp::UNIX_EPOCH);
        }
    }
}
