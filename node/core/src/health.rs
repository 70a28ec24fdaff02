//! Turns rounds of health checks into a verdict.
//!
//! Missing results are neither healthy nor unhealthy. A verdict records the VM boot it applies to and the start of the
//! oldest round it uses, so that a response from the old release is never credited to the new one.

use crate::clock::Monotonic;
use crate::ids::BootNonce;
use crate::spec::HealthPolicy;
use std::collections::VecDeque;
use std::time::Duration;

/// The health of one VM boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// `None` while no VM runs.
    pub boot_nonce: Option<BootNonce>,
    /// When the oldest round behind the verdict started.
    pub judged_at: Monotonic,
    /// When the current streak of failed rounds started; `None` if the latest round passed. The streak may still be too
    /// short for a verdict.
    pub failing_since: Option<Monotonic>,
    /// The latest round has failed only for lack of an answer, as it does if the app is merely busy.
    pub is_unanswered: bool,
    pub verdict: Verdict,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Not enough rounds yet.
    Unknown,
    /// Stays healthy until `unhealthy_after` consecutive rounds fail.
    Healthy { since: Monotonic },
    /// `unhealthy_after` consecutive rounds failed.
    Unhealthy { check: String, reason: String },
}

impl Health {
    pub const UNKNOWN: Self = Self {
        boot_nonce: None,
        judged_at: Monotonic::from_start(Duration::ZERO),
        failing_since: None,
        is_unanswered: false,
        verdict: Verdict::Unknown,
    };

    /// The verdict for this VM boot if it is based on rounds that started at `from` or later, otherwise unknown.
    #[must_use]
    pub fn of(&self, boot: &BootNonce, from: Monotonic) -> &Verdict {
        if self.boot_nonce.as_ref() == Some(boot) && self.judged_at >= from {
            &self.verdict
        } else {
            &Verdict::Unknown
        }
    }

    /// The time since which the VM has been healthy, based on rounds that started at `from` or later. `None` if the
    /// latest round failed. A bake needs this to finish; the verdict alone is not enough.
    #[must_use]
    pub fn proves(&self, boot: &BootNonce, from: Monotonic) -> Option<Monotonic> {
        match self.of(boot, from) {
            Verdict::Healthy { since } if self.failing_since.is_none() => Some(*since),
            Verdict::Healthy { .. } | Verdict::Unknown | Verdict::Unhealthy { .. } => None,
        }
    }

    /// `None` if the health is unknown.
    #[must_use]
    pub const fn flag(&self) -> Option<bool> {
        match self.verdict {
            Verdict::Unknown => None,
            Verdict::Healthy { .. } => Some(true),
            Verdict::Unhealthy { .. } => Some(false),
        }
    }
}

/// One round of all health checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    pub began: Monotonic,
    /// Failed checks, in spec order. Empty if the round passed.
    pub failures: Vec<CheckFailure>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckFailure {
    pub check: String,
    pub reason: String,
    /// The check has timed out, or relupd could not make it.
    pub is_unanswered: bool,
}

/// Tracks the health of one VM boot.
#[derive(Clone, Debug)]
pub struct Judge {
    healthy_after: usize,
    unhealthy_after: usize,
    grace_until: Monotonic,
    /// Start times of the rounds in the current streak, newest last, up to the threshold. One of the two is always
    /// empty.
    passes: VecDeque<Monotonic>,
    failures: VecDeque<Monotonic>,
    health: Health,
}

impl Judge {
    /// `started` is when the VM was first seen running.
    #[must_use]
    pub fn new(policy: &HealthPolicy, boot: BootNonce, started: Monotonic) -> Self {
        let health = if policy.checks.is_empty() {
            // Without checks a running VM is healthy, and that verdict never goes stale.
            Health {
                boot_nonce: Some(boot),
                judged_at: Monotonic::from_start(Duration::MAX),
                verdict: Verdict::Healthy { since: started },
                ..Health::UNKNOWN
            }
        } else {
            Health { boot_nonce: Some(boot), ..Health::UNKNOWN }
        };
        Self {
            healthy_after: threshold(policy.healthy_after),
            unhealthy_after: threshold(policy.unhealthy_after),
            grace_until: started + policy.start_grace,
            passes: VecDeque::new(),
            failures: VecDeque::new(),
            health,
        }
    }

