//! Proves that each option for realistic hosts takes effect, and then deploys with all of them.

mod deploy;
mod firewall;
mod links;
mod packages;
mod retries;

use crate::artifacts::Samples;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::image::Suite;
use crate::report::{Figure, Show};
use anyhow::ensure;

/// On at least two fresh hosts of this suite, with Debian's package lists and all conditions set.
pub async fn play(
    hosts: &ContainerHosts,
    suite: Suite,
    samples: &Samples,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() >= 2, "this scene needs at least two hosts; pass --hosts 3");
    let mut figures = vec![firewall::check(&hosts.all()[0]).await?];
    show.confirmed("ufw blocks a port until it is allowed, and limits ssh");

    for &program in &hosts.conditions().clients {
        figures.push(retries::check(program).await?);
        show.confirmed(&format!("{} repeats a failed request on its own", program.name()));
    }

    Box::pin(deploy::install(hosts, samples)).await?;
    let haproxy = packages::check(&hosts.all()[0], suite).await?;
    show.confirmed(&format!(
        "the hosts run {}, with HAProxy {haproxy} from Debian's signed list",
        suite.name()
    ));

    figures.extend(Box::pin(links::measure(hosts)).await?);
    show.confirmed("only clients and the laptop are delayed, and only the laptop's uplink is limited");

    figures.extend(Box::pin(deploy::under_load(hosts, show)).await?);
    Ok(figures)
}
