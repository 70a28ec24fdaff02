//! A second app, built by `mix release`. Without sasl it is upgraded by restart, in an adopted unit that was written by
//! hand. With sasl it is upgraded hot, in relupd's own unit.

use crate::artifacts::ElixirSamples;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::install::{MAX_IN_FLIGHT, WINDOW};
use crate::http;
use crate::load::LoadClient;
use crate::report::{Figure, Show};
use anyhow::{Context as _, ensure};
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

const APP: &str = "greeter";

const APP_PORT: u16 = 4100;

const UNIT: &str = "hello.service";

/// As an administrator might have written it before relupd was there.
const UNIT_TEXT: &str = "[Unit]\nDescription=Says hello\n\n[Service]\nUser=hello\nNice=3\nWorkingDirectory=/opt/greeter\n\
    ExecStart=/opt/hello/bin/hello start\n\n[Install]\nWantedBy=multi-user.target\n";

const VERSIONS: [&str; 2] = ["0.1.0", "0.2.0"];

/// Installs the app on every host in a unit written by hand, and rolls it by restart. It keeps running.
pub(crate) async fn play(hosts: &ContainerHosts, show: Show) -> anyhow::Result<Vec<Figure>> {
    let samples = ElixirSamples::shared().await?;
    for host in hosts.all() {
        host.run(&["useradd", "--system", "--no-create-home", "hello"]).await?;
        host.write(&format!("/etc/systemd/system/{UNIT}"), UNIT_TEXT)?;
        host.run(&["relupctl", "app", "setup", APP, "--unit", UNIT]).await?;
    }
    install(hosts, &VERSIONS.map(|version| samples.without_sasl(version)), &adopted()).await?;
    let ctl = hosts.ctl(0)?;
    let apps = apps(hosts);
    let load = LoadClient::start(&apps, &hosts.directory().join("greeter.log"))?;
    let plan = ctl.plan(APP, VERSIONS[1]).await?;
    ensure!(plan.steps.iter().all(|step| step.method == "restart"), "not planned as a restart: {plan:?}");
    let id = ctl.start(&plan).await?;
    let rolled = ctl.watch_to_end(&id).await?;
    let record = load.stop().await?;
    ensure!(rolled.summary.phase == "completed", "the rollout by restart: {}", rolled.summary.reason);
    check_greetings(&apps).await?;
    for host in hosts.all() {
        let [state, user, nice] = ["ActiveState", "User", "Nice"].map(|property| host.unit(UNIT, property));
        let found = (state.await?, user.await?, nice.await?);
        let wanted = ("active", "hello", "3");
        ensure!(
            (found.0.as_str(), found.1.as_str(), found.2.as_str()) == wanted,
            "{UNIT} on {} has changed: {found:?}",
            host.name()
        );
    }
    let down = record.nodes_failing_at_once(WINDOW);
    show.confirmed(&format!(
        "{APP}, in Elixir, by restart in its adopted {UNIT}: {} requests from outside, at most {} \
         host down at once",
        record.requests(),
        down
    ));
    Ok(vec![
        Figure::some("requests_in_elixir_rollout", record.requests()),
        Figure::at_most("elixir_hosts_down_at_once", down as f64, "", MAX_IN_FLIGHT as f64),
    ])
}

/// Installs the app in relupd's own unit, and rolls it hot. The node evaluates `runtime.exs` and generates the relup,
/// as the app's user. The app's own command must keep working.
pub(crate) async fn hot(hosts: &ContainerHosts, show: Show) -> anyhow::Result<()> {
    let samples = ElixirSamples::shared().await?;
    for host in hosts.all() {
        host.run(&["relupctl", "app", "setup", APP]).await?;
    }
    install(hosts, &VERSIONS.map(|version| samples.with_sasl(version)), &spec(APP, "")).await?;
    let ctl = hosts.ctl(0)?;
    let appup = samples.appup().to_string_lossy().into_owned();
    let ways = ["--name", APP, "--from", VERSIONS[0], "--to", VERSIONS[1], "--appup", &appup];
    ctl.run(&[&["release", "relup"], &ways[..]].concat()).await?;
    let rolled = ctl.roll(APP, VERSIONS[1]).await?;
    ensure!(rolled.summary.phase == "completed", "hot: {}", rolled.summary.reason);
    ensure!(rolled.nodes.iter().all(|node| node.measured.is_some()), "not rolled hot: {rolled:?}");
    check_greetings(&apps(hosts)).await?;
    for host in hosts.all() {
        let command = format!("/opt/{APP}/bin/{APP}");
        let output =
            host.run(&[&command, "rpc", "IO.puts(Application.get_env(:greeter, :greeting))"]).await?;
        ensure!(output.trim() == greeting(host.name()), "{command} rpc on {} prints {output}", host.name());
    }
    show.confirmed(&format!(
        "{APP}, in Elixir, was rolled hot; its runtime.exs and its own command \
                             use this host's settings"
    ));
    Ok(())
}

/// Pushes the releases, applies the spec and rolls out the first release.
async fn install(hosts: &ContainerHosts, archives: &[PathBuf], spec: &str) -> anyhow::Result<()> {
    for host in hosts.all() {
        let environment =
            format!("LISTEN_IP=0.0.0.0\nPORT={APP_PORT}\nGREET={}\nLC_ALL=C.UTF-8\n", host.name());
        host.write(&format!("/etc/relupd/apps/{APP}.env"), &environment)?;
    }
    let ctl = hosts.ctl(0)?;
    for archive in archives {
        ctl.run(&["release", "push", &archive.to_string_lossy()]).await?;
    }
    let path = hosts.directory().join("greeter.toml");
    fs::write(&path, spec)?;
    ctl.run(&["app", "apply", &path.to_string_lossy()]).await?;
    let installed = ctl.roll(APP, VERSIONS[0]).await?;
    ensure!(installed.summary.phase == "completed", "the first rollout: {}", installed.summary.reason);
    Ok(())
}

fn apps(hosts: &ContainerHosts) -> Vec<(String, SocketAddr)> {
    let at =
        hosts.all().iter().map(|host| (host.name().to_owned(), (host.public_address(), APP_PORT).into()));
    at.collect()
}

/// Every host must answer with the second version, and the name from its own settings.
async fn check_greetings(apps: &[(String, SocketAddr)]) -> anyhow::Result<()> {
    for (name, app) in apps {
        let answer = http::get(*app, "/").await.with_context(|| format!("on {name}"))?.body;
        let output: serde_json::Value = serde_json::from_str(&answer).context("unexpected answer")?;
        ensure!(output["greeting"] == *greeting(name), "{name} answers {answer}");
    }
    Ok(())
}

/// The greeting that `runtime.exs` of the second version makes of a host's settings.
fn greeting(host: &str) -> String {
    format!("hello from {} to {host}", VERSIONS[1])
}

fn adopted() -> String {
    spec("hello", &format!("unit = \"{UNIT}\"\n"))
}

/// Ends outside of `[environment]`, which it does not have.
pub(crate) fn spec(user: &str, unit: &str) -> String {
    format!(
        r#"name = "{APP}"
root = "/opt/{APP}"
user = "{user}"

[nodes]
labels = {{ role = "web" }}

[service]
kind = "systemd"
{unit}stop_grace = "5s"

[health]
interval = "300ms"

[[health.check]]
name = "answers"
http = "http://{{{{node.address}}}}:{APP_PORT}/"
body = "hello from"

[upgrade]
max_in_flight = {MAX_IN_FLIGHT}
bake = "1s"
"#
    )
}
