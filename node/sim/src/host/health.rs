//! Health checks of a simulated app. The host determines the results. [`HealthMonitor`] is part of the daemon: it runs
//! on the daemon's clock and uses the real `Judge`.

use super::app::SimulatedApp;
use super::release::HealthBehaviour;
use super::settings::SettingsBehaviour;
use super::state::HostState;
use relupd::health::Health;
use relupd_core::driver::Liveness;
use relupd_core::health::{CheckFailure, Judge, Round, Verdict};
use relupd_core::spec::HealthPolicy;
use relupd_sys::clock::Monotonic;
use std::time::Duration;

impl SimulatedApp {
    /// How long a round of checks takes.
    pub fn probe_latency(&mut self) -> Duration {
        self.state.borrow_mut().delay(1, 80)
    }

    /// The failed checks of one round.
    pub fn probe(&mut self, now: Duration) -> Vec<CheckFailure> {
        self.advance_to(now);
        let mut state = self.state.borrow_mut();
        let failure = |reason: &str| CheckFailure {
            check: "http".to_owned(),
            reason: reason.to_owned(),
            is_unanswered: false,
        };
        let failures: Vec<_> = why_unhealthy(&mut state).map(failure).into_iter().collect();
        if let Some(vm) = state.vm_mut() {
            if failures.is_empty() {
                vm.rounds_passed += 1;
                vm.rounds_passed_in_a_row += 1;
                vm.has_passed = true;
                vm.rounds_failed_in_a_row = 0;
            } else {
                vm.rounds_failed_in_a_row += 1;
                vm.rounds_passed_in_a_row = 0;
            }
        }
        failures
    }
}

fn why_unhealthy(state: &mut HostState) -> Option<&'static str> {
    let Some(vm) = state.vm() else { return Some("connection refused") };
    if vm.unmigrated {
        return Some("500: function_clause");
    }
    if vm.is_unhealthy {
        return Some("503: the connection pool is exhausted");
    }
    if state.surroundings.is_unhealthy {
        return Some("503: its peers do not answer");
    }
    if state.now.saturating_sub(vm.booted_at) < state.surroundings.warm_up {
        return Some("503: it has not caught up");
    }
    if state.behaviour_with(vm.settings) == SettingsBehaviour::Unhealthy {
        return Some("503: wrong settings");
    }
    let Some(code) = &vm.code else { return None };
    let age = state.now.saturating_sub(vm.since);
    match state.catalog.on(state.setup.host, code).health {
        HealthBehaviour::Good | HealthBehaviour::DiesAfter(_) => None,
        HealthBehaviour::Unhealthy => Some("503"),
        HealthBehaviour::UnhealthyAfter(after) if age >= after => Some("503: out of memory"),
        HealthBehaviour::UnhealthyAfter(_) => None,
        HealthBehaviour::Flaps { per_mille } => state.random.chance(per_mille).then_some("timeout"),
    }
}

/// Runs rounds of checks one at a time, like `relupd::health::Monitor`.
#[derive(Debug)]
pub struct HealthMonitor {
    policy: HealthPolicy,
    judge: Option<Judge>,
    health: Health,
    next: Option<Monotonic>,
    /// When the current round started, if one is running.
    asked: Option<Monotonic>,
    prompted: bool,
}

impl HealthMonitor {
    pub fn new(policy: HealthPolicy) -> Self {
        Self { policy, judge: None, health: Health::UNKNOWN, next: None, asked: None, prompted: false }
    }

    pub fn health(&self) -> &Health {
        &self.health
    }

    /// `None` while a round is running or no VM is up.
    pub fn next_round(&self) -> Option<Monotonic> {
        self.next
    }

    /// Switches to this policy. Returns whether it differs from the previous one.
    pub fn judge_by(&mut self, now: Monotonic, policy: &HealthPolicy, liveness: &Liveness) -> bool {
        let is_new = self.policy != *policy;
        if is_new {
            self.policy = policy.clone();
            self.judge = None;
            self.liveness_changed(now, liveness);
        }
        is_new
    }

    /// Each VM boot gets a new `Judge`.
    pub fn liveness_changed(&mut self, now: Monotonic, liveness: &Liveness) {
        let same = matches!((liveness, &self.health.boot_nonce), (Liveness::Up { boot_nonce }, Some(judged)) if boot_nonce == judged);
        if same && self.judge.is_some() {
            return;
        }
        (self.judge, self.next, self.asked) = (None, None, None);
        self.health = match liveness {
            Liveness::Unknown => Health::UNKNOWN,
            Liveness::Down => {
                let reason = "the VM is not running".to_owned();
                let verdict = Verdict::Unhealthy { check: "vm".to_owned(), reason };
                Health { judged_at: now, verdict, ..Health::UNKNOWN }
            }
            Liveness::Up { boot_nonce } => {
                let judge = Judge::new(&self.policy, boot_nonce.clone(), now);
                let health = judge.health().clone();
                self.judge = Some(judge);
                self.next = (!self.policy.checks.is_empty()).then_some(now);
                health
            }
        };
    }

    pub fn ask(&mut self, now: Monotonic) {
        self.next = None;
        self.asked = Some(now);
    }

    /// Completes the round. Results from an earlier VM boot are ignored.
    pub fn answered(&mut self, now: Monotonic, failures: Vec<CheckFailure>) {
        let (Some(began), Some(judge)) = (self.asked.take(), &mut self.judge) else { return };
        judge.observe(&Round { began, failures });
        self.health = judge.health().clone();
        let prompted = std::mem::take(&mut self.prompted);
        self.next = Some(if prompted { now } else { (began + self.policy.interval).max(now) });
    }

    /// Requests a round now, or right after the current one.
    pub fn prompt(&mut self, now: Monotonic) {
        if self.next.is_some() {
            self.next = Some(now);
        } else {
            self.prompted = true;
        }
    }
}
