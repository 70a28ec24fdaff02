//! Deploys that teams really have, and how each must end with the default gates.

use super::cases::{CHAIN, Case, Expected, Moment, SORTS, TO_BROKEN};
use super::traffic::{
    DATABASE, EXPORT, GATEWAY, HANG, HEALTH, IMPORT, RESCUED, SESSIONS, STALL, STATUS, STREAM, TIMEOUT, TYPO,
    Traffic, UNAVAILABLE,
};

/// The seconds from the load until the second health check has passed.
const BAKE_STARTS: f64 = 5.0;

#[must_use]
pub fn all() -> Vec<Case> {
    let usual = Traffic::default();
    let checkout = move |step: &'static str, share: f64| Traffic { checkout: Some((step, share)), ..usual };
    let path = move |path: &'static str, share: f64| Traffic { path: Some((path, share)), ..usual };
    let broken =
        |name: &str, expected, traffic: Traffic| Case::new(name, TO_BROKEN, expected, move |_| traffic);
    let outage = |name: &str, traffic| broken(name, Expected::Outage, traffic);
    let regression = |name: &str, traffic| broken(name, Expected::Regression(SORTS[0]), traffic);
    // All requests fail for some seconds, with either release.
    let upstream = |name: &str, failing: &'static str, from: f64, seconds: f64| {
        harmless(name, move |moment| if moment.is_within(from, seconds) { path(failing, 1.0) } else { usual })
    };
    vec![
        harmless("4 % of requests always crash in the changed module", move |_| path(IMPORT, 0.04)),
        harmless("the release fixes an outage", move |_| path(EXPORT, 1.0)),
        upstream("an upstream returns 503 to unchanged code for 4 s", UNAVAILABLE, 10.0, 4.0),
        upstream("an upstream returns no data to changed code for 5 s", GATEWAY, 10.0, 5.0),
        upstream("the database is down for 5 s at the load", DATABASE, 0.0, 5.0),
        upstream("the database is down for 5 s at the end of the bake", DATABASE, BAKE_STARTS + 27.0, 5.0),
        harmless("all requests stall for 5 s", move |moment| match moment {
            Moment::Trial(second) if moment.is_within(10.0, 5.0) => path(STALL[second as usize - 10], 1.0),
            _ => usual,
        }),
        harmless("200 clients of a quiet app open their streams again", move |moment| {
            if moment.is_within(0.0, 4.0) {
                Traffic { per_second: 55.0, ..path(STREAM, 50.0 / 55.0) }
            } else {
                Traffic { per_second: 5.0, ..path(STREAM, 0.02) }
            }
        }),
        Case::new("a bug from two releases ago recurs", &CHAIN[..3], Expected::Completes, move |moment| {
            if moment == Moment::Before { usual } else { path(IMPORT, 0.1) }
        }),
        harmless("an old bug that only other nodes have seen recurs", move |moment| Traffic {
            spares_first: moment == Moment::Before,
            ..path(IMPORT, 0.1)
        })
        .with_peers(),
        broken(
            "no traffic reaches the broken routes",
            Expected::NoTraffic,
            Traffic { per_second: 0.0, ..usual },
        ),
        Case::new("a job crashes after the bake", TO_BROKEN, Expected::LateCrash, move |moment| {
            if moment == Moment::Afterwards { checkout("task", 0.05) } else { usual }
        }),
        outage("200 sessions crash at the load", usual).with_sessions(SESSIONS[0]),
        outage("20 sessions crash at the load", usual).with_sessions(SESSIONS[1]),
        outage("200 sessions crash in unchanged code", usual).with_sessions(SESSIONS[2]),
        outage(
            "a known crash goes from 1 % to all requests",
            Traffic { path: Some((TYPO, 0.01)), ..checkout("library", 0.99) },
        ),
        outage("all requests rescue an error and return 500", checkout(RESCUED, 1.0)),
        outage("a server stops replying, and all requests time out", checkout(TIMEOUT, 1.0)),
        outage(
            "an outage under ten times as many health checks",
            Traffic { per_second: 55.0, path: Some((HEALTH, 50.0 / 55.0)), ..checkout(RESCUED, 5.0 / 55.0) },
        ),
        outage("an outage at one request a second", Traffic { per_second: 1.0, ..checkout(RESCUED, 1.0) }),
        Case::new("an outage begins 20 s into the bake", TO_BROKEN, Expected::Outage, move |moment| {
            if moment.is_after(BAKE_STARTS + 20.0) { checkout(STATUS, 1.0) } else { usual }
        }),
        outage("all of ten clients hang", Traffic { clients: Some(10), ..checkout(HANG, 1.0) }),
        outage(
            "30 % of requests return 503, and 30 % hang",
            Traffic { path: Some(("/checkout/status", 0.3)), ..checkout(HANG, 0.3) },
        ),
        regression("a new crash in 11 % of requests", checkout("key", 0.11)),
        regression(
            "a new crash that Bandit 1.5 logs",
            Traffic { has_old_log: true, ..checkout("key", 0.11) },
        ),
    ]
}

fn harmless(name: &str, traffic: impl Fn(Moment) -> Traffic + Send + Sync + 'static) -> Case {
    Case::new(name, &CHAIN[..2], Expected::Completes, traffic)
}
