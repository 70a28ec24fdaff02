//! Tasks, hooks and `exec` health checks of an app under systemd. They run as the app's user, with its secrets.

use super::elixir;
use crate::cluster::APP;
use crate::ctl::RolloutJson;
use crate::hosts::rig::{ContainerHosts, install};
use crate::report::Show;
use crate::{wait, witness};
use anyhow::{Context as _, ensure};
use std::fs;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(30);

/// The programs write this file, in the app's working directory.
const NOTES: &str = "/var/lib/relupd-app/greeter/notes";

/// The sample app in Elixir.
pub(crate) const GREETER: &str = "greeter";

const OLD: &str = "correct-horse";
const NEW: &str = "battery-staple";

/// GREET is a variable of the host, and no secret of another value passes the health check.
fn spec() -> String {
    let note = format!("echo $0 $1 $(id -un) $GREET >> {NOTES}");
    let programs = format!(
        r#"
[environment]
TOKEN = "{{{{secret.TOKEN}}}}"

[[health.check]]
name = "user"
exec = ["/bin/sh", "-c", "test $(id -un) = greeter && test ${{#TOKEN}} -ge {}"]

[[task]]
run = ["bin/greeter", "eval", "File.write!(\"{NOTES}\", \"task #{{System.get_env(\"GREET\")}} #{{byte_size(System.fetch_env!(\"TOKEN\"))}}\\n\", [:append]); IO.puts(System.get_env(\"TOKEN\"))"]

[hooks]
before_stop = ["/bin/sh", "-c", "{note}", "out"]
after_start = ["/bin/sh", "-c", "{note}", "in"]
"#,
        OLD.len()
    );
    elixir::spec("greeter", "") + &programs
}

/// The short form of [`play`]: gives the Erlang sample app a secret.
pub(crate) async fn give_secret(hosts: &ContainerHosts, show: Show) -> anyhow::Result<()> {
    let ctl = hosts.ctl(0)?;
    set_secret(hosts, APP, OLD).await?;
    let environment = format!("{}\nTOKEN = \"{{{{secret.TOKEN}}}}\"", crate::variables::ENVIRONMENT);
    hosts.apply(&install::spec("auto", install::SHORT_INTERVAL, &environment)).await?;
    completed(&ctl.carry_out(&ctl.plan_settings(APP).await?).await?)?;
    check_secret(hosts, APP, OLD).await?;
    show.confirmed("the app has its secret, in a file that only its user can read");
    Ok(())
}

/// Uses the app in Elixir, which must be installed.
pub(crate) async fn play(hosts: &ContainerHosts, show: Show) -> anyhow::Result<()> {
    let ctl = hosts.ctl(0)?;
    set_secret(hosts, GREETER, OLD).await?;
    let path = hosts.directory().join("greeter.toml");
    fs::write(&path, spec())?;
    ctl.run(&["app", "apply", &path.to_string_lossy()]).await?;
    completed(&ctl.carry_out(&ctl.plan_settings("greeter").await?).await?)?;
    for host in hosts.all() {
        let name = host.name();
        expect_notes(hosts, name, &format!("out restart greeter {name}\nin restart greeter {name}\n"))
            .await?;
    }
    check_secret(hosts, GREETER, OLD).await?;
    show.confirmed("hooks and `exec` checks run as the app's user, with its variables and its secret");

    ensure!(ctl.roll("greeter", "0.1.0").await?.tasks.is_empty(), "a task has run on a downgrade");
    let forward = ctl.roll("greeter", "0.2.0").await?;
    completed(&forward)?;
    let [task] = &forward.tasks[..] else { anyhow::bail!("not one task: {:?}", forward.tasks) };
    ensure!(task.output.trim() == "$TOKEN", "its output shows the secret: {}", task.output);
    let expected = format!("task {} {}\n", task.node_name, OLD.len());
    for host in hosts.all() {
        let notes = fs::read_to_string(host.path(NOTES)?).unwrap_or_default();
        let is_there = notes.contains(&expected);
        ensure!(is_there == (host.name() == task.node_name), "on {}: {notes}", host.name());
    }
    show.confirmed(
        "a task has run on one host, with the variables of that host, and its output shows no secret",
    );

    set_secret(hosts, GREETER, NEW).await?;
    check_secret(hosts, GREETER, OLD).await?;
    completed(&ctl.carry_out(&ctl.plan_settings("greeter").await?).await?)?;
    check_secret(hosts, GREETER, NEW).await?;
    completed(&ctl.roll_by(&["rollback", "greeter"]).await?)?;
    check_secret(hosts, GREETER, OLD).await?;
    show.confirmed("a new secret waits for a plan, and a rollback restores the old one");
    Ok(())
}

fn completed(rollout: &RolloutJson) -> anyhow::Result<()> {
    let summary = &rollout.summary;
    ensure!(summary.phase == "completed", "{} is {}: {}", summary.id, summary.phase, summary.reason);
    Ok(())
}

async fn set_secret(hosts: &ContainerHosts, app: &str, value: &str) -> anyhow::Result<()> {
    hosts.ctl(0)?.run_with_input(&["app", "secret", "set", app, "TOKEN", "-"], value).await.map(drop)
}

/// Waits until the programs have written this, and deletes it.
async fn expect_notes(hosts: &ContainerHosts, host: &str, expected: &str) -> anyhow::Result<()> {
    let path = hosts.all()[hosts.index_of(host)?].path(NOTES)?;
    let read = || fs::read_to_string(&path).unwrap_or_default();
    wait::until("the hooks have run", PATIENCE, async || Ok((read() == expected).then_some(())))
        .await
        .with_context(|| format!("{host} has {:?}, not {expected:?}", read()))?;
    Ok(fs::remove_file(&path)?)
}

/// Checks what every VM was started with, and that only the app's user can read the secrets on its host.
async fn check_secret(hosts: &ContainerHosts, app: &str, expected: &str) -> anyhow::Result<()> {
    for index in 0..hosts.all().len() {
        check_secret_on(hosts, index, app, expected).await?;
    }
    Ok(())
}

pub(crate) async fn check_secret_on(
    hosts: &ContainerHosts,
    index: usize,
    app: &str,
    expected: &str,
) -> anyhow::Result<()> {
    let host = &hosts.all()[index];
    let pid = host.unit(&format!("relupd-app@{app}"), "MainPID").await?;
    let environment = fs::read(host.path(&format!("/proc/{pid}/environ"))?)?;
    let found = witness::parse_environment(&environment).remove("TOKEN").unwrap_or_default();
    ensure!(found == expected, "the app on {} has the secret {found:?}, not {expected:?}", host.name());
    let readers = host
        .run(&[
            "find",
            "/etc",
            "/opt",
            "/run",
            "/var/lib/relupd-app",
            "-name",
            ".relupd-secrets",
            "-printf",
            "%m %u\n",
        ])
        .await?;
    ensure!(readers.trim() == format!("600 {app}"), "on {}: {readers}", host.name());
    let told =
        host.try_run(&["grep", "-rlF", expected, "/etc", "/opt", "/var/log", "/var/lib/relupd"]).await?;
    ensure!(told.stdout.is_empty(), "the secret is in {} on {}", told.stdout.trim(), host.name());
    Ok(())
}

/// Checks the app after its host has booted without the daemon.
pub(crate) async fn check_boot(hosts: &ContainerHosts, index: usize, app: &str) -> anyhow::Result<()> {
    check_secret_on(hosts, index, app, OLD).await
}
