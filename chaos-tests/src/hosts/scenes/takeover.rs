//! What only systemd and an unprivileged daemon can show: adopting another user's VM or a unit, a crash at boot, and a
//! low port for an app that is live. Each hint is followed as printed.

use crate::artifacts::Samples;
use crate::checkout::{Checkout, SPEC, quick_spec};
use crate::cluster::APP;
use crate::ctl::Ctl;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::host::ContainerHost;
use crate::report::Show;
use crate::{http, wait};
use anyhow::{Context as _, ensure};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

const VERSION: &str = "0.1.0";

/// On two fresh hosts.
pub async fn play(hosts: &ContainerHosts, samples: &Samples, show: Show) -> anyhow::Result<()> {
    ensure!(hosts.all().len() == 2, "this scene needs two hosts");
    hosts.form().await?;
    adopt(hosts, samples).await?;
    show.confirmed("`app adopt` waited on each host for the operator to stop another user's VM");
    allow_low_port(hosts).await?;
    show.confirmed(
        "a low port was refused before anything stopped; once allowed, the data checks still work",
    );
    crash_at_boot(hosts).await?;
    show.confirmed("a crash at boot names the unset variable, and a wrong unit type is still reported");
    hand_over_unit(&hosts.all()[0]).await?;
    show.confirmed(
        "one unit starts at boot after `app setup --unit`, and `setup` notices what a host has lost",
    );
    Ok(())
}

/// The command between backticks that starts with `start`.
fn command_in<'a>(text: &'a str, start: &str) -> anyhow::Result<Vec<&'a str>> {
    let command = text.split('`').find(|part| part.starts_with(start));
    Ok(command.with_context(|| format!("no `{start}` in: {text}"))?.split(' ').collect())
}

fn says(text: &str, parts: &[&str]) -> anyhow::Result<()> {
    parts.iter().try_for_each(|part| {
        ensure!(text.contains(part), "{part:?} is missing in: {text}");
        Ok(())
    })
}

/// The `exec` check keeps the job unit running.
fn spec(port: &str, more: &str) -> String {
    format!(
        r#"name = "{APP}"
environment = {{ LISTEN_IP = "0.0.0.0", PORT = "{port}" }}
health = {{ interval = "300ms", check = [{{ http = "http://127.0.0.1:{port}/health" }}, {{ exec = ["/bin/true", "{port}"] }}] }}
upgrade.bake = "0s"
{more}"#
    )
}

async fn is_serving(host: &ContainerHost, port: u16) -> anyhow::Result<String> {
    let info = async || Ok(Some(http::get((host.public_address(), port).into(), "/info").await?.body));
    let info: serde_json::Value =
        serde_json::from_str(&wait::until("the app serves", PATIENCE, info).await?)?;
    Ok(info["boot"].to_string())
}

