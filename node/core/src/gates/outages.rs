//! Decides whether the release makes most requests fail or hang, as opposed to a dependency that is briefly down.

use super::sample::{HANG, Rates};
use super::statistics::chance;
use super::trial::{Outage, Trial};
use crate::spec::Signal;
use crate::state::finding::{Measure, WorseRate};
use std::time::Duration;

/// The least number of failed requests, and the greatest probability of chance.
const LEAST: u64 = 5;
const LEVEL: f64 = 1e-4;

/// How long requests must go on failing once the tolerated time is over. Until then, the first good responses after a
/// brief outage may still be on their way.
const ERRORS_FOR: Duration = Duration::from_secs(2);
const HANGS_FOR: Duration = HANG.saturating_mul(2);

/// With little traffic, the bake waits this much longer for enough requests to decide.
const DECIDED_WITHIN: Duration = Duration::from_secs(30);

/// Most requests fail on this node, and almost none did with the previous release.
pub(super) struct Suspected {
    pub(super) rate: WorseRate,
    /// Whether it has lasted too long to be blamed on a dependency.
    pub(super) is_confirmed: bool,
}

/// `before` is the previous release's recent traffic.
pub(super) fn suspected(trial: &Trial, before: Rates) -> Option<Suspected> {
    let outage = trial.outage.as_ref()?;
    let here = trial.rates.since(&outage.start);
    // A node that has been upgraded since still shows that it shared the outage until then.
    let (_, shared) = on_peers(trial, outage, false);
    if here.unanswered() < LEAST || (failed(&shared) >= LEAST && 4 * failed(&shared) > shared.received()) {
        return None;
    }
    let (peers, elsewhere) = on_peers(trial, outage, true);
    let is_healthy = |then: &Rates| {
        let ratio = here.received() as f64 / then.received() as f64;
        10 * failed(then) <= then.received() && chance(here.unanswered(), failed(then), ratio) <= LEVEL
    };
    let elsewhere = Some(elsewhere).filter(is_healthy);
    let reference = Some(before).filter(is_healthy).or(elsewhere)?;
    // Peers that are idle or already upgraded cannot rule out a dependency, so a cluster waits longer for it to return.
    let is_unsure = elsewhere.is_none() && !trial.peers.is_empty();
    let mark = if is_unsure { outage.after_long } else { outage.after_brief };
    let late = mark.map(|mark| trial.rates.since(&mark)).unwrap_or_default();
    let confirmed = confirmed(&here, &late, &reference);
    if confirmed.is_none() && late.span > DECIDED_WITHIN {
        return None;
    }
    let usual =
        if 2 * here.server_errors < here.unanswered() { Signal::Latency } else { Signal::ServerErrors };
    let measure =
        |rates: Rates| Measure { count: failed(&rates), requests: rates.received(), span: rates.span };
    let rate = WorseRate {
        signal: confirmed.unwrap_or(usual),
        slower_than: HANG,
        now: measure(here),
        before: Some(measure(before)).filter(|before| before.requests > 0),
        elsewhere: elsewhere.map(measure),
        peers,
    };
    Some(Suspected { rate, is_confirmed: confirmed.is_some() })
}

/// How most requests have failed in `late`, which is the part of the outage `here` that is not tolerated.
fn confirmed(here: &Rates, late: &Rates, reference: &Rates) -> Option<Signal> {
    let is_most = |failed: u64| failed >= LEAST && failed > late.answered();
    let has_errors = late.server_errors >= LEAST && 4 * late.server_errors >= late.unanswered();
    if late.span >= ERRORS_FOR && has_errors && is_most(late.unanswered()) {
        return Some(Signal::ServerErrors);
    }
    // Clients that wait for their response send no more requests.
    let open = here.started.saturating_sub(here.requests);
    // Streams stay open too, but then other requests are answered as usual.
    let pace = |rates: &Rates| rates.answered() as f64 / rates.span.as_secs_f64();
    let has_stalled = 2.0 * pace(late) < pace(reference);
    (late.span >= HANGS_FOR && has_stalled && is_most(late.unanswered().max(open))).then_some(Signal::Latency)
}

/// What the previous release did on other nodes during the outage, and their names.
fn on_peers(trial: &Trial, outage: &Outage, only_untouched: bool) -> (Vec<String>, Rates) {
    let (mut names, mut sum) = (Vec::new(), Rates::default());
    for (name, peer) in trial.peers.iter().filter(|(_, peer)| peer.is_current || !only_untouched) {
        if let Some(mark) = outage.peers.get(name) {
            names.push(name.clone());
            sum = sum.plus(&peer.baseline.totals.since(mark));
        }
    }
    (names, sum)
}

/// A baseline from an older relupd has only the requests that ended.
fn failed(rates: &Rates) -> u64 {
    rates.unanswered().max(rates.server_errors).min(rates.received())
}
