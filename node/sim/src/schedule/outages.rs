//! Faults for apps with `instances` or schedules: outages that outlast a lease, and clocks that are far off.

use super::entry::{ScheduleEntry, draw_host, draw_time, seconds};
use crate::genesis::Shape;
use crate::intervention::Intervention;
use crate::random::Random;
use std::time::Duration;

/// Several hundred times what a real clock drifts. Clocks only lose time, because a fast one would shorten a bake.
const MAX_DRIFT_PPM: u64 = 80_000;

pub(super) fn long_outages(seed: u64, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    if shape.apps.iter().all(|app| app.instances.is_none() && app.schedules.is_empty()) {
        return Vec::new();
    }
    let random = &mut Random::new(seed, "long outages");
    let mut entries = Vec::new();
    for host in 0..shape.hosts {
        let ppm = -random.below(MAX_DRIFT_PPM).cast_signed();
        entries.push(ScheduleEntry {
            at: Duration::from_secs(1),
            intervention: Intervention::ClockDrift { host, ppm },
        });
    }
    for _ in 0..random.between(1, 4) {
        let at = draw_time(random, faults_end_at);
        let lasts = seconds(random, 30, 150).min(faults_end_at.saturating_sub(at));
        // Among equal hosts, the leader chooses the first.
        let host = draw_host(random, shape) / 2;
        let intervention = match random.below(6) {
            0 | 1 => Intervention::Partition { side: [host].into(), lasts },
            2 => Intervention::Stall { host, lasts },
            3 => Intervention::KillDaemon { host, down: lasts },
            4 => Intervention::PowerCut { host, down: lasts },
            _ => Intervention::WallClock { host, wrong_by_ms: random.below(600_000).cast_signed() - 300_000 },
        };
        entries.push(ScheduleEntry { at, intervention });
    }
    entries
}