/// The first host's script ran as the app's user, and the second's as somebody else.
async fn adopt(hosts: &ContainerHosts, samples: &Samples) -> anyhow::Result<()> {
    const START: &str = r#"useradd --system --create-home "$0"; mkdir /opt/shop; tar -xzf /opt/shop.tar.gz -C /opt/shop
        printf '%s\n' '-sname shop' '-setcookie by-hand' >/opt/shop.args; chown -R "$0" /opt/shop
        systemd-run --quiet --unit by-hand --uid "$0" -E VMARGS_PATH=/opt/shop.args -E LISTEN_IP=0.0.0.0 -E PORT=4000 \
            -E COLOUR=old /opt/shop/bin/shop foreground"#;
    let (ctl, mut boots) = (hosts.ctl(0)?, Vec::new());
    for (host, user) in hosts.all().iter().zip([APP, "deployer"]) {
        host.copy(&samples.archive(VERSION), "/opt/shop.tar.gz")?;
        host.run(&["sh", "-ec", START, user]).await?;
        boots.push(is_serving(host, 4000).await?);
        host.run(&["relupctl", "app", "setup", APP]).await?;
    }
    ctl.run(&["release", "push", &samples.archive(VERSION).to_string_lossy()]).await?;
    hosts.apply(&spec("4000", "")).await?;
    let notes = wait::until("the status reports both", PATIENCE, async || {
        let notes = ctl.status().await?.cluster.notes.join("\n");
        Ok((notes.matches("without relupd").count() == 2).then_some(notes))
    })
    .await?;
    ensure!(!notes.contains("kill"), "{notes}");
    let adopt = command_in(&notes, "relupctl app adopt")?;

    // The sample's own vm.args has no name, and Mnesia could be among the files that relupd cannot see.
    let preview = ctl.run(&["app", "adopt", APP, "--dry-run"]).await?.stdout;
    says(
        &preview,
        &["wait for you to stop it", "dropped: COLOUR", "runs as deployer", "`node-name = \"warn\"`"],
    )?;
    let names = hosts.all()[1].run(&["sh", "-c", &command_in(&preview, "cut")?.join(" ")]).await?;
    says(&names, &["COLOUR"])?;
    hosts.apply(&spec("4000", "upgrade.checks.node-name = \"warn\"")).await?;

    let aborted: crate::ctl::RolloutJson = ctl.json(&["app", "adopt", APP, "--force"]).await?;
    asked_to_stop(&ctl, hosts.all()[0].name()).await?;
    ctl.run(&["rollout", "abort", APP]).await?;
    let aborted = ctl.watch_to_end(&aborted.summary.id).await?.summary;
    ensure!(aborted.phase == "reverted", "after an abort: {aborted:?}");
    wait::until("both nodes report their VMs again", PATIENCE, async || {
        let notes = ctl.status().await?.cluster.notes.join("\n");
        Ok((notes.matches("without relupd").count() == 2).then_some(()))
    })
    .await?;

    let operator = async {
        for (host, boot) in hosts.all().iter().zip(&boots) {
            let why = asked_to_stop(&ctl, host.name()).await?;
            ensure!(
                is_serving(host, 4000).await? == *boot,
                "the VM on {} was replaced too early",
                host.name()
            );
            host.run(&["sh", "-c", &command_in(&why, "kill")?.join(" ")]).await?;
        }
        Ok(())
    };
    let adopt = [&adopt[1..], &["--force"]].concat();
    let (watched, ()) = tokio::try_join!(ctl.run(&adopt), operator)?;
    says(&watched.stdout, &["as root on n1", "as root on n2", "is completed"])?;
    for (host, boot) in hosts.all().iter().zip(&boots) {
        ensure!(is_serving(host, 4000).await? != *boot, "{} still runs the old VM", host.name());
        let pid = host.unit("relupd-app@shop", "MainPID").await?;
        let variables = std::fs::read(host.path(&format!("/proc/{pid}/environ"))?)?;
        says(&String::from_utf8_lossy(&variables), &["RELUPD_SET_BY_SCRIPT"])?;
    }
    Ok(())
}

async fn asked_to_stop(ctl: &Ctl, node: &str) -> anyhow::Result<String> {
    wait::until(&format!("the rollout waits for the operator on {node}"), PATIENCE, async || {
        let why = ctl.run(&["rollout", "why", APP]).await?.stdout;
        Ok(why.contains(&format!("as root on {node}")).then_some(why))
    })
    .await
}

async fn allow_low_port(hosts: &ContainerHosts) -> anyhow::Result<()> {
    const LISTEN: &str = "upgrade.restart = \"overlap\"\n\
        listen = { address = \"0.0.0.0:80\", by = \"socket\", ports = [4001, 4002] }";
    let (ctl, first) = (hosts.ctl(0)?, &hosts.all()[0]);
    let boot = is_serving(first, 4000).await?;
    hosts.apply(&spec("{{app.port}}", LISTEN)).await?;
    let plan = ctl.run(&["plan", APP]).await?.stdout;
    says(&plan, &["may not listen on 0.0.0.0:80"])?;
    let refused = ctl.roll_by(&["rollout", "start", APP]).await?.summary;
    ensure!(refused.phase == "refused" && is_serving(first, 4000).await? == boot, "{refused:?}");
    for host in hosts.all() {
        host.run(&command_in(&plan, "relupctl app setup")?).await?;
    }
    let rolled = ctl.carry_out(&ctl.plan_settings(APP).await?).await?.summary;
    ensure!(rolled.phase == "completed", "{rolled:?}");
    is_serving(first, 80).await?;
    let overlapped = ctl.roll_by(&["app", "restart", APP]).await?.summary;
    let shown = ctl.run(&["rollout", "show", &overlapped.id, "--output", "json"]).await?.stdout;
    ensure!(
        overlapped.phase == "completed"
            && shown.contains("\"data-files")
            && !shown.contains("cannot be checked"),
        "{shown}"
    );
    Ok(())
}

