//! How long an event takes to reach the dashboard.

use super::benchmarks::Benchmarks;
use super::timings::Timings;
use crate::browser::{Browser, Dashboard, Screen};
use crate::cluster::LocalCluster;
use crate::report::{Figure, RunReport};
use relupd_sys::clock::monotonic;

pub(super) const LATENCY: &str = "web_event_to_page_ms";

const EVENTS: usize = 100;

/// Includes starting relupctl, the commit, and the browser's driver.
pub(super) async fn measure(bench: &Benchmarks, report: &mut RunReport) -> anyhow::Result<()> {
    let mut cluster = LocalCluster::prepare(&bench.directory.join("web"), bench.binaries.clone(), 3)?;
    cluster.form().await?;
    let mut dashboard = Dashboard::start(&cluster.ctl(2), &[])?;
    let browser = Browser::open(&dashboard.link(true).await?, Screen::LightDesktop).await?;
    browser.shows(&["3 of 3 reachable"]).await?;
    let (mut timings, mut name) = (Timings::default(), "n2".to_owned());
    for number in 0..EVENTS {
        let (began, next) = (monotonic(), format!("node-{number}-x"));
        cluster.ctl(0).run(&["node", "rename", &name, &next]).await?;
        browser.shows(&[&format!("renamed to {next}"), &format!("{next}\t")]).await?;
        timings.push(monotonic().since(began).as_secs_f64() * 1000.0);
        name = next;
    }
    report.push(Figure::cost(LATENCY, timings.percentile(99), "ms").with_target(500.0));
    report.note(format!("{LATENCY}: {}", timings.describe()));
    Ok(())
}
