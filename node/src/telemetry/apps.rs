//! Metrics from inside the VMs on this host, from its proxy, and about the gates that judge the apps.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use relupd_core::gates::{Judgement, LATENCY_BUCKETS, Sample};
use relupd_core::ids::AppName;
use relupd_core::state::rollout::finding::Finding;
use std::collections::BTreeMap;
use tokio::sync::watch;

type Labels = Vec<(&'static str, String)>;

/// A metric's name and help, and its value in a sample.
type Reading = (&'static str, &'static str, fn(&Sample) -> u64);

const COUNTERS: [Reading; 5] = [
    ("app_crashes", "Crashed processes and requests", |sample| sample.crashes),
    ("app_supervisor_restarts", "Children that a supervisor restarted", |sample| sample.restarts),
    ("app_error_logs", "Log events at the level error or above", |sample| sample.rates.errors),
    ("app_requests", "HTTP requests", |sample| sample.rates.requests),
    ("app_5xx_responses", "HTTP responses with a 5xx status", |sample| sample.rates.server_errors),
];

const GAUGES: [Reading; 3] = [
    ("app_memory_bytes", "Memory that the VM has allocated", |sample| sample.memory),
    ("app_processes", "Processes in the VM", |sample| sample.processes),
    ("app_run_queue", "Processes and ports that wait for a scheduler", |sample| sample.run_queue),
];

const PROXY_COUNTERS: [(&str, &str); 2] = [
    ("proxy_responses", "HTTP responses through the proxy, without its own pages"),
    ("proxy_errors", "HTTP responses through the proxy with a 5xx status, without its own pages"),
];

#[derive(Clone, Debug, Default)]
pub(crate) struct AppMetrics {
    counters: [Family<Labels, Counter>; COUNTERS.len()],
    gauges: [Family<Labels, Gauge>; GAUGES.len()],
    slow_requests: Family<Labels, Counter>,
    proxy_counters: [Family<Labels, Counter>; PROXY_COUNTERS.len()],
    /// The last totals of each app that has series in `proxy_counters`.
    proxy_totals: watch::Sender<BTreeMap<AppName, [u64; 2]>>,
    findings: Family<Labels, Gauge>,
    /// Each app's series in `findings`.
    shown: watch::Sender<BTreeMap<AppName, Vec<Labels>>>,
}

impl AppMetrics {
    /// Without a sample, the gauges are absent.
    pub(crate) fn sampled(&self, app: &AppName, sample: Option<&Sample>) {
        let labels = vec![("app", app.to_string())];
        let Some(sample) = sample else {
            for gauge in &self.gauges {
                gauge.remove(&labels);
            }
            return;
        };
        for (counter, (_, _, read)) in self.counters.iter().zip(COUNTERS) {
            counter.get_or_create(&labels).inc_by(read(sample));
        }
        for (gauge, (_, _, read)) in self.gauges.iter().zip(GAUGES) {
            gauge.get_or_create(&labels).set(signed(read(sample)));
        }
        if !sample.sees_requests {
            return;
        }
        for exponent in (0..LATENCY_BUCKETS - 1).step_by(2) {
            let labels = [labels.clone(), vec![("at_least_ms", (1 << exponent).to_string())]].concat();
            self.slow_requests.get_or_create(&labels).inc_by(sample.rates.slower_than(exponent));
        }
    }

    /// Takes the proxy's totals of responses and errors. The proxy outlives the daemon, and Prometheus expects a counter
    /// to restart from zero, so the first totals are only a starting point.
    pub(crate) fn proxied(&self, app: &AppName, totals: [u64; 2]) {
        self.proxy_totals.send_modify(|all| {
            let before = all.insert(app.clone(), totals).unwrap_or(totals);
            for ((counter, now), before) in self.proxy_counters.iter().zip(totals).zip(before) {
                counter.get_or_create(&vec![("app", app.to_string())]).inc_by(now.saturating_sub(before));
            }
        });
    }

    /// Drops the proxy's series of all other apps.
    pub(super) fn retain_proxied(&self, is_proxied: impl Fn(&AppName) -> bool) {
        self.proxy_totals.send_modify(|all| {
            for app in all.keys().filter(|app| !is_proxied(app)) {
                for counter in &self.proxy_counters {
                    counter.remove(&vec![("app", app.to_string())]);
                }
            }
            all.retain(|app, _| is_proxied(app));
        });
    }

    /// The findings stay until the app's next trial, so that a scrape after a rollback still sees them.
    pub(crate) fn judged(&self, app: &AppName, judgement: &Judgement) {
        let failure = judgement.failure.iter().map(|finding| (finding, "fail"));
        let all = failure.chain(judgement.warnings.iter().map(|finding| (finding, "warn")));
        self.shown.send_modify(|shown| {
            let shown = shown.entry(app.clone()).or_default();
            for labels in shown.drain(..) {
                self.findings.remove(&labels);
            }
            for (finding, action) in all {
                let labels = vec![
                    ("app", app.to_string()),
                    ("rollout", judgement.rollout.to_string()),
                    ("gate", finding.gate().to_owned()),
                    ("action", action.to_owned()),
                    ("subject", escaped(finding.subject())),
                ];
                self.findings.get_or_create(&labels).set(signed(count(finding)));
                shown.push(labels);
            }
        });
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        for (counter, (name, help, _)) in self.counters.iter().zip(COUNTERS) {
            registry.register(name, help, counter.clone());
        }
        for (gauge, (name, help, _)) in self.gauges.iter().zip(GAUGES) {
            registry.register(name, help, gauge.clone());
        }
        for (counter, (name, help)) in self.proxy_counters.iter().zip(PROXY_COUNTERS) {
            registry.register(name, help, counter.clone());
        }
        registry.register(
            "app_slow_requests",
            "HTTP requests that took at least this long",
            self.slow_requests.clone(),
        );
        let help = "What the gates found in this node's last trial: the number of events, or else 1";
        registry.register("gate_findings", help, self.findings.clone());
    }
}

const fn count(finding: &Finding) -> u64 {
    match finding {
        Finding::NewCrash(crash) => crash.count,
        Finding::Rate(rate) => rate.now.count,
        _ => 1,
    }
}

fn signed(value: u64) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

/// The encoder writes label values as they are, and an atom may contain any character.
fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