    #[must_use]
    pub const fn health(&self) -> &Health {
        &self.health
    }

    pub fn observe(&mut self, round: &Round) {
        self.health.is_unanswered =
            !round.failures.is_empty() && round.failures.iter().all(|failure| failure.is_unanswered);
        match round.failures.first() {
            None => self.passed(round.began),
            Some(failure) => self.failed(round.began, failure),
        }
    }

    fn passed(&mut self, began: Monotonic) {
        self.failures.clear();
        self.health.failing_since = None;
        push_bounded(&mut self.passes, began, self.healthy_after);
        if let (true, Some(oldest)) = (self.passes.len() == self.healthy_after, self.passes.front()) {
            // The app is up, so the grace period ends. Otherwise a release that starts and then fails could pass its
            // bake within the grace period.
            self.grace_until = Monotonic::default();
            let since = match self.health.verdict {
                Verdict::Healthy { since } => since,
                Verdict::Unknown | Verdict::Unhealthy { .. } => began,
            };
            self.set_verdict(*oldest, Verdict::Healthy { since });
        }
    }

    fn failed(&mut self, began: Monotonic, failure: &CheckFailure) {
        self.passes.clear();
        if began < self.grace_until {
            return;
        }
        self.health.failing_since.get_or_insert(began);
        push_bounded(&mut self.failures, began, self.unhealthy_after);
        if let (true, Some(oldest)) = (self.failures.len() == self.unhealthy_after, self.failures.front()) {
            let CheckFailure { check, reason, .. } = failure.clone();
            self.set_verdict(*oldest, Verdict::Unhealthy { check, reason });
        }
    }

    fn set_verdict(&mut self, judged_at: Monotonic, verdict: Verdict) {
        self.health.judged_at = judged_at;
        self.health.verdict = verdict;
    }
}

fn threshold(rounds: u32) -> usize {
    usize::try_from(rounds.max(1)).unwrap_or(usize::MAX)
}

