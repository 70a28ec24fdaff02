//! Settings of an app that systemd starts. It gets the variables of its spec, as without systemd. Those of its host win
//! over them, wait for a plan, and are rolled back with it.

use crate::cluster::APP;
use crate::hosts::rig::faults::DEADLY;
use crate::hosts::rig::install::{COLOUR, HOST_VARIABLES, host_variables};
use crate::hosts::rig::{ContainerHosts, checks};
use crate::load::LoadClient;
use crate::report::{Figure, Show};
use crate::{variables, wait, witness};
use anyhow::{Context as _, ensure};
use std::fs;
use std::time::Duration;

/// The name of [`DEADLY`].
const DEADLY_NAME: &str = "SHOP_TRAITS";

const NEW_COLOUR: &str = "new";

/// The second host of every plan, since plans are in the order of names.
const SECOND: usize = 1;

/// Until a host has noticed other variables, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// Changes a variable on every host, and gives the second one a variable that kills the app. `version` runs
/// everywhere.
pub(crate) async fn play(hosts: &ContainerHosts, version: &str, show: Show) -> anyhow::Result<Vec<Figure>> {
    let ctl = hosts.ctl(0)?;
    check_environments(hosts, COLOUR).await?;
    show.confirmed("every app has the variables of its spec, and those of its host come first");
    write_variables(hosts, NEW_COLOUR, Some(SECOND))?;
    wait_until_noticed(hosts, |index| match index {
        SECOND => vec!["COLOUR", DEADLY_NAME],
        _ => vec!["COLOUR"],
    })
    .await?;
    crash(hosts, SECOND).await?;
    checks::wait_until_serving(hosts, version).await?;
    check_environments(hosts, COLOUR).await?;
    show.confirmed("changed variables of a host wait for a plan, also when the app crashes");

    let before = checks::app_vms(hosts).await?;
    let plan = ctl.plan_settings(APP).await?;
    let names: Vec<&str> = hosts.all().iter().map(|host| host.name()).collect();
    ensure!(plan.order() == names, "the plan has other hosts, or another order: {plan:?}");
    let load = LoadClient::start_patiently(&hosts.apps(), &hosts.directory().join("settings.log"))?;
    let ended = ctl.carry_out(&plan).await?;
    checks::wait_until_serving(hosts, version).await?;
    let record = load.stop().await?;
    ensure!(ended.summary.phase == "reverted", "deadly settings: {}", ended.summary.phase);
    check_environments(hosts, COLOUR).await?;
    let untouched = SECOND + 1..hosts.all().len();
    ensure!(
        checks::app_vms(hosts).await?[untouched.clone()] == before[untouched.clone()],
        "a VM was restarted that the rollout had not reached"
    );
    let lost = record.failures().iter().filter(|(node, _)| names[untouched.clone()].contains(node)).count();
    show.confirmed(&format!(
        "a variable killed the app on {}: every host has its old ones again, and {lost} requests failed \
         elsewhere",
        names[SECOND]
    ));

    write_variables(hosts, NEW_COLOUR, None)?;
    wait_until_noticed(hosts, |_| vec!["COLOUR"]).await?;
    let ended = ctl.carry_out(&ctl.plan_settings(APP).await?).await?;
    ensure!(ended.summary.phase == "completed", "new settings: {}", ended.summary.reason);
    // A rollout starts only with healthy apps.
    checks::wait_until_serving(hosts, version).await?;
    check_environments(hosts, NEW_COLOUR).await?;
    let ended = ctl.roll_by(&["rollback", APP]).await?;
    ensure!(ended.summary.phase == "completed", "the rollback: {}", ended.summary.reason);
    check_environments(hosts, COLOUR).await?;
    show.confirmed("once corrected, the variables reach every host; a rollback restores the earlier values");
    write_variables(hosts, COLOUR, None)?;
    wait_until_current(hosts).await?;
    checks::wait_until_serving(hosts, version).await?;
    Ok(vec![Figure::exactly("requests_lost_beside_deadly_settings", lost as u64, 0)])
}

/// Writes the variables of every host. `deadly` is the host whose app they kill.
fn write_variables(hosts: &ContainerHosts, colour: &str, deadly: Option<usize>) -> anyhow::Result<()> {
    for (index, host) in hosts.all().iter().enumerate() {
        let more = if deadly == Some(index) { format!("{DEADLY}\n") } else { String::new() };
        host.write(HOST_VARIABLES, &(host_variables(colour) + &more))?;
    }
    Ok(())
}

/// Waits until relupd reports exactly these variables as changed, by the index of the host.
async fn wait_until_noticed(
    hosts: &ContainerHosts,
    changed: impl Fn(usize) -> Vec<&'static str>,
) -> anyhow::Result<()> {
    wait::until("every host reports its changed variables", PATIENCE, async || {
        let status = hosts.ctl(0)?.status().await?;
        for (index, host) in hosts.all().iter().enumerate() {
            let differs = &status.instance(host.name(), APP)?.differs;
            ensure!(*differs == changed(index), "on {}: {differs:?}", host.name());
        }
        Ok(Some(()))
    })
    .await
}

/// Waits until no variable waits for a plan. Then every VM has to have those of its spec and its host.
pub(crate) async fn wait_until_current(hosts: &ContainerHosts) -> anyhow::Result<()> {
    wait_until_noticed(hosts, |_| Vec::new()).await?;
    check_environments(hosts, COLOUR).await
}

async fn check_environments(hosts: &ContainerHosts, colour: &str) -> anyhow::Result<()> {
    for index in 0..hosts.all().len() {
        check_environment(hosts, index, colour).await?;
    }
    Ok(())
}

/// Checks the variables that the VM was started with, according to the kernel.
pub(crate) async fn check_environment(
    hosts: &ContainerHosts,
    index: usize,
    colour: &str,
) -> anyhow::Result<()> {
    let host = &hosts.all()[index];
    let (info, _) = hosts.app_info(index).await?;
    let environment = fs::read(host.path(&format!("/proc/{}/environ", info.os_pid))?)
        .with_context(|| format!("cannot read the environment of the VM on {}", host.name()))?;
    let mistakes = variables::mistakes(&witness::parse_environment(&environment), host.name(), colour);
    ensure!(mistakes.is_empty(), "the VM on {}: {}", host.name(), mistakes.join("; "));
    Ok(())
}

/// Kills the VM of a host, and waits for the next one.
async fn crash(hosts: &ContainerHosts, index: usize) -> anyhow::Result<()> {
    let (before, _) = hosts.app_info(index).await?;
    let unit = format!("relupd-app@{APP}");
    hosts.all()[index].run(&["systemctl", "kill", "--signal=KILL", &unit]).await?;
    wait::until("systemd starts the app again", PATIENCE, async || {
        let (now, _) = hosts.app_info(index).await?;
        Ok((now.boot != before.boot).then_some(()))
    })
    .await
}