/// The README's example of a failed deploy.
async fn crash_at_boot(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let ctl = hosts.ctl(0)?;
    let mut checkout = Checkout::of_hello(&hosts.directory().join("developer"), ctl.program()).await?;
    checkout.socket = ctl.socket().to_owned();
    checkout.write(SPEC, &quick_spec("", 7000))?;
    for host in hosts.all() {
        host.run(&["relupctl", "app", "setup", "hello"]).await?;
    }
    checkout.expect(0, "deploy --yes").await?;
    checkout.edit("lib/server.ex", "\"PORT\"", "\"HTTP_PORT\"")?;
    checkout.commit("Rename PORT").await?;
    let output = checkout.command("deploy --yes").output().await?;
    let cause =
        "the VM exited during boot: ** (System.EnvError) could not fetch environment variable \"HTTP_PORT\"";
    says(&String::from_utf8_lossy(&output.stdout), &["is rolled back", cause])?;

    let (host, unit) = (&hosts.all()[0], "relupd-app@hello.service");
    let wrong = format!("/etc/systemd/system/{unit}.d/wrong.conf");
    host.write(
        &wrong,
        "[Service]\nType=oneshot\nRestart=no\nRemainAfterExit=yes\nExecStart=\nExecStart=/bin/true\n",
    )?;
    host.run(&["sh", "-ec", &format!("systemctl daemon-reload; systemctl restart {unit}")]).await?;
    let shown = wait::until("the unit's type is reported", PATIENCE, async || {
        let shown = ctl.run(&["app", "show", "hello"]).await?.stdout;
        Ok(shown.contains("`Type=exec` and `RemainAfterExit=no`").then_some(shown))
    })
    .await?;
    host.run(&["sh", "-ec", &format!("rm {wrong}; systemctl daemon-reload")]).await?;
    host.run(&command_in(&shown, "systemctl restart")?).await?;
    let is_healthy =
        async || Ok((ctl.status().await?.instance(host.name(), "hello")?.health == "healthy").then_some(()));
    wait::until("the app is healthy again", PATIENCE, is_healthy).await
}

async fn hand_over_unit(host: &ContainerHost) -> anyhow::Result<()> {
    const INSPECT: &str = include_str!("../../../../ctl/src/hosts/scripts/inspect.sh");
    const UNIT: &str =
        "[Service]\nUser=blog\nExecStart=/bin/sleep 600\n[Install]\nWantedBy=multi-user.target\n";
    let units = ["relupd-app@blog.service", "web.service"];
    let enabled =
        async || host.try_run(&["systemctl", "is-enabled", units[0], units[1]]).await.map(|ran| ran.stdout);
    let is_prepared = async || {
        anyhow::Ok(host.run(&["sh", "-c", INSPECT, "inspect", "blog"]).await?.contains("app-prepared\0yes"))
    };
    let setup = ["relupctl", "app", "setup", "blog"];
    host.run(&setup).await?;
    host.write("/etc/systemd/system/web.service", UNIT)?;
    host.run(&["systemctl", "start", units[1]]).await?;
    host.run(&[&setup[..], &["--unit", units[1]]].concat()).await?;
    ensure!(enabled().await? == "disabled\nenabled\n" && is_prepared().await?, "after --unit");

    // As 0.3.0 left it. An upgrade of the package runs `--all`.
    host.run(&["systemctl", "enable", "--quiet", units[0]]).await?;
    ensure!(!is_prepared().await?, "two units start at boot");
    host.run(&["relupctl", "app", "setup", "--all"]).await?;
    ensure!(enabled().await? == "disabled\nenabled\n" && is_prepared().await?, "after --all");

    let refused = host.try_run(&setup).await?;
    ensure!(refused.code == 1, "the unit was changed under a running app: {refused:?}");
    let again = [&setup[..], &command_in(&refused.stderr, "--unit")?].concat();
    host.run(&["mv", "/opt/blog", "/opt/blog.aside"]).await?;
    ensure!(!is_prepared().await?, "the host has lost its root");
    host.run(&again).await?;
    ensure!(is_prepared().await?, "after its root was created again");

    host.run(&["systemctl", "stop", units[1]]).await?;
    host.run(&setup).await?;
    ensure!(enabled().await? == "enabled\ndisabled\n" && is_prepared().await?, "back in relupd's own unit");
    Ok(())
}
