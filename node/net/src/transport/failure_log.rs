//! Suppresses repeated log lines while the same thing keeps failing.

use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a new cause must persist before it is logged, so that two alternating causes produce only one line.
const NEW_CAUSE_AFTER: Duration = Duration::from_secs(10);

/// A failure that has not recurred for this long is considered resolved.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// Failures further apart than this are treated as separate.
const INTERRUPTED_AFTER: Duration = Duration::from_secs(60);

/// External clients can use any number of addresses.
const MAX_SUBJECTS: usize = 10_000;

/// Tracks the current failure of each subject, such as a peer. A failure is logged once, again if its cause changes,
/// and once more when it is resolved.
#[derive(Debug)]
pub struct FailureLog<K> {
    /// How long something must keep failing before it is logged.
    first_after: Duration,
    failures: BTreeMap<K, Failure>,
}

#[derive(Debug)]
struct Failure {
    cause: String,
    since: Monotonic,
    last: Monotonic,
    logged: Option<String>,
}

impl<K: Ord> FailureLog<K> {
    pub const fn new(first_after: Duration) -> Self {
        Self { first_after, failures: BTreeMap::new() }
    }

    /// Records a failure and returns whether to log it. `cause` must not contain anything that varies between attempts.
    pub fn failed(&mut self, subject: K, cause: &str, now: Monotonic) -> bool {
        if self.failures.len() >= MAX_SUBJECTS {
            self.failures.retain(|_, failure| now.since(failure.last) < FORGOTTEN_AFTER);
            if self.failures.len() >= MAX_SUBJECTS {
                self.failures.clear();
            }
        }
        let new = || Failure { cause: cause.to_owned(), since: now, last: now, logged: None };
        let failure = self.failures.entry(subject).or_insert_with(new);
        if now.since(failure.last) >= FORGOTTEN_AFTER {
            *failure = new();
        }
        if failure.logged.is_none() && now.since(failure.last) >= INTERRUPTED_AFTER {
            failure.since = now;
        }
        failure.last = now;
        if failure.cause != cause {
            cause.clone_into(&mut failure.cause);
            if failure.logged.is_some() {
                failure.since = now;
            }
        }
        let lasts = now.since(failure.since);
        let is_due = match &failure.logged {
            None => lasts >= self.first_after,
            Some(logged) => logged != cause && lasts >= NEW_CAUSE_AFTER,
        };
        if is_due {
            failure.logged = Some(cause.to_owned());
        }
        is_due
    }

    /// Records a success and returns whether to log the recovery.
    pub fn recovered(&mut self, subject: &K) -> bool {
        self.failures.remove(subject).is_some_and(|failure| failure.logged.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Monotonic {
        Monotonic::from_start(Duration::from_secs(seconds))
    }

    #[test]
    fn a_failure_is_logged_once_and_its_end_once() {
        let mut log = FailureLog::new(Duration::ZERO);
        assert!(log.failed(1, "silent", at(0)));
        assert!((1..1000).all(|second| !log.failed(1, "silent", at(second))));
        assert!(log.failed(2, "silent", at(1000)), "another subject");
        assert!(log.recovered(&1));
        assert!(!log.recovered(&1));
        assert!(log.failed(1, "silent", at(1001)), "it fails again");
    }

    #[test]
    fn a_short_failure_is_not_logged() {
        let mut log = FailureLog::new(Duration::from_secs(10));
        assert!((0..10).all(|second| !log.failed(1, "silent", at(second))));
        assert!(!log.recovered(&1));
        assert!((20..30).all(|second| !log.failed(1, "silent", at(second))));
        assert!(log.failed(1, "silent", at(30)));
    }

    #[test]
    fn a_new_cause_is_logged_once_it_lasts() {
        let mut log = FailureLog::new(Duration::ZERO);
        assert!(log.failed(1, "silent", at(0)));
        let alternating = |second: u64| if second.is_multiple_of(2) { "silent" } else { "refused" };
        assert!((1..100).all(|second| !log.failed(1, alternating(second), at(second))));
        let logged: Vec<_> = (100..200).filter(|second| log.failed(1, "expired", at(*second))).collect();
        assert_eq!(logged, [110]);
    }

    #[test]
    fn a_failure_that_recurs_after_a_long_gap_is_logged_again() {
        let mut log = FailureLog::new(Duration::ZERO);
        assert!(log.failed(1, "refused", at(0)));
        assert!(!log.failed(1, "refused", at(599)));
        assert!(log.failed(1, "refused", at(1199)));
    }

    #[test]
    fn memory_is_bounded() {
        let mut log = FailureLog::new(Duration::ZERO);
        (0..2 * MAX_SUBJECTS).for_each(|caller| assert!(log.failed(caller, "refused", at(0))));
        assert!(log.failures.len() <= MAX_SUBJECTS);
    }
}
