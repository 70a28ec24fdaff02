//! Text for what the gates saw on a node.

use super::names::whole_seconds;
use crate::state::rollout::finding::{Observed, Requests};

/// Follows the node's name: `was judged by 612 requests (0 failed) and 0 crashes in 30s`.
#[must_use]
pub fn observed(Observed { span, requests, crashes }: &Observed) -> String {
    let span = if span.as_secs() == 0 { "less than 1s".to_owned() } else { whole_seconds(*span) };
    let traffic = requests.map(|requests| match requests {
        Requests { count: 0, health_checks: 0, .. } => "saw no traffic".to_owned(),
        Requests { count: 0, .. } => "saw no traffic (only health checks)".to_owned(),
        Requests { count, failed, .. } => {
            format!(
                "was judged by {count} {} ({failed} failed)",
                if count == 1 { "request" } else { "requests" }
            )
        }
    });
    let crashes = crashes.map(|count| format!("{count} {}", if count == 1 { "crash" } else { "crashes" }));
    match (traffic, crashes) {
        (Some(traffic), Some(crashes)) => format!("{traffic} and {crashes} in {span}"),
        (Some(traffic), None) => format!("{traffic} in {span}; its crashes are unknown"),
        (None, Some(crashes)) => format!("was judged by {crashes} in {span}; its requests are unknown"),
        (None, None) => "was judged by its health checks; its requests and crashes are unknown".to_owned(),
    }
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
            assert_eq!(observed(&Observed { span: Duration::from_millis(millis), requests, crashes }), text);
        }
    }
}
