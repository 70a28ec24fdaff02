//! Tries what needs a newer format while a cluster still writes that of a released version. Nothing here may leave
//! anything behind that the released relupd cannot read.

use crate::artifacts::Binaries;
use crate::cluster::APP;
use crate::ctl::Ctl;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{BROKEN_FILE, DEPLOY, Developer, SERVER, take_down};
use crate::report::Show;
use anyhow::{Context as _, ensure};
use relupd_core::format::Format;
use serde_json::Value;
use std::fs;

/// Stores the release's number in kinds of holders that only format 15 can name. The released relupd must still read the
/// relups that list them.
const NEWER_HOLDERS: &str = "defmodule Hello.Notes do
  def keep(path) do
    Process.put(:release, Hello.Greeting.release())
    :ets.insert(:ets.new(:notes, []), {:release, Hello.Greeting.release()})
    File.write!(path, Hello.Greeting.release())
  end
end
";

/// The hosts run the `next` programs. If the format allows deploys, returns the developer of a second app.
pub(super) async fn try_newer_formats(
    hosts: &ContainerHosts,
    next: &Binaries,
    show: Show,
) -> anyhow::Result<Option<Developer>> {
    // The released relupctl lacks some of these commands.
    let ctl = Ctl::new(&next.relupctl, hosts.ctl(0)?.socket());
    let status: Value = ctl.json(&["cluster", "status"]).await?;
    let format = Format(status["format"].as_u64().context("the status has no format")?.try_into()?);
    ensure!(format < Format::NEWEST, "the cluster already has the newest format");
    ctl.add_admin(&format!("early{}", rand::random::<u32>()), hosts.directory()).await?;
    reapply_shown_spec(hosts, &ctl).await?;
    try_format_16(hosts, &ctl).await?;
    if format < Format::OF_0_6 {
        try_format_15(hosts, &ctl).await?;
    }
    if format < Format::OF_0_5 {
        try_format_14(hosts, &ctl).await?;
    }
    if format < Format::OF_0_4 {
        try_format_13(hosts, &ctl).await?;
    }
    let developer = if format.has(Change::Deploys) {
        let mut developer = deploy_and_roll_back(hosts, next, format, show).await?;
        if format < Format::OF_0_4 {
            try_deploys_of_format_13(hosts, &mut developer).await?;
        }
        Some(developer)
    } else {
        try_format_12(hosts, &ctl).await?;
        None
    };
    show.confirmed(&format!("what needs a format after {format} is refused, with a hint to raise it"));
    Ok(developer)
}

/// Applying the `spec` of an app's JSON must store the same spec.
async fn reapply_shown_spec(hosts: &ContainerHosts, ctl: &Ctl) -> anyhow::Result<()> {
    let before: Value = ctl.json(&["app", "show", APP]).await?;
    hosts.apply(before["spec"].as_str().context("the app has no spec")?).await?;
    let after: Value = ctl.json(&["app", "show", APP]).await?;
    ensure!(after["spec"] == before["spec"], "applying {} stored {}", before["spec"], after["spec"]);
    Ok(())
}

async fn try_format_16(hosts: &ContainerHosts, ctl: &Ctl) -> anyhow::Result<()> {
    let profile = "proxy = { ports = [4000], domains = ['a.org'], https = { accept_terms = true, profile = 'classic' } }";
    expect_refused_keys(hosts, ctl, &[profile]).await
}

async fn try_format_15(hosts: &ContainerHosts, ctl: &Ctl) -> anyhow::Result<()> {
    let lines = [
        "upgrade.gates.peers = 'fail'",
        "health.min_healthy = 'majority'",
        "health = { restart_after = '60s', restart_stuck = true }",
        "proxy = { ports = [4000], allow = ['203.0.113.0/24'] }",
        "proxy = { ports = [4000], password = '{{secret.SITE_PASSWORD}}' }",
    ];
    expect_refused_keys(hosts, ctl, &lines).await?;
    let refusal = ctl.expect_refusal(&["rollback", APP, "--keep-settings", "--dry-run"]).await?;
    ensure!(refusal.contains("raise-format"), "a rollback keeps its settings: {refusal}");
    let refusal = ctl.expect_refusal(&["operator", "renew", "early", "--print"]).await?;
    ensure!(refusal.contains("raise-format"), "an operator gets a new key: {refusal}");
    for [option, value] in [["--app", APP], ["--expires-in", "1d"]] {
        let add = ["operator", "add", "limited", "--role", "viewer", "--print", option, value];
        let refusal = ctl.expect_refusal(&add).await?;
        ensure!(refusal.contains("raise-format"), "{option}: {refusal}");
    }
    expect_refused_events(ctl, &["split-mnesia", "proxy-down", "vm-limit", "resolved"]).await
}

