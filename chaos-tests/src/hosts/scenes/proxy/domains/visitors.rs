//! Visitors that keep requesting every name at every host, and never retry.

use super::cluster::{Sites, VISITS};
use futures::future::join_all;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(25);

#[derive(Debug, Default)]
pub(super) struct Visits {
    pub(super) requests: u64,
    /// Those that another app has answered.
    pub(super) misrouted: Vec<String>,
    /// Those that got an error, or no response.
    pub(super) lost: Vec<String>,
}

/// Visits for as long as the work takes.
pub(super) async fn during(
    sites: &Sites,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Visits> {
    let (stop, stopped) = watch::channel(false);
    let visit_host = async |host| {
        let mut visits = Visits::default();
        for (visit, app) in VISITS.into_iter().cycle().take_while(|_| !*stopped.borrow()) {
            visits.requests += 1;
            match sites.send(host, visit).await {
                Ok(reply) if reply.status == 200 && reply.body == format!("{app} {}", visit.path) => {}
                Ok(reply) if reply.status == 200 => {
                    visits.misrouted.push(format!("{visit:?} at {host}: {reply:?}"))
                }
                failed => visits.lost.push(format!("{visit:?} at {host}: {failed:?}")),
            }
            sleep(PAUSE).await;
        }
        visits
    };
    let working = async {
        let worked = work.await;
        stop.send_replace(true);
        worked
    };
    // Several visitors for each host, so that a held request does not stop the others.
    let visitors = sites.addresses.repeat(3).into_iter().map(visit_host);
    let (worked, of_visitors) = tokio::join!(Box::pin(working), join_all(visitors));
    worked?;
    let mut all = Visits::default();
    for visits in of_visitors {
        all.requests += visits.requests;
        all.misrouted.extend(visits.misrouted);
        all.lost.extend(visits.lost);
    }
    for problem in all.misrouted.iter().chain(&all.lost).take(20) {
        eprintln!("{problem}");
    }
    Ok(all)
}
