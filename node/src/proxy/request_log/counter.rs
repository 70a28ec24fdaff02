//! Counts the requests that the proxy reports. A forwarded request is reported once, by the host that the client chose.

use super::entry::RequestEntry;
use crate::sites::meter::{RequestEnd, SharedMeter};
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_sys::clock::{Monotonic, monotonic, wall};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The proxy's route follows the end of a maintenance within this time.
const ROUTE_DELAY: Duration = Duration::from_secs(2);

/// After a reload, old workers keep reporting until their last client has left.
const KEPT_WORKERS: usize = 16;

pub(crate) struct RequestCounter {
    states: watch::Receiver<Arc<ClusterState>>,
    meter: SharedMeter,
    numbers: ReportNumbers,
    /// When each app was last seen to be offline on purpose.
    offline_at: BTreeMap<AppName, Monotonic>,
}

impl RequestCounter {
    pub(crate) fn new(states: watch::Receiver<Arc<ClusterState>>, meter: SharedMeter) -> Self {
        Self { states, meter, numbers: ReportNumbers::default(), offline_at: BTreeMap::new() }
    }

    pub(super) async fn count(&mut self, entry: &RequestEntry<'_>) {
        let visit = entry.visited_app().map(|app| (self.end_of(&app, entry), app));
        let mut meter = self.meter.lock().await;
        if let Some((worker, number)) = entry.number {
            meter.add_report(self.numbers.advance(worker, number));
        }
        if let Some((end, app)) = visit {
            meter.add_request(app, end, entry.latency_ms());
        }
    }

    fn end_of(&mut self, app: &AppName, entry: &RequestEntry<'_>) -> RequestEnd {
        if !entry.has_failed() {
            return if entry.is_abandoned() { RequestEnd::Abandoned } else { RequestEnd::Served };
        }
        let now = monotonic();
        if self.states.borrow().apps.get(app).is_some_and(App::is_offline_on_purpose) {
            self.offline_at.insert(app.clone(), now);
        }
        if self.offline_at.get(app).is_some_and(|at| now.since(*at) < ROUTE_DELAY) {
            return RequestEnd::Maintenance;
        }
        RequestEnd::Failed(entry.failure(wall()))
    }
}

/// The highest number among each worker's reports. The proxy drops those that a busy daemon has no room for.
#[derive(Default)]
struct ReportNumbers(VecDeque<(u32, u32)>);

impl ReportNumbers {
    /// Returns how many reports the worker has sent since the last call. Its threads may overtake each other.
    fn advance(&mut self, worker: u32, number: u32) -> u64 {
        let Some((_, highest)) = self.0.iter_mut().find(|(known, _)| *known == worker) else {
            self.0.truncate(KEPT_WORKERS - 1);
            self.0.push_front((worker, number));
            return 1;
        };
        let Ok(ahead) = u64::try_from(number.wrapping_sub(*highest).cast_signed()) else { return 0 };
        *highest = number;
        ahead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_count_once_across_workers_threads_and_an_overflow() {
        let mut numbers = ReportNumbers::default();
        let reports = [(7, 500), (7, 502), (8, u32::MAX), (7, 501), (8, 2), (7, 510)];
        assert_eq!(reports.map(|(worker, number)| numbers.advance(worker, number)), [1, 2, 1, 0, 3, 8]);
    }
}
