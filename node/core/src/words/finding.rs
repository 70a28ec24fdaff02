//! Describes what the gates found.

use super::names::whole_seconds;
use crate::duration;
use crate::spec::Signal;
use crate::state::rollout::finding::{Caveat, Finding, Measure, NewCrash, Outage, QueryResult, WorseRate};

#[must_use]
pub fn finding(finding: &Finding) -> String {
    match finding {
        Finding::NewCrash(crash) => format!("{}: {}", new_crash(crash), crash_site(crash)),
        Finding::Rate(rate) => worse_rate(rate),
        Finding::Prometheus { check, result } => match result {
            QueryResult::Passed => format!("Prometheus check {check} passed"),
            QueryResult::Below { value, min } => {
                format!("Prometheus check {check} returned {}, but `min` is {}", value.0, min.0)
            }
            QueryResult::Above { value, max } => {
                format!("Prometheus check {check} returned {}, but `max` is {}", value.0, max.0)
            }
            QueryResult::Unknown { reason } => format!("Prometheus check {check} has no result: {reason}"),
        },
        Finding::NoBaseline => {
            "there is no baseline from the previous release, so new crashes and higher rates may be missed"
                .to_owned()
        }
        Finding::NoCollector { reason } => format!("crashes and rates are unknown: {reason}"),
        Finding::NoTelemetry => {
            "requests are unknown: the app emits no telemetry from Phoenix, Bandit, Plug or Cowboy (behind the \
             proxy, only their latency is unknown)".to_owned()
        }
        Finding::TooFewRequests { served, wanted } => {
            format!("the bake waits for {wanted} requests (`min_requests`), {served} so far")
        }
        Finding::Unconnected { peers } => {
            format!("the VM has not connected to {}, although it was connected before the rollout", listed(peers))
        }
    }
}

/// The end of the text for a new crash, which clients show on a line of its own.
#[must_use]
pub fn crash_site(NewCrash { signature, is_changed, .. }: &NewCrash) -> String {
    format!("{signature}{}", if *is_changed { " (changed in this release)" } else { "" })
}

fn new_crash(NewCrash { count, long_lived, within, peers, caveat, usual, .. }: &NewCrash) -> String {
    let times = match (count, long_lived) {
        (_, Some(long_lived)) if long_lived > count => format!(
            "{count} {} in {}, ending {long_lived} long-lived processes as their supervisor gave up",
            if *count == 1 { "time" } else { "times" },
            whole_seconds(*within)
        ),
        (1, Some(_)) => "once, ending a long-lived process".to_owned(),
        (1, None) => "once".to_owned(),
        (_, Some(long_lived @ 2..)) => {
            format!("{count} times in {}, ending {long_lived} long-lived processes", whole_seconds(*within))
        }
        _ => format!("{count} times in {}", whole_seconds(*within)),
    };
    let elsewhere = if peers.is_empty() { String::new() } else { format!(", 0 on {}", listed(peers)) };
    let caveat = match caveat {
        // A burst fails a node even if its signature is known.
        None if matches!(long_lived, Some(2..)) => return format!("crash, {times}"),
        None => "",
        Some(Caveat::TooRare) => ", too rare to judge",
        Some(Caveat::Renamed) => ", possibly an old crash that has moved",
        Some(Caveat::SeenBefore) => return format!("crash, {times}, which is not new"),
        Some(Caveat::OneClient) => ", all from one client",
        Some(Caveat::Outage) => ", possibly from an outage elsewhere",
        Some(Caveat::NoBaseline) => return format!("crash, {times}, with no baseline to compare with"),
        Some(Caveat::Retried) => ", in jobs that may need the new release",
    };
    match usual {
        Some(usual) => format!("known crash, {times} (at most {usual} a minute before){caveat}"),
        None => format!("new crash, {times} (0 before{elsewhere}){caveat}"),
    }
}

fn worse_rate(
    WorseRate { signal, slower_than, now, before, elsewhere, peers, outage }: &WorseRate,
) -> String {
    let amount = |Measure { count, requests, span }: &Measure| match signal {
        Signal::Crashes | Signal::Errors => format!("{count} in {}", whole_seconds(*span)),
        Signal::ServerErrors | Signal::Latency => format!("{count} of {requests}"),
        Signal::Memory => format!("{} MB in {}", count / 1_000_000, whole_seconds(*span)),
    };
    let what = match signal {
        Signal::Crashes => "more crashes".to_owned(),
        Signal::Errors => "more errors logged".to_owned(),
        Signal::ServerErrors => "more 5xx responses".to_owned(),
        Signal::Latency => format!("more requests slower than {}", duration::format(*slower_than)),
        Signal::Memory => "memory is growing".to_owned(),
    };
    let before = before.iter().map(|before| format!("{} before", amount(before)));
    let elsewhere = elsewhere.iter().map(|elsewhere| format!("{} on {}", amount(elsewhere), listed(peers)));
    let (now, references) = (amount(now), before.chain(elsewhere).collect::<Vec<_>>().join(", "));
    let got = match signal {
        Signal::Latency => format!("no response within {}", duration::format(*slower_than)),
        _ => "a 5xx response".to_owned(),
    };
    match outage {
        None => format!("{what}, {now} ({references})"),
        Some(Outage::Confirmed) => format!("outage: {now} requests got {got} ({references})"),
        Some(Outage::Suspected) => format!("possible outage: {now} requests got {got} ({references})"),
    }
}

/// `web-2, web-3 and web-4`
pub(super) fn listed(names: &[String]) -> String {
    match names {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}
