//! Five apps on three hosts with different labels: any name at any host, paths, listed domains and wildcards.

mod cluster;
mod dns_command;
mod listed;
mod paths;
mod routing;
mod scale;
mod visitors;
mod wildcard;
mod workers;

use crate::artifacts::Samples;
use crate::hosts::rig::ContainerHosts;
use crate::report::{Figure, Show};
use anyhow::ensure;
use cluster::Sites;

/// On three hosts. `is_full` adds 5,000 names with their certificates, a restore and a joining host.
pub async fn play(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    is_full: bool,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 3, "this scene needs three hosts");
    let sites = Box::pin(Sites::deploy(hosts, samples)).await?;
    show.confirmed("five apps run on hosts with different labels");

    let wildcard = async {
        Box::pin(wildcard::play(hosts, &sites)).await?;
        show.confirmed("a DNS command that fails or hangs is reported, and one that works gets a wildcard");
        anyhow::Ok(())
    };
    let visits = async {
        Box::pin(routing::check_features(hosts, &sites)).await?;
        show.confirmed("websockets, Chromium, passwords, maintenance and the request log work at every host");
        Box::pin(paths::play(&sites)).await?;
        show.confirmed("paths match whole segments, and no spelling gets around a password");
        let figure = Box::pin(listed::serve_customer(hosts, &sites)).await?;
        Box::pin(listed::keep_names(hosts, &sites)).await?;
        show.confirmed(
            "listed names are served, refused, kept and dropped, and visitors cannot reach the list",
        );
        anyhow::Ok(figure)
    };
    let ((), served) = tokio::try_join!(Box::pin(wildcard), Box::pin(visits))?;

    let mut figures = vec![served];
    figures.extend(Box::pin(routing::deploy_under_load(hosts, &sites)).await?);
    show.confirmed("every name reaches its app at every host, also during a restart and a move");
    Box::pin(workers::play(hosts, &sites)).await?;
    show.confirmed("old workers are shown and bounded, and a frozen one is replaced");
    let small = if is_full { Some(scale::measure_few(hosts, &sites).await?) } else { None };
    figures.extend(Box::pin(listed::add_many(hosts, &sites)).await?);
    show.confirmed("500 names are added without a reload, and within the CA's limit");
    if let Some(small) = small {
        figures.extend(Box::pin(scale::play(hosts, &sites, small, show)).await?);
    }
    Ok(figures)
}
