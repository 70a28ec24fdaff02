//! The traffic, errors and memory of apps, and the disks of hosts. What was not measured is "unknown", never zero.

use super::widgets::{self, MessageView};
use crate::connection::{Session, answer};
use crate::error::describe;
use crate::output::human::{self, number};
use crate::view::site::failed_percent;
use askama::Template;
use relupd_proto::api::v1;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The interval between usage queries. Hosts take a sample this often outside of trials.
const INTERVAL: Duration = Duration::from_secs(10);

const UNKNOWN: &str = "unknown";
const LOADING: &str = "…";

#[derive(Debug, Default)]
pub(super) enum Usage {
    #[default]
    Loading,
    /// With the reason.
    Unknown(String),
    Known(v1::GetUsageResponse),
}

/// An app's totals.
#[derive(Template)]
#[template(path = "figures.html")]
pub(super) struct Figures {
    values: Vec<(&'static str, String)>,
    /// What the values cover, and what they lack.
    notes: Vec<String>,
}

#[derive(Template)]
#[template(path = "disk.html")]
pub(super) struct Disk {
    text: String,
    detail: String,
    /// In percent.
    used: Option<u64>,
    is_low: bool,
}

/// How busy a host is.
pub(super) struct Load {
    /// Each has a value, and what it is measured against.
    pub(super) memory: [String; 2],
    pub(super) average: [String; 2],
}

/// Keeps `latest` up to date, so that no section waits for the hosts. An empty `app` stands for all apps.
pub(super) async fn follow(
    session: &Session,
    app: &str,
    latest: &watch::Sender<Usage>,
) -> anyhow::Result<()> {
    loop {
        let request = v1::GetUsageRequest { app: app.to_owned() };
        let usage = match timeout(INTERVAL, session.usage().get_usage(request)).await {
            Err(_) => Usage::Unknown("the node does not respond".to_owned()),
            Ok(response) => match answer(response) {
                Ok(found) => Usage::Known(found),
                Err(error) => Usage::Unknown(describe(&anyhow::Error::from(error)).line()),
            },
        };
        latest.send_replace(usage);
        sleep(INTERVAL).await;
    }
}

impl Usage {
    /// Returns the app's totals. `None` if the app is down everywhere, and no proxy answers for it.
    pub(super) fn of_app(&self, app: &v1::App) -> Option<Figures> {
        if app.traffic.is_none()
            && app.instances.iter().all(|instance| instance.run_state() == v1::RunState::Down)
        {
            return None;
        }
        let all = |text: &str| [(); 4].map(|()| text.to_owned());
        let ([rate, failed, errors, memory], Coverage { period, mut gaps }) = match self {
            Self::Loading => (all(LOADING), Coverage::default()),
            Self::Unknown(reason) => (all(UNKNOWN), Coverage { period: None, gaps: vec![reason.clone()] }),
            Self::Known(found) => {
                let own = Vec::from_iter(found.instances.iter().filter(|one| one.app == app.name));
                (totals(&Vec::from_iter(own.iter().filter_map(|one| one.usage))), coverage(&own))
            }
        };
        // Without the proxy, only what the instances have seen is known.
        let mut values = vec![("Requests", rate), ("5xx responses", failed)];
        if let Some(traffic) = &app.traffic {
            values = of_visitors(traffic);

            if traffic.missing_hosts > 0 {
                gaps.push(format!(
                    "Requests are unknown on {}",
                    human::count(traffic.missing_hosts as usize, "host")
                ));
            }
        }
        values.extend([("Logged errors", errors), ("Erlang memory", memory)]);
        let title = if app.traffic.is_some() { "Requests: last minute. Logged errors: last" } else { "Last" };
        let period = period.map(|period| format!("{title} {period}"));
        Some(Figures { values, notes: period.into_iter().chain(gaps).collect() })
    }

    /// Formats an instance's figures as one line. Empty if they are unknown, which the app's totals explain.
    pub(super) fn of_instance(&self, instance: &v1::Instance) -> String {
        let Self::Known(found) = self else { return String::new() };
        let own =
            found.instances.iter().find(|one| one.app == instance.app && one.node_name == instance.node_name);
        let Some(usage) = own.and_then(|own| own.usage) else { return String::new() };
        if instance.run_state() != v1::RunState::Up {
            return String::new();
        }
        let [requests, failed, errors, memory] = totals(&[usage]);
        format!(
            "in its VM, last 5 min: requests {requests} · 5xx {failed} · logged errors {errors} · memory {memory}"
        )
    }