async fn expect_refused_keys(hosts: &ContainerHosts, ctl: &Ctl, lines: &[&str]) -> anyhow::Result<()> {
    let path = hosts.directory().join("early.toml").to_string_lossy().into_owned();
    for line in lines {
        fs::write(&path, format!("name = 'early'\nroot = '/opt/early'\n{line}\n"))?;
        let refusal = ctl.expect_refusal(&["app", "apply", &path]).await?;
        ensure!(refusal.contains("raise-format"), "{line}: {refusal}");
    }
    Ok(())
}

async fn expect_refused_events(ctl: &Ctl, events: &[&str]) -> anyhow::Result<()> {
    for event in events {
        let webhook =
            ctl.run_with_input(&["notify", "set", "early", "--event", event], "http://127.0.0.1:9/").await;
        ensure!(
            webhook.is_err_and(|error| error.to_string().contains("raise-format")),
            "a webhook selects {event}"
        );
    }
    Ok(())
}

async fn try_format_14(hosts: &ContainerHosts, ctl: &Ctl) -> anyhow::Result<()> {
    let lines = [
        "upgrade.hold_drain = '20s'",
        "upgrade.stateful = 'restart'",
        "proxy = { ports = [4000], domains = ['*.a.org'] }",
        "proxy = { ports = [4000], domains = ['a.org'], redirects = { 'b.org' = 'a.org' } }",
        "proxy = { ports = [4000], domains = ['a.org'], services = { 'b.org' = '127.0.0.1:3000' } }",
        "proxy = { ports = [4000], default_certificate = true }",
        "proxy = { ports = [4000], request_log = true }",
        "proxy = { ports = [4000], failover = true }",
        "health.restart_after = '60s'",
        "service.memory_max = '60%'",
    ];
    expect_refused_keys(hosts, ctl, &lines).await?;
    let refusal = ctl.expect_refusal(&["restart", APP, "--run-tasks"]).await?;
    ensure!(refusal.contains("raise-format"), "--run-tasks: {refusal}");
    expect_refused_events(ctl, &["unconnected-vms", "site-failing", "site-recovered"]).await
}

async fn try_format_13(hosts: &ContainerHosts, ctl: &Ctl) -> anyhow::Result<()> {
    let refusal = ctl.expect_refusal(&["app", "restart", APP, "--skip-node", "n2"]).await?;
    ensure!(refusal.contains("raise-format"), "app restart --skip-node: {refusal}");
    let webhook =
        ctl.run_with_input(&["notify", "set", "early", "--event", "new-crash"], "http://127.0.0.1:9/").await;
    ensure!(
        webhook.is_err_and(|error| error.to_string().contains("raise-format")),
        "a webhook takes new crashes"
    );
    let path = hosts.directory().join("early.toml").to_string_lossy().into_owned();
    fs::write(&path, "name = \"early\"\nroot = \"/opt/early\"\n[proxy]\nports = [4000]\n")?;
    for arguments in [
        &["app", "apply", &path][..],
        &["node", "label", "n1", "early=yes"],
        &["app", "maintenance", "on", APP],
        &["app", "certificate", "set", APP, "--certificate", &path],
        &["app", "certificate", "remove", APP],
        &["app", "certificate", "renew", APP],
    ] {
        let refusal = ctl.expect_refusal(arguments).await?;
        ensure!(refusal.contains("raise-format"), "{arguments:?}: {refusal}");
    }
    for keys in
        ["packages = [\"curl\"]", "upgrade.checks.packages = \"warn\"", "upgrade.canary_bake = \"30s\""]
    {
        fs::write(&path, format!("name = \"early\"\nroot = \"/opt/early\"\n{keys}\n"))?;
        let refusal = ctl.expect_refusal(&["app", "apply", &path]).await?;
        ensure!(refusal.contains("raise-format"), "{keys}: {refusal}");
    }
    ctl.run(&["app", "maintenance", "off", APP]).await?;
    fs::write(&path, "name = \"early\"\nroot = \"/opt/early\"\nupgrade.after_load.eval = \"ok\"\n")?;
    let refusal = ctl.expect_refusal(&["app", "apply", &path]).await?;
    ensure!(refusal.contains("raise-format"), "after_load: {refusal}");
    Ok(())
}

async fn deploy_and_roll_back(
    hosts: &ContainerHosts,
    next: &Binaries,
    format: Format,
    show: Show,
) -> anyhow::Result<Developer> {
    let mut developer = Developer::install(hosts, &next.relupctl, show).await?;
    let first = developer.deployed;
    developer.checkout.write("lib/notes.ex", NEWER_HOLDERS)?;
    developer.commit().await?;
    developer.deploy(hosts).await?;
    if !format.has(Change::PartialRollbacks) {
        hosts.all()[1].run(&["chmod", "o+w", "/opt/hello/releases"]).await?;
        let refusal = developer.expect(hosts, 1, "rollback hello --watch").await?;
        ensure!(refusal.contains("raise-format"), "a rollback that n2 cannot prepare for: {refusal}");
        hosts.all()[1].run(&["chmod", "o-w", "/opt/hello/releases"]).await?;
    }
    developer.expect(hosts, 0, "rollback hello --watch").await?;
    developer.deployed = first;
    developer.wait_until_recovered(hosts).await?;
    Ok(developer)
}

