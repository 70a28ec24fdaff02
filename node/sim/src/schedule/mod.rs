//! Derives a cluster's interventions and their times from a seed, before anything runs. A schedule is a list, so that a
//! failing one can be shrunk.

mod deploys;
mod entry;
mod faults;
mod outages;

pub use entry::{SPARE_HOSTS, ScheduleEntry};

use crate::chores::Chore;
use crate::genesis::{self, Shape, VERSIONS};
use crate::host::VALUES;
use crate::intervention::{Intervention, OperatorOrder};
use crate::random::Random;
use crate::rare_cases::RareCase;
use deploys::vary_rollouts;
use entry::{draw_host, draw_time, seconds};
use faults::{address_changes, blackouts, draw_fault, incidents, triggers, unauthorized_peers};
use relupd_core::format::Format;
use relupd_core::rollout::plan::Goal;
use relupd_core::state::app::Removal;
use relupd_core::state::rollout::AbortMode;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub struct Schedule {
    pub entries: Vec<ScheduleEntry>,
    /// All faults end at this time. Then everything has to settle.
    pub faults_end_at: Duration,
}

impl Schedule {
    pub fn draw(seed: u64, shape: &Shape) -> Self {
        let mut random = Random::new(seed, "schedule");
        let random = &mut random;
        let faults_end_at = Duration::from_secs(random.between(120, 300));
        let mut entries = operator_orders(random, shape, faults_end_at);
        change_settings(seed, shape, &mut entries);
        entries.extend(incidents(seed, shape, &entries));
        vary_rollouts(seed, shape, faults_end_at, &mut entries);
        entries.extend(removals(seed, shape, faults_end_at));
        entries.extend(drains(seed, shape, faults_end_at));
        entries.extend(chores(seed, shape, faults_end_at));
        // Some seeds have no faults, some have many.
        let faults = match random.below(5) {
            0 => 0,
            1 | 2 => random.between(1, 4),
            3 => random.between(4, 10),
            _ => random.between(10, 24),
        };
        for _ in 0..faults {
            let at = draw_time(random, faults_end_at);
            entries.push(ScheduleEntry { at, intervention: draw_fault(random, shape) });
        }
        entries.extend(daemon_upgrades(seed, shape, faults_end_at));
        entries.extend(blackouts(seed, shape, faults_end_at));
        entries.extend(outages::long_outages(seed, shape, faults_end_at));
        entries.extend(address_changes(seed, shape, faults_end_at));
        entries.extend(unauthorized_peers(seed, shape, faults_end_at));
        entries.extend(triggers(&mut Random::new(seed, "ambushes"), shape, faults_end_at));
        // Before the first rollout starts.
        let case = RareCase::of(seed).map(|case| case.intervention(shape));
        entries.extend(case.map(|intervention| ScheduleEntry { at: Duration::from_secs(4), intervention }));
        entries.sort_by_key(|entry| entry.at);
        Self { entries, faults_end_at }
    }

    /// The schedule with only these entries.
    pub fn only(&self, keep: &[usize]) -> Self {
        let entries = keep.iter().filter_map(|index| self.entries.get(*index).cloned()).collect();
        Self { entries, faults_end_at: self.faults_end_at }
    }
}

