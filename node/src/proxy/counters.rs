//! Adds up what the workers have counted. Each new worker starts from zero.

use super::config::backends;
use super::master::{Backend, Master};
use relupd_core::Message;
use relupd_core::ids::AppName;
use relupd_core::replacement::Workload;
use relupd_core::slots::Slot;
use std::collections::BTreeMap;

/// The responses that an app has sent through the proxy. The proxy's own pages do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) responses: u64,
    /// The responses with a status from 500, which include the requests that a crashed app did not answer.
    pub(crate) errors: u64,
}

/// The counts of one app. It reads only that app's backends, so the work of all apps grows with their number alone.
#[derive(Default)]
pub(super) struct Counters {
    /// The last statistics of each worker.
    statistics: BTreeMap<u32, BTreeMap<String, Backend>>,
    totals: BTreeMap<String, Counts>,
    workloads: BTreeMap<String, Workload>,
}

impl Counters {
    pub(super) async fn update(&mut self, master: &Master, app: &AppName) -> Result<(), Message> {
        let names = Slot::BOTH.map(|slot| backends(app, slot)).concat();
        let mut statistics = BTreeMap::new();
        for worker in master.processes().await?.unwrap_or_default().workers {
            statistics.insert(worker, master.some_backends(worker, &names).await?);
        }
        for (worker, backends) in &statistics {
            for (name, now) in backends {
                let before = self
                    .statistics
                    .get(worker)
                    .and_then(|known| known.get(name))
                    .cloned()
                    .unwrap_or_default();
                let total = self.totals.entry(name.clone()).or_default();
                total.responses += now.responses.saturating_sub(before.responses);
                total.errors += now.errors.saturating_sub(before.errors);
                let workload = self.workloads.entry(name.clone()).or_default();
                workload.requests += now.sent.saturating_sub(before.sent);
                workload.succeeded += now.succeeded.saturating_sub(before.succeeded);
            }
        }
        self.statistics = statistics;
        Ok(())
    }

    pub(super) fn has_workers(&self) -> bool {
        !self.statistics.is_empty()
    }

    pub(super) fn open_requests(&self, app: &AppName, slot: Slot) -> u64 {
        let [requests, _endless] = backends(app, slot);
        self.statistics.values().filter_map(|worker| worker.get(&requests)).map(|backend| backend.open).sum()
    }

    /// Of both slots, without streams.
    pub(super) fn workload(&self, app: &AppName) -> Workload {
        let mut sum = Workload::default();
        for [requests, _endless] in Slot::BOTH.map(|slot| backends(app, slot)) {
            let workload = self.workloads.get(&requests).copied().unwrap_or_default();
            sum.requests += workload.requests;
            sum.succeeded += workload.succeeded;
        }
        sum
    }

    pub(super) fn totals(&self, app: &AppName, slot: Slot) -> Counts {
        let mut sum = Counts::default();
        for total in backends(app, slot).iter().filter_map(|name| self.totals.get(name)) {
            sum.responses += total.responses;
            sum.errors += total.errors;
        }
        sum
    }
}
