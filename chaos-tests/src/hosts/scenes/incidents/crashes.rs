//! Releases that exit during boot: the one that is deployed, and a new one.

use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{Developer, SERVER, start_load, take_down};
use crate::report::Figure;
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::collections::BTreeSet;

pub(super) async fn fix_down_app(
    hosts: &ContainerHosts,
    developer: &mut Developer,
) -> anyhow::Result<Vec<Figure>> {
    take_down(hosts.all()).await?;
    let load = start_load(hosts)?;
    developer.expect(hosts, 0, "status").await?;
    developer.commit().await?;
    let begin = monotonic();
    let (commands, _) = developer.deploy_by_hints(hosts, None).await?;
    let took = monotonic().since(begin);
    developer.check_answers(hosts).await?;
    developer.wait_until_recovered(hosts).await?;
    let record = load.stop().await?;
    for host in hosts.all() {
        let name = host.name();
        ensure!(record.failures().iter().any(|(node, _)| *node == name), "the app was not down on {name}");
        ensure!(record.boots(name) <= 1, "the fix did not stay up on {name}");
    }
    developer.show.confirmed("the app exited at each start on every host, and now serves its fix");
    Ok(vec![
        Figure::exactly("commands_to_fix_a_down_app", commands, 1),
        Figure::seconds("fix_a_down_app_s", took),
    ])
}

const VARIABLE: &str = "MAIL_SERVER";

pub(super) async fn deploy_boot_crash(
    hosts: &ContainerHosts,
    developer: &mut Developer,
) -> anyhow::Result<Vec<Figure>> {
    let start = "def start_link(_) do";
    let failing_start = format!("{start}\n    System.fetch_env!(\"{VARIABLE}\")");
    developer.checkout.edit(SERVER, start, &failing_start)?;
    developer.commit().await?;
    let load = start_load(hosts)?;
    let output = developer.expect(hosts, 3, "deploy --yes --restart").await?;
    ensure!(
        output.split_once("exited during boot").is_some_and(|(_, reason)| reason.contains(VARIABLE)),
        "the deploy does not report an exit during boot because of {VARIABLE}:\n{output}"
    );
    ensure!(!output.contains("Type=exec"), "the deploy blames the unit:\n{output}");
    developer.check_answers(hosts).await?;
    developer.wait_until_recovered(hosts).await?;
    let record = load.stop().await?;
    let failed: BTreeSet<&str> = record.failures().into_iter().map(|(node, _)| node).collect();
    developer.checkout.edit(SERVER, &failing_start, start)?;
    developer.show.confirmed("a crash at boot was reported with the app's own error, and rolled back");
    Ok(vec![Figure::exactly("hosts_interrupted_by_a_boot_crash", failed.len() as u64, 1)])
}
