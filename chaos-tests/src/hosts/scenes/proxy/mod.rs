//! An unchanged app behind the proxy on real hosts: rollouts under load, throughput, and faults of the proxy itself.
//! A check that fails is counted, and the run continues, so that one run reports every figure.

mod app;
mod client;
mod costs;
pub mod domains;
pub mod failover;
mod faults;
pub mod https;
pub mod idle;
mod load;
mod moving;
pub mod realistic;
pub mod sites;
mod steps;
mod tally;
pub mod throughput;
mod tls;
mod visitors;
mod websockets;

use crate::artifacts::Samples;
use crate::hosts::rig::ContainerHosts;
use crate::limit::WaitLimit;
use crate::report::{Figure, Show};
use anyhow::ensure;
use load::Load;
use relupd_sys::clock::monotonic;
use std::time::Duration;
use steps::{ROUND, Steps};

/// The longest hold lasts for the 10 s of the unhealthy release's `start_grace`, its verdict, and two stops and boots.
const SLOWEST_REQUEST: WaitLimit = WaitLimit::new(Duration::from_secs(14), 20);

/// On three hosts. Plays every step once, and repeats them until clients have sent this many requests.
pub async fn play(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    requests: u64,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 3, "this scene needs three hosts");
    Box::pin(app::install(hosts, samples)).await?;
    let mut checks = Checks { show, failed: 0 };
    Box::pin(moving::play(hosts)).await?;
    show.confirmed("the app moves from port 80 behind the proxy, and a rollback gives the port back");
    let is_confined = faults::expect_own_unit(hosts).await;
    checks
        .record(hosts, "the proxy runs as its own user, and haproxy.service is inactive", is_confined)
        .await;

    let mut figures = Box::pin(roll_under_load(hosts, requests, &mut checks)).await?;

    let killed = faults::kill_proxy(hosts).await;
    checks.record(hosts, "the proxy returns after SIGKILL", killed).await;
    let rebooted = Box::pin(faults::reboot_without_daemon(hosts)).await;
    checks.record(hosts, "after a reboot without the daemon, the app from slot b is served", rebooted).await;
    figures.push(Figure::exactly("proxy_checks_failed", checks.failed, 0));
    Ok(figures)
}

async fn roll_under_load(
    hosts: &ContainerHosts,
    requests: u64,
    checks: &mut Checks,
) -> anyhow::Result<Vec<Figure>> {
    let load = Load::start(hosts, None, checks.show).await?;
    let mut steps = Steps::new(hosts);
    for (number, step) in ROUND.into_iter().cycle().enumerate() {
        if number >= ROUND.len() && load.tally().await.requests >= requests {
            break;
        }
        let (phase, began) = (format!("step {number}, {step:?}"), monotonic());
        load.tally().await.phase.clone_from(&phase);
        let played = Box::pin(steps.play(step)).await;
        let (took, sent) = (monotonic().since(began), load.tally().await.requests);
        checks.record(hosts, &format!("{phase}: {took:.1?}, {sent} requests so far"), played).await;
    }
    load.stop("proxy", requests, SLOWEST_REQUEST)
        .await
        .map(|figures| [figures.requests, figures.assets].concat())
}

struct Checks {
    show: Show,
    failed: u64,
}

impl Checks {
    async fn record<T>(
        &mut self,
        hosts: &ContainerHosts,
        what: &str,
        result: anyhow::Result<T>,
    ) -> Option<T> {
        match &result {
            Ok(_) => self.show.confirmed(what),
            Err(error) => {
                self.failed += 1;
                self.show.say(&format!("  FAILED {what}: {error:#}"));
                self.show.block(&hosts.journals().await);
            }
        }
        result.ok()
    }
}
