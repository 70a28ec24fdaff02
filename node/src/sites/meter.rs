//! This host's counts and history of each app. They are kept in memory only.

use jiff::Timestamp;
use relupd_core::gates::Rates;
use relupd_core::ids::AppName;
use relupd_core::replacement::Workload;
use relupd_core::site::{HostHistory, Minute, ProcessUsage, RecentResponses, Responses};
use relupd_proto::api::v1;
use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};

pub(crate) const KEPT_FAILURES: usize = 20;

/// A longer sample covers a time when the daemon was down, and says little about the present.
const LONGEST_SAMPLE: Duration = Duration::from_secs(60);

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct SharedMeter(Arc<Mutex<SiteMeter>>);

impl SharedMeter {
    pub(crate) async fn lock(&self) -> MutexGuard<'_, SiteMeter> {
        self.0.lock().await
    }
}

#[derive(Default)]
pub(crate) struct SiteMeter {
    apps: BTreeMap<AppName, AppMeter>,
    /// The reports that the proxy has sent in this period, and those that have arrived.
    sent: u64,
    received: u64,
}

#[derive(Default)]
struct AppMeter {
    /// These two are the counts of the current period.
    by_proxy: Responses,
    by_vm: Responses,
    /// Since the daemon has started.
    workload_in_vm: Workload,
    history: HostHistory,
    /// Newest first.
    failures: VecDeque<v1::FailedRequest>,
}

/// How a request at the proxy has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RequestEnd {
    Served,
    Failed(v1::FailedRequest),
    Maintenance,
    Abandoned,
}

/// Who has counted an app's requests during a period.
#[derive(Clone, Copy)]
pub(crate) enum CountedBy {
    /// The silence of a proxy that has a problem does not mean that there were no visitors.
    Proxy {
        is_working: bool,
    },
    Vm,
}

impl SiteMeter {
    /// Notes that a report has arrived, and how many the proxy has sent since the one before.
    pub(crate) const fn add_report(&mut self, sent: u64) {
        self.sent = self.sent.saturating_add(sent);
        self.received += 1;
    }

    pub(crate) fn add_request(&mut self, app: AppName, end: RequestEnd, latency_ms: Option<u64>) {
        let meter = self.apps.entry(app).or_default();
        match end {
            RequestEnd::Served => {}
            RequestEnd::Failed(request) => {
                meter.by_proxy.tally.failed += 1;
                meter.failures.truncate(KEPT_FAILURES - 1);
                meter.failures.push_front(request);
            }
            RequestEnd::Abandoned => {
                meter.by_proxy.abandoned += 1;
                return;
            }
            RequestEnd::Maintenance => {
                meter.by_proxy.maintenance += 1;
                return;
            }
        }
        meter.by_proxy.tally.requests += 1;
        if let Some(latency) = latency_ms {
            meter.by_proxy.add_latency(latency, 1);
        }
    }

    pub(crate) fn add_sample(&mut self, app: AppName, rates: &Rates) {
        if rates.span <= LONGEST_SAMPLE {
            let meter = self.apps.entry(app).or_default();
            let responses = Responses::of_vm(rates);
            meter.by_vm = meter.by_vm.plus(&responses);
            // Requests that have started include those that hang.
            meter.workload_in_vm.requests += rates.started.saturating_sub(rates.health_checks);
            meter.workload_in_vm.succeeded += responses.tally.requests.saturating_sub(responses.tally.failed);
        }
    }

    /// Ends a period of this length, and returns its counts. Forgets all other apps.
    pub(crate) fn close_period(
        &mut self,
        now: Timestamp,
        span: Duration,
        apps: BTreeMap<AppName, (CountedBy, ProcessUsage)>,
    ) -> BTreeMap<AppName, Responses> {
        self.apps.retain(|name, _| apps.contains_key(name));
        let sent = take(&mut self.sent);
        let received = take(&mut self.received);
        let mut closed = BTreeMap::new();
        for (name, (source, process)) in apps {
            let meter = self.apps.entry(name.clone()).or_default();
            let mut responses = take(&mut meter.by_proxy).scaled(received, sent);
            let by_vm = take(&mut meter.by_vm);
            match source {
                CountedBy::Proxy { is_working } if is_working || received > 0 => responses.span = span,
                CountedBy::Proxy { .. } => {}
                CountedBy::Vm => responses = by_vm,
            }
            meter.history.add(now, &responses, process);
            closed.insert(name, responses);
        }
        closed
    }

    pub(crate) fn workload_in_vm(&self, app: &AppName) -> Option<Workload> {
        self.apps.get(app).map(|meter| meter.workload_in_vm)
    }

    pub(crate) fn recent(&self, app: &AppName) -> RecentResponses {
        self.apps.get(app).map(|meter| meter.history.recent()).unwrap_or_default()
    }

    pub(crate) fn minutes(&self, app: &AppName) -> VecDeque<Minute> {
        self.apps.get(app).map(|meter| meter.history.minutes().clone()).unwrap_or_default()
    }

    pub(crate) fn failures(&self, app: &AppName) -> Vec<v1::FailedRequest> {
        self.apps.get(app).map(|meter| meter.failures.clone().into()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::site::{PERIOD, Tally};

    fn shop() -> AppName {
        "shop".parse().unwrap()
    }

    fn close(meter: &mut SiteMeter, is_working: bool) -> Responses {
        let apps = [(shop(), (CountedBy::Proxy { is_working }, ProcessUsage::default()))];
        meter.close_period(Timestamp::UNIX_EPOCH, PERIOD, apps.into())[&shop()]
    }

    #[test]
    fn dropped_reports_do_not_lower_the_rate() {
        let mut meter = SiteMeter::default();
        for end in
            [RequestEnd::Served, RequestEnd::Failed(v1::FailedRequest::default()), RequestEnd::Maintenance]
        {
            meter.add_report(10);
            meter.add_request(shop(), end, Some(1));
        }
        let closed = close(&mut meter, true);
        assert_eq!(closed.tally, Tally { requests: 20, failed: 10 });
        assert_eq!(closed.per_second(), Some(6.0));
    }

    #[test]
    fn a_stopped_proxy_leaves_a_gap() {
        let mut meter = SiteMeter::default();
        assert_eq!(close(&mut meter, true).per_second(), Some(0.0));
        assert_eq!(close(&mut meter, false).per_second(), None);
    }
}
