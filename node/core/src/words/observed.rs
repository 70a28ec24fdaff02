//! Text for what the gates saw on a node.

use super::finding::listed;
use super::names::whole_seconds;
use crate::state::rollout::finding::{Exercise, Observed, Requests, Tally};

/// Follows the node's name: `was judged by 612 requests (0 failed) and 0 crashes in 30s`.
#[must_use]
pub fn observed(Observed { span, requests, crashes, events, jobs, is_conclusive }: &Observed) -> String {
    let span = if span.as_secs() == 0 { "less than 1s".to_owned() } else { whole_seconds(*span) };
    let served =
        requests.filter(|one| one.count > 0).map(|Requests { count, failed, .. }| Tally { count, failed });
    let work = [(served, "request"), (*events, "event"), (*jobs, "job")].map(|(tally, noun)| {
        tally.map(|Tally { count, failed }| format!("{} ({failed} failed)", counted(count, noun, "s")))
    });
    let mut parts = Vec::from_iter(work.into_iter().flatten());
    let verb = match requests {
        Some(Requests { health_checks, .. }) if parts.is_empty() => {
            parts
                .push(format!("no traffic{}", if *health_checks > 0 { " (only health checks)" } else { "" }));
            "saw"
        }
        _ => "was judged by",
    };
    parts.extend(crashes.map(|count| counted(count, "crash", "es")));
    let end = match (requests, crashes) {
        (None, None) => {
            return "was judged by its health checks; its requests and crashes are unknown".to_owned();
        }
        (Some(_), None) => "; its crashes are unknown",
        (None, Some(_)) => "; its requests are unknown",
        (Some(_), Some(_)) => "",
    };
    let enough = if *is_conclusive { ", which is enough evidence" } else { "" };
    format!("{verb} {} in {span}{enough}{end}", listed(&parts))
}

/// The rest of a sentence that starts with the node.
#[must_use]
pub fn exercise(Exercise { changed, ran, not_run }: &Exercise) -> String {
    let text = format!("ran {ran} of {}", counted(*changed, "changed function", "s"));
    match changed.saturating_sub(*ran).saturating_sub(not_run.len() as u64) {
        _ if not_run.is_empty() => text,
        0 => format!("{text}; not run: {}", not_run.join(", ")),
        more => format!("{text}; not run: {} and {more} more", not_run.join(", ")),
    }
}

fn counted(count: u64, noun: &str, plural_ending: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { plural_ending })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn what_cannot_be_seen_is_unknown_and_health_checks_are_no_traffic() {
        let requests = |count, failed, health_checks| Some(Requests { count, failed, health_checks });
        for (millis, requests, crashes, text) in [
            (
                30_400,
                requests(612, 0, 30),
                Some(0),
                "was judged by 612 requests (0 failed) and 0 crashes in 30s",
            ),
            (
                250,
                requests(1, 1, 0),
                Some(1),
                "was judged by 1 request (1 failed) and 1 crash in less than 1s",
            ),
            (5_000, requests(0, 0, 5), Some(2), "saw no traffic (only health checks) and 2 crashes in 5s"),
            (5_000, requests(0, 0, 0), None, "saw no traffic in 5s; its crashes are unknown"),
            (5_000, None, Some(0), "was judged by 0 crashes in 5s; its requests are unknown"),
            (0, None, None, "was judged by its health checks; its requests and crashes are unknown"),
        ] {
            let span = Duration::from_millis(millis);
            assert_eq!(observed(&Observed { span, requests, crashes, ..Observed::default() }), text);
        }
    }

    #[test]
    fn events_and_jobs_are_traffic() {
        let clicked = Observed {
            span: Duration::from_secs(15),
            requests: Some(Requests { count: 0, failed: 0, health_checks: 7 }),
            crashes: Some(1),
            events: Some(Tally { count: 600, failed: 0 }),
            jobs: Some(Tally { count: 1, failed: 1 }),
            is_conclusive: true,
        };
        assert_eq!(
            observed(&clicked),
            "was judged by 600 events (0 failed), 1 job (1 failed) and 1 crash in 15s, which is enough evidence"
        );
    }

    #[test]
    fn the_functions_that_have_not_run_are_named() {
        let not_run = vec!["Shop.Checkout.refund/2".to_owned()];
        for (changed, ran, not_run, text) in [
            (1, 1, Vec::new(), "ran 1 of 1 changed function"),
            (6, 5, not_run.clone(), "ran 5 of 6 changed functions; not run: Shop.Checkout.refund/2"),
            (6, 0, not_run, "ran 0 of 6 changed functions; not run: Shop.Checkout.refund/2 and 5 more"),
        ] {
            assert_eq!(exercise(&Exercise { changed, ran, not_run }), text);
        }
    }
}
