//! Closes each period of the apps' history, with the memory and CPU time of their VMs. Those come from the kernel, so
//! measuring costs a VM nothing, and works while it hangs.

use super::context::HostContext;
use crate::sites::meter::CountedBy;
use crate::telemetry::Metrics;
use relupd_core::ids::AppName;
use relupd_core::site::{PERIOD, ProcessUsage};
use relupd_host::limits::memory;
use relupd_host::service::process::{self, Stat};
use relupd_sys::clock::{Monotonic, monotonic, wall};
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A busy service manager must not delay the counts of requests.
const PID_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
struct ProcessReading {
    at: Monotonic,
    stat: Stat,
}

/// Runs until the member stops.
pub(crate) async fn meter_apps(host: Arc<HostContext>, metrics: Metrics) {
    let cluster = host.node_settings().cluster.clone();
    let proxy = host.proxy();
    let mut readings: BTreeMap<AppName, Option<ProcessReading>> = BTreeMap::new();
    let mut began = monotonic();
    loop {
        sleep(PERIOD).await;
        let state = cluster.state();
        let mut apps = BTreeMap::new();
        for app in state.apps.values().filter(|app| app.instances.contains_key(&cluster.me())) {
            let last = readings.entry(app.name().clone()).or_default();
            let process = measure(&host, app.name(), last).await.unwrap_or_default();
            let source = if proxy.has_site(app.name()) {
                CountedBy::Proxy { is_working: proxy.is_listening() && proxy.problem().is_none() }
            } else {
                CountedBy::Vm
            };
            apps.insert(app.name().clone(), (source, process));
        }
        readings.retain(|name, _| apps.contains_key(name));

        let ended = monotonic();
        let closed = host.meter().lock().await.close_period(wall(), ended.since(began), apps);
        began = ended;
        metrics.sites.add(&closed);
    }
}

/// The usage since the `last` reading. `None` if no VM runs, or if it cannot be measured.
async fn measure(
    host: &HostContext,
    app: &AppName,
    last: &mut Option<ProcessReading>,
) -> Option<ProcessUsage> {
    let what = "cannot measure an app's process";
    let read = |pid| process::stat(pid).ok_or_debug(what).flatten().filter(Stat::is_alive);
    let at = monotonic();
    let mut usage = ProcessUsage::default();
    let stat = if let Some(before) = *last
        && let Some(stat) = read(before.stat.pid)
        && stat.identity() == before.stat.identity()
    {
        usage.span = at.since(before.at);
        usage.cpu = stat.cpu_time().saturating_sub(before.stat.cpu_time());
        stat
    } else {
        let vm = host.vm(app).ok()?;
        usage.restarted = last.is_some();
        let answer = timeout(PID_TIMEOUT, vm.pid()).await.ok_or_debug(what)?;
        read(answer.ok_or_debug(what)??)?
    };
    usage.memory = memory::used_by(stat.pid);
    *last = Some(ProcessReading { at, stat });
    Some(usage)
}