    pub(super) fn load_of(&self, node: &v1::Node) -> Load {
        let without = |text: &str| {
            let value = [text.to_owned(), String::new()];
            Load { memory: value.clone(), average: value }
        };
        let load = match self {
            Self::Loading => return without(LOADING),
            Self::Known(found) if node.liveness() == v1::Liveness::Alive => {
                found.loads.iter().find(|load| load.node_id == node.id)
            }
            Self::Known(_) | Self::Unknown(_) => None,
        };
        let Some(load) = load else { return without(UNKNOWN) };
        Load {
            memory: [
                format!("{}%", load.used_memory_percent),
                format!("of {}", human::size(load.memory_bytes)),
            ],
            average: [
                format!("{:.1}", load.load_average),
                format!("on {}", human::count(load.cpus as usize, "CPU")),
            ],
        }
    }

    pub(super) fn of_host(&self, node: &v1::Node) -> Disk {
        let without =
            |text: &str| Disk { text: text.to_owned(), detail: String::new(), used: None, is_low: false };
        let disk = match self {
            Self::Loading => return without(LOADING),
            Self::Unknown(_) => None,
            Self::Known(_) if node.liveness() != v1::Liveness::Alive => None,
            Self::Known(found) => found.disks.iter().find(|disk| disk.node_id == node.id),
        };
        let Some(disk) = disk else {
            return without(UNKNOWN);
        };
        let free = disk.free_bytes.saturating_mul(100).checked_div(disk.size_bytes);
        let place = if disk.low { format!(", at {}", disk.path) } else { String::new() };
        if let Some(inodes) = disk.free_inodes {
            let detail = format!("at {}", disk.path);
            return Disk { text: format!("{inodes} inodes free"), detail, used: None, is_low: true };
        }
        Disk {
            text: format!("{} free", human::size(disk.free_bytes)),
            detail: format!("of {}{place}", human::size(disk.size_bytes)),
            used: free.map(|free| 100_u64.saturating_sub(free)),
            is_low: disk.low,
        }
    }
}

fn of_visitors(traffic: &v1::SiteTraffic) -> Vec<(&'static str, String)> {
    let failed = failed_percent(traffic).map(|percent| format!("{}%", number(percent)));
    let latency = traffic.p95_ms.map(human::millis);
    vec![
        ("Requests", format!("{}/s", number(traffic.requests_per_second))),
        ("Failed", failed.unwrap_or_else(|| "none".to_owned())),
        ("Latency, p95", human::or_dash(&latency.unwrap_or_default())),
    ]
}

/// The request rate, the share of 5xx responses, the logged errors and the memory of these instances together.
fn totals(all: &[v1::Usage]) -> [String; 4] {
    if all.is_empty() {
        return [(); 4].map(|()| UNKNOWN.to_owned());
    }
    let traffic = Vec::from_iter(all.iter().filter_map(|one| one.traffic).filter(|one| one.span_ms > 0));
    let rate = traffic.iter().map(|one| one.requests as f64 * 1e3 / one.span_ms as f64).sum::<f64>();
    let requests = sum(traffic.iter().map(|one| one.requests));
    let failed = sum(traffic.iter().map(|one| one.server_errors));
    let (rate, failed) = match requests {
        _ if traffic.is_empty() => (UNKNOWN.to_owned(), UNKNOWN.to_owned()),
        0 => ("0/s".to_owned(), "none".to_owned()),
        _ => (format!("{}/s", number(rate)), format!("{}%", number(failed as f64 * 100.0 / requests as f64))),
    };
    let errors = sum(all.iter().map(|one| one.error_logs));
    [rate, failed, errors.to_string(), human::size(sum(all.iter().map(|one| one.memory_bytes)))]
}

fn sum(counts: impl Iterator<Item = u64>) -> u64 {
    counts.fold(0, u64::saturating_add)
}

#[derive(Default)]
struct Coverage {
    /// The period and the nodes that the totals cover.
    period: Option<String>,
    /// Why they lack the others.
    gaps: Vec<String>,
}

fn coverage(instances: &[&v1::InstanceUsage]) -> Coverage {
    let mut missing: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let (mut spans, mut without_traffic) = (Vec::new(), Vec::new());
    for one in instances {
        match one.usage {
            None => missing.entry(one.reason.as_str()).or_default().push(one.node_name.clone()),
            Some(usage) => {
                spans.push(usage.span_ms / 1_000);
                without_traffic.extend(usage.traffic.is_none().then(|| one.node_name.clone()));
            }
        }
    }
    let period = spans.iter().max().map(|&seconds| {
        let period =
            if seconds < 90 { format!("{seconds} s") } else { format!("{} min", (seconds + 30) / 60) };
        let part = if missing.is_empty() { String::new() } else { format!("{} of ", spans.len()) };
        format!("{period}, total of {part}{}", human::count(instances.len(), "node"))
    });
    let mut gaps = Vec::new();
    if !without_traffic.is_empty() {
        let nodes = widgets::few(&without_traffic);
        gaps.push(format!("No request counts from {nodes}: they need request telemetry or the proxy"));
    }
    let reasons = missing.iter().take(3);
    gaps.extend(reasons.map(|(reason, nodes)| format!("No data from {}: {reason}", widgets::few(nodes))));
    Coverage { period, gaps }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(node: &str, usage: Option<v1::Usage>) -> v1::InstanceUsage {
        let reason = if usage.is_some() { "" } else { "the node is <unreachable>" }.to_owned();
        v1::InstanceUsage { app: "shop".to_owned(), node_name: node.to_owned(), usage, reason }
    }

    fn measured(traffic: Option<(u64, u64)>) -> v1::Usage {
        let span_ms = 300_000;
        let traffic =
            traffic.map(|(requests, server_errors)| v1::Traffic { span_ms, requests, server_errors });
        v1::Usage { span_ms, error_logs: 2, memory_bytes: 50_000_000, traffic }
    }

    fn figures(instances: Vec<v1::InstanceUsage>) -> Figures {
        let app = v1::App {
            name: "shop".to_owned(),
            instances: vec![v1::Instance::default()],
            ..Default::default()
        };
        Usage::Known(v1::GetUsageResponse { instances, ..Default::default() }).of_app(&app).unwrap()
    }

    fn values(figures: &Figures) -> Vec<&str> {
        figures.values.iter().map(|(_, value)| value.as_str()).collect()
    }

    #[test]
    fn totals_name_the_nodes_that_they_lack_and_keep_a_rare_error() {
        let shown = figures(vec![
            instance("n1", Some(measured(Some((3_000, 1))))),
            instance("n2", Some(measured(Some((6_000, 0))))),
            instance("n3", None),
        ]);
        assert_eq!(values(&shown), ["30/s", "<0.1%", "4", "100.0 MB"]);
        assert_eq!(
            shown.notes,
            ["Last 5 min, total of 2 of 3 nodes", "No data from n3: the node is <unreachable>"]
        );
        assert!(!shown.render().unwrap().contains("<unreachable>"));
    }

    #[test]
    fn only_a_measured_zero_is_shown_as_zero() {
        let of = |usage| figures(vec![instance("n1", usage)]);
        assert_eq!(values(&of(Some(measured(Some((0, 0)))))), ["0/s", "none", "2", "50.0 MB"]);
        assert_eq!(values(&of(Some(measured(None)))), [UNKNOWN, UNKNOWN, "2", "50.0 MB"]);
        assert_eq!(values(&of(None)), [UNKNOWN; 4]);
    }

    #[test]
    fn the_disk_of_a_lost_host_is_unknown() {
        let disks = vec![v1::HostDisk { free_bytes: 1_000, size_bytes: 4_000, ..Default::default() }];
        let usage = Usage::Known(v1::GetUsageResponse { disks, ..Default::default() });
        let of = |liveness: v1::Liveness| {
            usage.of_host(&v1::Node { liveness: liveness.into(), ..Default::default() })
        };
        assert_eq!(of(v1::Liveness::Alive).used, Some(75));
        assert_eq!(of(v1::Liveness::Dead).text, UNKNOWN);
    }

    #[test]
    fn a_reason_is_never_taken_for_the_period() {
        let app = v1::App { traffic: Some(v1::SiteTraffic::default()), ..Default::default() };
        let shown = Usage::Unknown("Last attempt failed".to_owned()).of_app(&app).unwrap();
        assert_eq!(shown.notes, ["Last attempt failed"]);
    }
}
