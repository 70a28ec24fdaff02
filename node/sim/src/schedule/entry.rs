//! An entry of a schedule, and how its times and hosts are drawn.

use crate::genesis::Shape;
use crate::intervention::Intervention;
use crate::random::Random;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq)]
pub struct ScheduleEntry {
    pub at: Duration,
    pub intervention: Intervention,
}

/// Hosts that are not initially part of the cluster, and may join.
pub const SPARE_HOSTS: usize = 1;

pub(super) fn draw_time(random: &mut Random, faults_end_at: Duration) -> Duration {
    let latest = u64::try_from(faults_end_at.as_millis()).unwrap_or(u64::MAX).saturating_sub(1000);
    Duration::from_millis(random.between(5_000, latest))
}

pub(super) fn draw_host(random: &mut Random, shape: &Shape) -> usize {
    usize::try_from(random.below(shape.hosts as u64)).unwrap_or_default()
}

pub(super) fn seconds(random: &mut Random, low: u64, high: u64) -> Duration {
    Duration::from_millis(random.between(low * 1000, high * 1000))
}