fn operator_orders(random: &mut Random, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    let mut entries = Vec::new();
    for app in &shape.apps {
        let name = || app.name.clone();
        let mut begin = Duration::from_secs(random.between(6, 25));
        let mut version = 1;
        while begin < faults_end_at {
            let start_after =
                if random.chance(150) { seconds(random, 5, 60) } else { Duration::from_millis(20) };
            let goal = Goal::Version(genesis::version(VERSIONS[version.min(VERSIONS.len() - 1)]));
            entries.push(ScheduleEntry {
                at: begin,
                intervention: Intervention::Order(OperatorOrder::Roll { app: name(), goal, start_after }),
            });
            for _ in 0..random.below(3) {
                let intervention = Intervention::Order(match random.below(6) {
                    0 | 1 => OperatorOrder::Pause { app: name() },
                    2 => OperatorOrder::Abort { app: name(), mode: AbortMode::Hold },
                    3 => OperatorOrder::Abort { app: name(), mode: AbortMode::Revert },
                    _ => OperatorOrder::Promote { app: name() },
                });
                let pause = matches!(intervention, Intervention::Order(OperatorOrder::Pause { .. }));
                let at = begin + seconds(random, 1, 90);
                entries.push(ScheduleEntry { at, intervention });
                if pause {
                    let at = at + seconds(random, 1, 60);
                    entries.push(ScheduleEntry {
                        at,
                        intervention: Intervention::Order(OperatorOrder::Resume { app: name() }),
                    });
                }
            }
            version = usize::try_from(random.between(1, VERSIONS.len() as u64 - 1)).unwrap_or(1);
            begin += seconds(random, 60, 200);
        }
    }
    for _ in 0..random.below(3) {
        let app = random.pick(&shape.apps).map(|app| app.name.clone());
        let Some(app) = app else { break };
        let host = draw_host(random, shape);
        let order = match random.below(12) {
            11 => OperatorOrder::Describe { host },
            0 | 1 => OperatorOrder::LiftQuarantines,
            2 | 3 => OperatorOrder::Repair { host, app },
            4 => OperatorOrder::SetRunning { app, running: false },
            5 | 6 => OperatorOrder::Remove { host },
            7 => OperatorOrder::Apply { app },
            8 => OperatorOrder::Push { app },
            _ => OperatorOrder::Join { host: shape.hosts },
        };
        let at = draw_time(random, faults_end_at);
        if let OperatorOrder::SetRunning { app, .. } = &order {
            let again = OperatorOrder::SetRunning { app: app.clone(), running: true };
            entries.push(ScheduleEntry {
                at: at + seconds(random, 10, 90),
                intervention: Intervention::Order(again),
            });
        }
        entries.push(ScheduleEntry { at, intervention: Intervention::Order(order) });
    }
    entries
}

/// Makes many plans also change the settings. Some change only the settings, restart the app, or roll
/// back.
fn change_settings(seed: u64, shape: &Shape, entries: &mut Vec<ScheduleEntry>) {
    let mut random = Random::new(seed, "settings");
    let random = &mut random;
    let mut applied = Vec::new();
    for entry in entries.iter_mut() {
        let Intervention::Order(OperatorOrder::Roll { app, goal, .. }) = &mut entry.intervention else {
            continue;
        };
        let other = match random.below(12) {
            0 | 1 => Some(Goal::Settings),
            2 => Some(Goal::PREVIOUS),
            3 if random.chance(500) => Some(Goal::RestartWithSecrets),
            3 => Some(Goal::Restart { only: None }),
            4 => Some(Goal::Restart { only: Some(genesis::node_id(draw_host(random, shape))) }),
            _ => None,
        };
        if other == Some(Goal::Settings) || random.chance(400) {
            // In time for the plan.
            let at = entry.at.saturating_sub(Duration::from_secs(1));
            let order = OperatorOrder::Configure { app: app.clone(), value: random.below(VALUES) };
            applied.push(ScheduleEntry { at, intervention: Intervention::Order(order) });
        }
        if let Some(other) = other {
            *goal = other;
        }
    }
    entries.extend(applied);
}

/// In some clusters, an app is removed and later recreated with the same name.
fn removals(seed: u64, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    let mut random = Random::new(seed, "removals");
    let random = &mut random;
    if !random.chance(150) {
        return Vec::new();
    }
    let spec = random.pick(&shape.apps).cloned().expect("there is an app");
    let removal = if random.chance(500) { Removal::Purge } else { Removal::KeepFiles };
    let at = draw_time(random, faults_end_at);
    let end = OperatorOrder::End { app: spec.name.clone(), removal };
    let mut entries = vec![ScheduleEntry { at, intervention: Intervention::Order(end) }];
    // The removal completes only after it has reached every host, so the first order may come too early.
    for _ in 0..3 {
        let create = OperatorOrder::Create { spec: Box::new(spec.clone()) };
        let at = at + seconds(random, 5, 90);
        entries.push(ScheduleEntry { at, intervention: Intervention::Order(create) });
    }
    entries
}

