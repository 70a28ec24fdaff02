//! Decides whether the release makes most requests fail or hang, as opposed to a dependency that is briefly down.

use super::history::SHORTEST_BASELINE;
use super::sample::{HANG, Rates};
use super::statistics::chance;
use super::trial::{FailingPeriod, Trial};
use crate::spec::Signal;
use crate::state::rollout::finding::{Measure, Outage, WorseRate};
use std::time::Duration;

/// The least number of failed requests, and the greatest probability of chance.
const LEAST: u64 = 5;
const LEVEL: f64 = 1e-4;

/// The count and the probability of chance at which 5xx responses hold the bake. With little traffic, even this few do.
const SUSPICIOUS: (u64, f64) = (2, 0.01);

/// How long, and how often, requests must keep failing once the tolerated time is over. Until then, the first good
/// responses after a brief outage may still be on their way.
const ERRORS_FOR: (Duration, u64) = (Duration::from_secs(2), 3);
const HANGS_FOR: Duration = HANG.saturating_mul(2);

/// The bake waits for enough 5xx responses until the outage is this old.
const DECIDED_WITHIN: Duration = Duration::from_secs(90);

/// Whether most requests fail on this node, and almost none did with the previous release.
/// `before` is the previous release's recent traffic, and `new_crashes` counts those that no dependency explains.
pub(super) fn suspected(trial: &Trial, before: Rates, new_crashes: u64) -> Option<WorseRate> {
    let outage = trial.outage.as_ref()?;
    let here = trial.rates.since(&outage.start);
    let has_errors = 4 * here.with_5xx() >= here.unanswered();
    // An app whose requests are often slow can still have an outage with errors. A baseline from an older relupd has
    // only the requests that ended.
    let failed =
        |rates: &Rates| if has_errors { rates.with_5xx() } else { rates.unanswered().max(rates.with_5xx()) };
    // A node that has been upgraded since still shows that it shared the outage until then.
    let (_, shared) = on_peers(trial, outage, false);
    let is_shared = failed(&shared) >= LEAST && 4 * failed(&shared) > shared.received();
    // In an Erlang cluster, the release's crashes can take the other nodes down too.
    let is_by_release = 2 * new_crashes > failed(&here);
    if is_shared && !is_by_release {
        return None;
    }
    // An outage of the previous release that is over does not excuse this one.
    let has_recovered = trial.since_outage.span >= SHORTEST_BASELINE && !trial.subject.goes_back;
    let before =
        if has_recovered && !is_working(failed(&before), &before) { trial.since_outage } else { before };
    let is_better = |then: &Rates, (least, level): (u64, f64)| {
        let by_chance = chance(failed(&here), failed(then), here.received() as f64 / then.received() as f64);
        // The release that a rollback leaves has passed its health checks, so it counts as working until shown otherwise.
        let is_likely = by_chance <= level || trial.subject.goes_back;
        failed(&here) >= least && is_working(failed(then), then) && is_likely
    };
    let (peers, elsewhere) = on_peers(trial, outage, true);
    let elsewhere = Some(elsewhere).filter(|rates| rates.received() > 0 && is_better(rates, (LEAST, LEVEL)));
    let reference = Some(before).filter(|rates| is_better(rates, (LEAST, LEVEL))).or(elsewhere);
    // Peers that are idle or already upgraded cannot rule out a dependency, so a cluster waits longer for it to return.
    let is_unclear = elsewhere.is_none() && !trial.peers.is_empty() && !is_shared;
    let mark = if is_unclear { outage.after_long } else { outage.after_brief };
    let late = mark.map(|mark| trial.rates.since(&mark)).unwrap_or_default();
    let is_confirmed =
        reference.is_some_and(|reference| still_fails(&late) || still_hangs(&here, &late, &reference));
    let may_be_confirmed = match has_errors {
        true => (reference.is_some() || is_better(&before, SUSPICIOUS)) && here.span < DECIDED_WITHIN,
        false => reference.is_some() && late.span < 3 * HANGS_FOR,
    };
    let measure =
        |rates: Rates| Measure { count: failed(&rates), requests: rates.received(), span: rates.span };
    (is_confirmed || may_be_confirmed).then(|| WorseRate {
        signal: if has_errors { Signal::ServerErrors } else { Signal::Latency },
        slower_than: HANG,
        now: measure(here),
        before: Some(measure(before)).filter(|before| before.requests > 0),
        elsewhere: elsewhere.map(measure),
        peers,
        outage: Some(if is_confirmed { Outage::Confirmed } else { Outage::Suspected }),
    })
}

/// Whether one sample has too many errors, or mostly requests without a response. A few of those are simply under way.
pub(super) fn shows_outage(rates: &Rates) -> bool {
    !is_working(rates.with_5xx(), rates)
        || (rates.unanswered() >= LEAST && rates.unanswered() > rates.answered())
}

/// Whether a release counts as working if this many of its requests fail.
fn is_working(failed: u64, rates: &Rates) -> bool {
    10 * failed <= rates.received()
}

/// Whether most requests fail, many with a 5xx response, in the part of an outage that is not tolerated.
fn still_fails(late: &Rates) -> bool {
    let has_errors = late.with_5xx() >= ERRORS_FOR.1 && 4 * late.with_5xx() >= late.unanswered();
    late.span >= ERRORS_FOR.0 && has_errors && late.unanswered() > late.answered()
}

/// Whether most requests get no response in the part of an outage that is not tolerated. `here` is the whole outage.
fn still_hangs(here: &Rates, late: &Rates, reference: &Rates) -> bool {
    let is_most = |failed: u64| failed >= LEAST && failed > late.answered();
    // Downloads and uploads stay open too, but then other requests are answered as usual.
    let ratio = reference.span.div_duration_f64(late.span);
    let has_stalled = 2.0 * late.answered() as f64 * ratio < reference.answered() as f64;
    // Clients that wait for their response send no more requests. On a quiet app, such a silence may be chance.
    let has_gone_silent = is_most(here.started.saturating_sub(here.requests))
        && chance(reference.answered(), late.answered(), ratio) <= LEVEL;
    late.span >= HANGS_FOR && has_stalled && (is_most(late.unanswered()) || has_gone_silent)
}

/// What the previous release did on other nodes during the outage, and their names.
fn on_peers(trial: &Trial, outage: &FailingPeriod, only_untouched: bool) -> (Vec<String>, Rates) {
    let (mut names, mut sum) = (Vec::new(), Rates::default());
    for (name, peer) in trial.peers.iter().filter(|(_, peer)| peer.is_current || !only_untouched) {
        if let Some(mark) = outage.peers.get(name) {
            names.push(name.clone());
            sum = sum.plus(&peer.baseline.totals.since(mark));
        }
    }
    (names, sum)
}
