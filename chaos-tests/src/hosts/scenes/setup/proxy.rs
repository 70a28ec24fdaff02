//! A host without a site starts and stops serving every app, and the app of the single host moves behind the proxy.

use super::laptop::{Laptop, PATIENCE, public};
use crate::checkout::{GREETING, SPEC, quick_spec};
use crate::hosts::rig::host::ContainerHost;
use crate::wait;
use anyhow::ensure;

const SETUP: &str = "setup --context single";

pub(super) async fn enroll(host: &ContainerHost, laptop: &Laptop) -> anyhow::Result<()> {
    for (flag, step, is_enrolled) in
        [("--proxy", "serve every app", true), ("--no-proxy", "stop proxy", false)]
    {
        let command = format!("setup --yes {flag} root@{}", public(host.number()));
        laptop.says(0, &command, &[step]).await?;
        let is_recorded = async || {
            let node = host.run(&["relupctl", "--output", "json", "node", "show", host.name()]).await?;
            let node: serde_json::Value = serde_json::from_str(&node)?;
            Ok((node["serves_every_app"] == is_enrolled).then_some(()))
        };
        wait::until(&format!("the cluster knows of {flag}"), PATIENCE, is_recorded).await?;
        let state = host.unit("relupd-proxy", "ActiveState").await?;
        ensure!((state == "active") == is_enrolled, "after {flag}, the proxy is {state}");
        laptop.says(0, &command, &["nothing to do"]).await?;
    }
    Ok(())
}

pub(super) async fn play(host: &ContainerHost, laptop: &Laptop) -> anyhow::Result<()> {
    let checkout = &laptop.checkout;
    checkout.write("lib/server.ex", include_str!("../../rig/developer/server.ex"))?;
    checkout.write(GREETING, "defmodule Hello.Greeting do\n  def release, do: \"proxied\"\nend\n")?;
    checkout.write(SPEC, &quick_spec("nodes.labels.role = 'web'\nproxy = {}", 7000))?;
    checkout.commit("Serve HTTP behind the proxy").await?;

    host.run(&["sh", "-ec", "systemd-run --unit=other python3 -m http.server --bind 127.0.0.1 80"]).await?;
    let is_held = async || Ok(host.run(&["ss", "-ltn"]).await?.contains(":80 ").then_some(()));
    wait::until("another program holds port 80", PATIENCE, is_held).await?;
    for flag in ["--dry-run", "--yes"] {
        let expected = ["port 80 is held by python3 (other.service)", "proxy.listen"];
        laptop.says(1, &format!("{SETUP} {flag}"), &expected).await?;
    }
    ensure!(!host.path("/usr/sbin/haproxy")?.exists(), "haproxy was installed although its port is held");
    host.run(&["systemctl", "stop", "other"]).await?;

    laptop.says(0, &format!("{SETUP} --yes"), &["start proxy", "pass --close-ports", "1 host ready"]).await?;
    laptop.says(0, "deploy --yes --context single", &["completed"]).await?;
    let request =
        format!("curl --silent --show-error --fail --max-time 30 http://{}/", public(host.number()));
    let body = checkout.shell(&request).await?;
    ensure!(body.contains("proxied"), "port 80 responds with {body}");

    let direct = format!("curl --silent --max-time 30 http://{}:7000/ || echo closed", public(host.number()));
    ensure!(
        checkout.shell(&direct).await?.contains("proxied"),
        "the port of an existing app was closed unasked"
    );
    for (flag, step, expected) in [
        ("--close-ports", "close ports", "closed"),
        ("--open-ports", "leave ports open", "proxied"),
        ("--close-ports", "close ports", "closed"),
    ] {
        laptop.says(0, &format!("{SETUP} --yes {flag}"), &[step]).await?;
        ensure!(checkout.shell(&direct).await?.contains(expected), "{flag} has no effect");
    }
    ensure!(checkout.shell(&request).await?.contains("proxied"), "the proxy cannot reach the closed port");

    let proxy = host.unit("relupd-proxy", "InvocationID").await?;
    laptop.says(0, &format!("{SETUP} --yes"), &["nothing to do"]).await?;
    let again = host.run(&["relupctl", "app", "setup", "hello", "--proxy"]).await?;
    ensure!(again.contains("already set up"), "{again}");
    // This runs the maintainer scripts of both packages, as an upgrade does.
    host.run(&["dpkg-reconfigure", "--frontend=noninteractive", "haproxy", "relupd"]).await?;
    ensure!(host.unit("relupd-proxy", "InvocationID").await? == proxy, "the proxy was restarted");
    ensure!(host.unit("haproxy", "ActiveState").await? == "inactive", "haproxy.service was started");
    Ok(())
}