/// In some clusters, hosts are drained, often while rollouts continue without them.
fn drains(seed: u64, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    let mut random = Random::new(seed, "drains");
    let random = &mut random;
    let mut entries = Vec::new();
    if !random.chance(250) {
        return entries;
    }
    for _ in 0..random.between(1, 3) {
        let (host, keeps_apps) = (draw_host(random, shape), random.chance(300));
        let mut at = draw_time(random, faults_end_at);
        // The first order may come while the node takes part in a rollout.
        for _ in 0..3 {
            let drain = OperatorOrder::Drain { host, keeps_apps };
            entries.push(ScheduleEntry { at, intervention: Intervention::Order(drain) });
            at += seconds(random, 1, 30);
        }
        if random.chance(500) {
            let down = seconds(random, 5, 60);
            entries.push(ScheduleEntry { at, intervention: Intervention::PowerCut { host, down } });
        }
        at += seconds(random, 5, 120);
        let undrain = Intervention::Order(OperatorOrder::Undrain { host });
        entries.push(ScheduleEntry { at, intervention: undrain });
    }
    entries.retain(|entry| entry.at < faults_end_at);
    entries
}

/// In some clusters operators do more than deploy. A chore that needs a newer format is refused.
fn chores(seed: u64, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    let mut random = Random::new(seed, "chores");
    let random = &mut random;
    let mut entries = Vec::new();
    while random.chance(350) {
        let app = random.pick(&shape.apps).map(|app| app.name.clone()).expect("there is an app");
        let mut at = draw_time(random, faults_end_at / 2);
        for chore in Chore::draw(random) {
            let order = OperatorOrder::Chore { app: app.clone(), chore };
            entries.push(ScheduleEntry { at, intervention: Intervention::Order(order) });
            if matches!(chore, Chore::UseSecret | Chore::UseTls) {
                // Often before the leader has sealed the secret or the certificate for every node.
                let (at, goal) = (at + Duration::from_millis(20), Goal::Settings);
                let roll = OperatorOrder::Roll { app: app.clone(), goal, start_after: Duration::ZERO };
                entries.push(ScheduleEntry { at, intervention: Intervention::Order(roll) });
            }
            at += seconds(random, 0, 30);
        }
    }
    entries.retain(|entry| entry.at < faults_end_at);
    entries
}

/// Upgrades every host of a cluster that is not live, within its first minute. Until then, its old daemons stop and start
/// the apps, so that every later start of a daemon may replay entries of the old format.
fn upgrade_from_old_format(random: &mut Random, shape: &Shape) -> Vec<ScheduleEntry> {
    let mut entries = Vec::new();
    for app in &shape.apps {
        for (at, running) in [(3, false), (5, true)] {
            let order = OperatorOrder::SetRunning { app: app.name.clone(), running };
            entries.push(ScheduleEntry {
                at: Duration::from_secs(at),
                intervention: Intervention::Order(order),
            });
        }
    }
    for host in 0..shape.hosts {
        let (at, down) = (seconds(random, 10, 40), seconds(random, 0, 20));
        entries.push(ScheduleEntry { at, intervention: Intervention::Upgrade { host, down } });
    }
    entries
}

/// In most clusters that start with a released relupd, upgrades each host while everything else continues. Some orders
/// that need the new format come too early.
fn daemon_upgrades(seed: u64, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    let mut random = Random::new(seed, "the next relupd");
    let random = &mut random;
    let mut entries = Vec::new();
    if shape.format < Format::OLDEST_LIVE {
        entries = upgrade_from_old_format(random, shape);
    }
    if shape.format == Format::NEWEST || !random.chance(700) {
        return entries;
    }
    for host in 0..shape.hosts {
        let (at, down) = (draw_time(random, faults_end_at), seconds(random, 0, 20));
        entries.push(ScheduleEntry { at, intervention: Intervention::Upgrade { host, down } });
        let at = at + down + seconds(random, 0, 10);
        entries
            .push(ScheduleEntry { at, intervention: Intervention::Order(OperatorOrder::Describe { host }) });
    }
    for _ in 0..4 {
        entries.push(ScheduleEntry {
            at: draw_time(random, faults_end_at),
            intervention: Intervention::Order(OperatorOrder::RaiseFormat),
        });
    }
    entries
}