/// Retrying a quarantined build, skipping a node, and deploying to one whose app is down must wait.
async fn try_deploys_of_format_13(hosts: &ContainerHosts, developer: &mut Developer) -> anyhow::Result<()> {
    developer.checkout.edit(SERVER, "head = \"HTTP/1.1 200 OK", "head = \"HTTP/1.1 500 Broken")?;
    developer.commit().await?;
    developer.expect(hosts, 3, DEPLOY).await?;
    let refusal = developer.expect(hosts, 1, &format!("{DEPLOY} --retry")).await?;
    ensure!(refusal.contains("raise-format"), "deploy --retry: {refusal}");
    developer.checkout.edit(SERVER, "500 Broken", "200 OK")?;
    developer.wait_until_recovered(hosts).await?;

    developer.commit().await?;
    let refusal = developer.expect(hosts, 1, &format!("{DEPLOY} --skip-node n2")).await?;
    ensure!(refusal.contains("raise-format"), "deploy --skip-node: {refusal}");
    take_down(&hosts.all()[1..2]).await?;
    let refusal = developer.expect(hosts, 1, DEPLOY).await?;
    ensure!(refusal.contains("raise-format"), "deploy while the app is down on n2: {refusal}");
    hosts.all()[1].run(&["rm", BROKEN_FILE]).await?;
    developer.wait_until_recovered(hosts).await?;
    Ok(())
}

/// The hosts run the released programs again. They deploy the last commit, which was refused or rolled back.
pub(super) async fn deploy_with_released(
    hosts: &ContainerHosts,
    mut developer: Developer,
) -> anyhow::Result<()> {
    developer.relupctl = std::path::absolute(hosts.relupctl())?;
    developer.wait_until_recovered(hosts).await?;
    developer.deploy(hosts).await?;
    developer.show.confirmed("the released relupd deploys to an app that this version has installed");
    Ok(())
}

async fn try_format_12(hosts: &ContainerHosts, ctl: &Ctl) -> anyhow::Result<()> {
    let check = "[[health.check]]\nname = \"ready\"\nhttp = ";
    for keys in [
        format!("{check}\"https://127.0.0.1/\""),
        format!("{check}\"http://127.0.0.1/\"\nheaders = {{ x-forwarded-proto = \"https\" }}"),
        "upgrade.checks.P17 = \"warn\"".to_owned(),
        "upgrade.checks.P20 = \"warn\"".to_owned(),
        "upgrade.gates.http_5xx = \"fail\"".to_owned(),
        "upgrade.safe_modules = [\"shop_routes\"]".to_owned(),
        "upgrade.window = [\"Mon 09:00-16:00 UTC\"]".to_owned(),
        "upgrade.restart_children = [\"shop_http\"]".to_owned(),
    ] {
        let path = hosts.directory().join("early.toml");
        fs::write(&path, format!("name = \"early\"\nroot = \"/opt/early\"\n{keys}\n"))?;
        let refusal = ctl.expect_refusal(&["app", "apply", &path.to_string_lossy()]).await?;
        ensure!(refusal.contains("raise-format"), "{keys}: {refusal}");
    }
    let path = hosts.directory().join("early.toml").to_string_lossy().into_owned();
    fs::write(&path, "name = \"early\"")?;
    for arguments in [&["app", "apply", &path][..], &["deploy", "--yes", "--spec", &path]] {
        let refusal = ctl.expect_refusal(arguments).await?;
        ensure!(refusal.contains("raise-format"), "{arguments:?}: {refusal}");
    }
    let secret = ctl.run_with_input(&["app", "secret", "set", "early", "KEY"], "value").await;
    ensure!(
        secret.is_err_and(|error| error.to_string().contains("raise-format")),
        "a secret was set before its app"
    );
    let freeze = ctl.expect_refusal(&["app", "freeze", "shop", "--reason", "early"]).await?;
    ensure!(freeze.contains("raise-format"), "freeze: {freeze}");
    let webhook = ctl.run_with_input(&["notify", "set", "early"], "http://127.0.0.1:9/").await;
    ensure!(webhook.is_err_and(|error| error.to_string().contains("raise-format")), "a webhook was set");
    for mode in [&[][..], &["--now", "--keep-nodes", "n1,n2,n3,n4"]] {
        let refusal = ctl.expect_refusal(&[&["cluster", "rotate-ca", "--yes"], mode].concat()).await?;
        ensure!(refusal.contains("raise-format"), "rotate-ca {mode:?}: {refusal}");
    }
    let derive = ["release", "relup", "--derive", "--from", "0.1.0", "--to", "0.2.0"];
    let refusal = ctl.expect_refusal(&derive).await?;
    ensure!(refusal.contains("raise-format"), "--derive: {refusal}");
    Ok(())
}
