//! Decides from the hosts' counts when a site starts to fail, and when it has recovered.

use super::history::{KEPT_PERIODS, PERIOD, PERIODS_PER_MINUTE, RecentResponses};
use super::responses::Tally;
use crate::ids::{NodeId, RolloutId};
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::app::site::{SOON_AFTER_DEPLOY, SiteFailure};
use crate::state::command::Command;
use crate::state::rollout::kind::RolloutKind;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// A site fails if this share of its requests has failed in each quarter of a window, so that a burst is not enough.
struct FailureRule {
    periods: usize,
    percent: u64,
    /// In the whole window.
    least_failed: u64,
}

/// The longer windows are for sites with few visitors.
const RULES: [FailureRule; 3] = [
    FailureRule { periods: 8, percent: 5, least_failed: 10 },
    FailureRule { periods: KEPT_PERIODS, percent: 5, least_failed: 30 },
    FailureRule { periods: KEPT_PERIODS, percent: 25, least_failed: 10 },
];

/// Lower than in the rules, so that a share near their limit is one incident.
const RECOVERED_PERCENT: u64 = 2;

/// Fewer requests say little about a host or a minute.
const ENOUGH_REQUESTS: u64 = 10;

/// A crawler that asks for robots.txt does not show that a site works.
const LEAST_SERVED: u64 = 5;

/// The reports of an app's hosts.
#[derive(Debug, Default)]
pub struct SiteSurvey {
    pub hosts: BTreeMap<NodeId, RecentResponses>,
    /// A reachable host has not reported. It may be the one that fails.
    pub is_incomplete: bool,
}

impl SiteSurvey {
    /// The command that records the start or the end of a failure, if one is due.
    #[must_use]
    pub fn decide(&self, state: &ClusterState, app: &App, now: Timestamp) -> Option<Command> {
        let failure = self.failure(state, app, now);
        let is_due = match app.site_failure {
            None => failure.is_some(),
            Some(_) => self.has_recovered() && !app.is_offline_on_purpose(),
        };
        is_due.then(|| Command::SetSiteFailure { app: app.name().clone(), failure })
    }

    /// `None` unless the site is failing now.
    #[must_use]
    pub fn failure(&self, state: &ClusterState, app: &App, now: Timestamp) -> Option<SiteFailure> {
        let mut periods = self.totals();
        // A long window still has failures that have ended.
        if is_serving(&periods) {
            return None;
        }
        forget_earlier_incidents(&mut periods);
        let rule = RULES.iter().find(|rule| rule.applies(&periods))?;
        let length = rule.length_of_failure(&periods);
        let since = now.checked_sub(PERIOD * u32::try_from(length).ok()?).ok()?;
        let Tally { requests, failed } = periods[..length].iter().sum();
        let only_on = self.only_failing_hosts(rule, length);
        Some(SiteFailure {
            since,
            requests,
            failed,
            only_on,
            after: rollout_before(state, app, since),
            was_serving: is_serving(&periods[length..]),
        })
    }

    fn has_recovered(&self) -> bool {
        // A daemon that has just started has forgotten its failures.
        let is_known =
            !self.is_incomplete && self.hosts.values().all(|host| host.periods.len() >= PERIODS_PER_MINUTE);
        is_known && is_serving(&self.totals())
    }

    /// The sums of all hosts, newest first.
    fn totals(&self) -> [Tally; KEPT_PERIODS] {
        std::array::from_fn(|index| self.hosts.values().filter_map(|host| host.periods.get(index)).sum())
    }

    /// Empty unless another host is known to serve its visitors.
    fn only_failing_hosts(&self, rule: &FailureRule, length: usize) -> BTreeSet<NodeId> {
        let mut failing = BTreeSet::new();
        let mut is_any_spared = false;
        for (node, host) in &self.hosts {
            let tally: Tally = host.periods.iter().take(length).sum();
            if tally.fails_at_least(rule.percent) {
                failing.insert(*node);
            } else if tally.requests >= ENOUGH_REQUESTS && !tally.fails_at_least(RECOVERED_PERCENT) {
                is_any_spared = true;
            }
        }
        if is_any_spared { failing } else { BTreeSet::new() }
    }
}

impl FailureRule {
    fn applies(&self, periods: &[Tally]) -> bool {
        let window = &periods[..self.periods];
        let fails = |quarter: &[Tally]| quarter.iter().sum::<Tally>().fails_at_least(self.percent);
        window.iter().sum::<Tally>().failed >= self.least_failed && window.chunks(self.periods / 4).all(fails)
    }

    /// The number of periods since the failures began, which may be before the window.
    fn length_of_failure(&self, periods: &[Tally]) -> usize {
        let mut length = 0;
        for (index, period) in periods.iter().enumerate() {
            if period.fails_at_least(self.percent) && index < length + self.periods {
                length = index + 1;
            }
        }
        length
    }
}

/// What lies before the latest recovery belongs to another incident, with its own start and its own suspect.
fn forget_earlier_incidents(periods: &mut [Tally]) {
    let Some(recovery) = (0..periods.len()).find(|index| is_serving(&periods[*index..])) else { return };
    for period in periods.iter_mut().skip(recovery + PERIODS_PER_MINUTE).filter(|period| period.failed > 0) {
        *period = Tally::default();
    }
}

/// Judges the last minute, or more if that has few requests. A site with hardly any is unknown.
fn is_serving(periods: &[Tally]) -> bool {
    let mut latest = Tally::default();
    for (index, period) in periods.iter().enumerate() {
        if index >= PERIODS_PER_MINUTE && latest.requests >= ENOUGH_REQUESTS {
            break;
        }
        latest = latest.plus(*period);
    }
    latest.requests >= LEAST_SERVED && !latest.fails_at_least(RECOVERED_PERCENT)
}

/// The rollout that was running, or had just ended, when the failures began.
fn rollout_before(state: &ClusterState, app: &App, since: Timestamp) -> Option<RolloutId> {
    // The first failure can lie anywhere in its period, and the hosts' periods do not end together.
    let latest_start = since.checked_add(PERIOD).ok()?;
    let latest = state.rollouts.values().rfind(|rollout| {
        let has_changed_a_node = rollout.nodes.values().any(|node| node.touched.is_some());
        rollout.plan.app == *app.name()
            && rollout.plan.kind() != RolloutKind::CatchUp
            && has_changed_a_node
            && rollout.started_at <= latest_start
    })?;
    latest.ended_at.is_none_or(|end| since.duration_since(end) <= SOON_AFTER_DEPLOY).then_some(latest.id)
}
