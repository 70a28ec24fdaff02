//! Measures how long a change of a route takes while the proxy gets 500 more domains.

use super::fixture::{APPS, TestSite, spec};
use crate::cluster::APP;
use crate::limit::WaitLimit;
use crate::report::Figure;
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const DOMAINS: [usize; 3] = [102, 199, 199];
const ROUTE_CHANGE: WaitLimit = WaitLimit::new(Duration::from_secs(1), 2);

pub(super) async fn measure(site: &TestSite<'_>) -> anyhow::Result<Figure> {
    let added = CancellationToken::new();
    let ((), slowest) = tokio::try_join!(add_domains(site, &added), change_routes(site, &added))?;
    ROUTE_CHANGE.judge("route_change_with_500_domains_s", slowest).await
}

async fn add_domains(site: &TestSite<'_>, added: &CancellationToken) -> anyhow::Result<()> {
    for ((app, port), count) in APPS.into_iter().zip(DOMAINS) {
        let domains = Vec::from_iter((1..=count).map(|number| format!("{app}{number}.example.com")));
        site.hosts.apply(&spec((app, port), &domains, "")).await?;
        site.wait_for(&[&format!("https://{app}{count}.example.com/port")], &format!("{port} 200")).await?;
    }
    added.cancel();
    Ok(())
}

/// Returns the longest time from the start of a command until a visitor has seen its effect.
async fn change_routes(site: &TestSite<'_>, added: &CancellationToken) -> anyhow::Result<Duration> {
    let mut slowest = Duration::ZERO;
    while !added.is_cancelled() {
        for (switch, status) in [("on", " 503"), ("off", " 200")] {
            let began = monotonic();
            site.ctl.run(&["app", "maintenance", switch, APP]).await?;
            site.wait_for(&["https://shop.example.com/hello"], status).await?;
            slowest = slowest.max(monotonic().since(began));
        }
    }
    Ok(slowest)
}
