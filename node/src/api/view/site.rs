//! What the visitors of an app get, added up over its hosts.

use super::{node_name, time};
use jiff::Timestamp;
use relupd_core::ids::NodeId;
use relupd_core::site::{Minute, Responses, SiteSurvey};
use relupd_core::spec::is_wildcard;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::NodeRecord;
use relupd_core::{Message, words};
use relupd_proto::api::v1;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// `listen` is `proxy.listen` of the host that responds. It is only known to be the site's address if that host is alone.
pub(super) fn url(
    state: &ClusterState,
    app: &App,
    now: Timestamp,
    listen: Option<SocketAddr>,
) -> Option<String> {
    let proxy = app.proxy()?;
    if let Some(listen) =
        listen.filter(|listen| listen.ip().is_loopback() && state.present_nodes().count() == 1)
    {
        // Phoenix accepts websockets only from the name that it was given, and `--local` gives it this one.
        let own =
            if listen.ip() == Ipv4Addr::LOCALHOST { "localhost".to_owned() } else { host_of(listen.ip()) };
        let host = proxy.first_domain().unwrap_or(&own);
        return Some(format!("http://{host}:{}{}", listen.port(), proxy.first_path()));
    }
    let secure = super::certificates::certificates(app, now).into_iter().find(|certificate| {
        let is_of_app = proxy.domains.is_empty() || proxy.serves(&certificate.domain);
        certificate.state() == v1::CertificateState::Valid && is_of_app && !is_wildcard(&certificate.domain)
    });
    if let Some(certificate) = secure {
        return Some(format!("https://{}", certificate.domain));
    }
    if !proxy.domains.is_empty() {
        return Some(format!("http://{}{}", proxy.first_domain()?, proxy.first_path()));
    }
    let public = hosts(state, app).filter_map(|node| node.host.as_ref()).flat_map(|host| &host.public).min();
    let private =
        hosts(state, app).map(|node| node.address.ip()).filter(|address| !address.is_loopback()).min();
    let address = public.copied().or(private)?;
    listen.is_none().then(|| format!("http://{}", host_of(address)))
}

fn host_of(address: IpAddr) -> String {
    if address.is_ipv6() { format!("[{address}]") } else { address.to_string() }
}

fn hosts<'s>(state: &'s ClusterState, app: &'s App) -> impl Iterator<Item = &'s NodeRecord> {
    app.instances.keys().filter_map(|node| state.present(*node).ok())
}

/// Without a quorum no failure is recorded, but a survey still shows it.
pub(super) fn failure_note(
    state: &ClusterState,
    app: &App,
    survey: Option<&SiteSurvey>,
    now: Timestamp,
) -> Option<Message> {
    if app.is_offline_on_purpose() {
        return None;
    }
    let failure = app.site_failure.as_deref().cloned().or_else(|| survey?.failure(state, app, now))?;
    Some(words::site_failure(state, app, &failure))
}

pub(super) fn last_minute(state: &ClusterState, app: &App, survey: &SiteSurvey) -> Option<v1::SiteTraffic> {
    traffic(survey.hosts.values().map(|host| &host.last_minute), hosts(state, app).count())
}

/// Adds up rates rather than counts, because the hosts may have counted for different times.
fn traffic<'r>(
    of_hosts: impl Iterator<Item = &'r Responses>,
    expected_hosts: usize,
) -> Option<v1::SiteTraffic> {
    let known = Vec::from_iter(of_hosts.filter(|responses| !responses.span.is_zero()));
    let total = known.iter().copied().fold(Responses::default(), Responses::plus);
    (!known.is_empty()).then(|| v1::SiteTraffic {
        requests_per_second: known.iter().filter_map(|responses| responses.per_second()).sum(),
        requests: total.tally.requests,
        failed: total.tally.failed,
        maintenance: total.maintenance,
        abandoned: total.abandoned,
        p50_ms: total.percentile(50),
        p95_ms: total.percentile(95),
        missing_hosts: missing(expected_hosts, known.len()),
    })
}

fn missing(expected: usize, known: usize) -> u32 {
    expected.saturating_sub(known).try_into().unwrap_or(u32::MAX)
}

pub(crate) fn minutes(
    state: &ClusterState,
    app: &App,
    of_hosts: &BTreeMap<NodeId, Vec<Minute>>,
) -> Vec<v1::UsageMinute> {
    let mut by_number: BTreeMap<i64, BTreeMap<NodeId, &Minute>> = BTreeMap::new();
    for (node, minutes) in of_hosts {
        for minute in minutes {
            by_number.entry(minute.number).or_default().insert(*node, minute);
        }
    }
    let total = |(number, known): (i64, BTreeMap<NodeId, &Minute>)| {
        let start = Timestamp::from_second(number.checked_mul(60)?).ok()?;
        let expected = hosts(state, app).filter(|node| node.joined_at <= start).count();
        let restarted = known.iter().filter(|(_, minute)| minute.process.restarted);
        Some(v1::UsageMinute {
            start: Some(time(start)),
            traffic: traffic(known.values().map(|minute| &minute.responses), expected),
            memory_bytes: known
                .values()
                .filter_map(|minute| minute.process.memory)
                .reduce(u64::saturating_add),
            cpu_percent: known
                .values()
                .filter_map(|minute| minute.process.cpu_percent())
                .reduce(|sum, one| sum + one),
            restarted: restarted.map(|(node, _)| node_name(state, *node)).collect(),
            missing_hosts: missing(expected, known.len()),
        })
    };
    by_number.into_iter().filter_map(total).collect()
}
