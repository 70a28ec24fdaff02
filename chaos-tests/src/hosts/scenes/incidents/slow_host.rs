//! A deploy while one host's CPU is saturated.

use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{COMMAND_PATIENCE, Developer, start_load};
use crate::hosts::rig::host::ContainerHost;
use crate::report::Figure;
use anyhow::Context as _;
use relupd_sys::clock::monotonic;
use std::fs;

/// Enough to make the preparation take more than 30 s. Each busy loop has a unit of its own, because the kernel may
/// share the CPU equally among units.
const LOOPS: u32 = 40;

pub(super) async fn play(hosts: &ContainerHosts, developer: &mut Developer) -> anyhow::Result<Vec<Figure>> {
    let status = hosts.wait_until_settled().await?;
    let busy = [status.leader()?, hosts.all()[developer.at].name()];
    let slow = hosts.all().iter().find(|host| !busy.contains(&host.name())).context("no host is left")?;
    let cpus = allowed_cpus()?;
    developer.commit().await?;

    // All hosts share this machine's CPUs. The slow one gets only the last, so that the others stay fast.
    confine(slow, cpus.rsplit([',', '-']).next().context("no CPU is allowed")?).await?;
    let limit = COMMAND_PATIENCE.as_secs() + 60;
    let start = format!(
        "for n in $(seq {LOOPS}); do
            systemd-run --quiet --unit=busy-$n --property=RuntimeMaxSec={limit} sh -c 'while :; do :; done'
        done"
    );
    slow.run(&["sh", "-ec", &start]).await?;
    let load = start_load(hosts)?;
    let begin = monotonic();
    let (commands, _) = developer.deploy_by_hints(hosts, None).await?;
    let took = monotonic().since(begin);
    developer.check_answers(hosts).await?;
    let record = load.stop().await?;
    slow.run(&["systemctl", "is-active", "busy-1"])
        .await
        .context("the busy loops ended before the deploy")?;
    slow.run(&["systemctl", "stop", "busy-*"]).await?;
    confine(slow, &cpus).await?;

    developer.wait_until_recovered(hosts).await?;
    developer.show.confirmed(&format!("{} got its release while {LOOPS} loops shared its CPU", slow.name()));
    let failures = record.failures();
    let elsewhere = failures.iter().filter(|(node, _)| *node != slow.name()).count();
    Ok(vec![
        Figure::exactly("commands_to_deploy_with_slow_host", commands, 1),
        Figure::seconds("deploy_with_slow_host_s", took),
        Figure::counted("failed_requests_on_slow_host", (failures.len() - elsewhere) as u64),
        Figure::exactly("failed_requests_beside_slow_host", elsewhere as u64, 0),
    ])
}

/// A list such as `0-3,8`.
fn allowed_cpus() -> anyhow::Result<String> {
    let status = fs::read_to_string("/proc/self/status")?;
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    Ok(list.context("/proc/self/status does not list the allowed CPUs")?.trim().to_owned())
}

/// New processes inherit the CPUs from the host's init. Any other process may exit before its turn.
async fn confine(host: &ContainerHost, cpus: &str) -> anyhow::Result<()> {
    let script = r#"taskset --pid --cpu-list "$0" 1
        cd /proc; for pid in [0-9]*; do taskset --all-tasks --pid --cpu-list "$0" "$pid" || true; done"#;
    host.run(&["sh", "-ec", script, cpus]).await.map(drop)
}