fn push_bounded(streak: &mut VecDeque<Monotonic>, began: Monotonic, bound: usize) {
    streak.push_back(began);
    if streak.len() > bound {
        streak.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{HealthCheck, Probe};

    fn at(seconds: u64) -> Monotonic {
        Monotonic::from_start(Duration::from_secs(seconds))
    }

    fn boot(nonce: &str) -> BootNonce {
        BootNonce(nonce.to_owned())
    }

    /// Two passes, three failures, ten seconds of grace.
    fn policy() -> HealthPolicy {
        let probe = Probe::Tcp { address: "127.0.0.1:1".to_owned() };
        HealthPolicy {
            interval: Duration::from_secs(1),
            healthy_after: 2,
            unhealthy_after: 3,
            start_grace: Duration::from_secs(10),
            checks: vec![HealthCheck { name: "tcp".to_owned(), timeout: Duration::from_secs(1), probe }],
        }
    }

    /// Rounds one second apart from `from` on: `+` passes, `-` fails.
    fn rounds(judge: &mut Judge, from: u64, answers: &str) {
        for (second, answer) in (from..).zip(answers.chars()) {
            let failure = CheckFailure {
                check: "tcp".to_owned(),
                reason: format!("refused at {second}"),
                is_unanswered: false,
            };
            let failures = if answer == '+' { vec![] } else { vec![failure] };
            judge.observe(&Round { began: at(second), failures });
        }
    }

    fn judge_at(started: u64) -> Judge {
        Judge::new(&policy(), boot("a"), at(started))
    }

    #[test]
    fn health_is_unknown_without_results() {
        assert_eq!(judge_at(0).health().verdict, Verdict::Unknown);
        assert_eq!(judge_at(0).health().flag(), None);
    }

    #[test]
    fn is_healthy_after_enough_passes_in_a_row() {
        let mut judge = judge_at(0);
        rounds(&mut judge, 20, "+-+");
        assert_eq!(judge.health().verdict, Verdict::Unknown);
        rounds(&mut judge, 23, "+");
        assert_eq!(judge.health().verdict, Verdict::Healthy { since: at(23) });
        assert_eq!(judge.health().judged_at, at(22));
    }

    #[test]
    fn is_unhealthy_after_enough_failures_in_a_row_and_reports_why() {
        let mut judge = judge_at(0);
        rounds(&mut judge, 20, "++--+--");
        assert_eq!(judge.health().verdict, Verdict::Healthy { since: at(21) });
        rounds(&mut judge, 27, "-");
        let reason = "refused at 27".to_owned();
        assert_eq!(judge.health().verdict, Verdict::Unhealthy { check: "tcp".to_owned(), reason });
        assert_eq!(judge.health().judged_at, at(25));
        rounds(&mut judge, 28, "++");
        assert_eq!(judge.health().verdict, Verdict::Healthy { since: at(29) });
    }

    #[test]
    fn failures_right_after_a_start_do_not_count() {
        let mut judge = judge_at(100);
        rounds(&mut judge, 100, "----------");
        assert_eq!(judge.health().verdict, Verdict::Unknown);
        rounds(&mut judge, 110, "---");
        assert_eq!(judge.health().flag(), Some(false));
    }

    /// Guards existing specs: an app may need the rounds after its grace period to start.
    #[test]
    fn an_app_may_start_as_late_as_the_last_round_that_could_fail_it() {
        let mut judge = judge_at(100);
        rounds(&mut judge, 100, "------------");
        assert_eq!(judge.health().verdict, Verdict::Unknown);
        rounds(&mut judge, 112, "++");
        assert_eq!(judge.health().flag(), Some(true));
    }

    #[test]
    fn grace_ends_with_the_first_healthy_verdict() {
        let mut judge = judge_at(100);
        rounds(&mut judge, 100, "-++---");
        assert_eq!(judge.health().flag(), Some(false));
    }

    #[test]
    fn health_from_before_an_installation_does_not_count_for_it() {
        let mut judge = judge_at(0);
        rounds(&mut judge, 20, "+++");
        let installed = at(23);
        // The first round after the installation fails; the earlier verdict still holds.
        rounds(&mut judge, 23, "-+");
        assert_eq!(judge.health().flag(), Some(true));
        assert_eq!(judge.health().of(&boot("a"), installed), &Verdict::Unknown);
        rounds(&mut judge, 25, "+");
        assert_eq!(judge.health().of(&boot("a"), installed), &Verdict::Healthy { since: at(21) });
    }

    #[test]
    fn nothing_is_proved_while_the_newest_round_has_failed() {
        let mut judge = judge_at(0);
        rounds(&mut judge, 20, "++-");
        assert_eq!(judge.health().flag(), Some(true), "one failed round is not a verdict");
        assert_eq!(judge.health().failing_since, Some(at(22)));
        assert_eq!(judge.health().proves(&boot("a"), at(0)), None);
        rounds(&mut judge, 23, "-");
        assert_eq!(judge.health().failing_since, Some(at(22)));
        rounds(&mut judge, 24, "+");
        assert_eq!(judge.health().proves(&boot("a"), at(0)), Some(at(21)));
    }

    #[test]
    fn health_of_one_vm_boot_does_not_count_for_another() {
        let mut judge = judge_at(0);
        rounds(&mut judge, 20, "++");
        assert_eq!(judge.health().of(&boot("b"), at(0)), &Verdict::Unknown);
    }

    #[test]
    fn without_checks_a_running_vm_is_healthy() {
        let nothing = HealthPolicy { checks: Vec::new(), ..policy() };
        let judge = Judge::new(&nothing, boot("a"), at(5));
        assert_eq!(judge.health().of(&boot("a"), at(1_000_000)), &Verdict::Healthy { since: at(5) });
    }
}
