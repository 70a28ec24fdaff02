//! What real clients get from a site behind the proxy, over a link with latency.

mod fixture;
mod host;
mod log;
mod many_domains;
mod names;
mod repeats;
mod requests;

use super::Checks;
use crate::artifacts::Samples;
use crate::hosts::rig::ContainerHosts;
use crate::report::{Figure, Show};
use anyhow::ensure;
use fixture::TestSite;
use std::time::Duration;

pub const ROUND_TRIP: Duration = Duration::from_millis(80);

/// On one fresh host.
pub async fn play(hosts: &mut ContainerHosts, samples: &Samples, show: Show) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 1, "this scene needs one host; pass --hosts 1");
    let site = Box::pin(TestSite::deploy(hosts, samples)).await?;
    let mut checks = Checks { show, failed: 0 };
    let mut figures = Vec::new();

    let repeats = Box::pin(repeats::measure(&site)).await;
    figures.extend(
        checks.record(hosts, "a request that the app drops gets a 502, and is counted", repeats).await,
    );
    let upload = requests::measure_upload(&site).await;
    figures.extend(checks.record(hosts, "a large upload arrives over HTTP/2", upload).await);
    checks.record(hosts, "no tunnel gets past the rules", requests::expect_no_tunnel(&site).await).await;
    checks.record(hosts, "32 kB of headers pass", requests::expect_large_headers(&site).await).await;
    checks
        .record(hosts, "the log has rejected requests, and no tokens", Box::pin(log::check(&site)).await)
        .await;
    checks.record(hosts, "each kind of name reaches its target", Box::pin(names::check(&site)).await).await;
    checks
        .record(hosts, "updates of HAProxy and OpenSSL are loaded", host::expect_updates(&site).await)
        .await;
    let route_change = Box::pin(many_domains::measure(&site)).await;
    figures.extend(checks.record(hosts, "routes change while 500 domains are added", route_change).await);
    let ports = Box::pin(host::expect_closed_ports(hosts)).await;
    checks.record(hosts, "the app's ports stay closed, and the audit sees that", ports).await;

    figures.push(Figure::exactly("sites_checks_failed", checks.failed, 0));
    Ok(figures)
}
