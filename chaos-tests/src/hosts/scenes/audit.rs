//! Adds exposures to a host with two networks, one by one, and checks that `relupctl audit` finds them.

use super::distribution::set_up;
use crate::choir::{Choir, PATIENCE};
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{ContainerHosts, install};
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::ensure;
use serde_json::Value;
use std::path::Path;

const TLS: &str = "mode = \"tls\"";

/// On one fresh host.
pub async fn play(hosts: &mut ContainerHosts, archives: &Path, show: Show) -> anyhow::Result<Vec<Figure>> {
    hosts.form_with(&install::configuration).await?;
    let (choir, host) = (set_up(hosts, "choir", 4001).await?, &hosts.all()[0]);
    choir.prepare(archives, TLS).await?;
    choir.roll(Some("1.0.0")).await?;
    let clean = openings(&choir).await?;
    ensure!(clean.is_empty(), "on a clean host: {clean:?}");
    only_root_and_the_apps_user(host).await?;
    show.confirmed("a clean host has no exposure, and only root and the app's user get into its VM");
    let found = plant_by_hand(&choir, host).await? + plant_by_release(choir, host).await?;
    Ok(vec![Figure::exactly("planted_openings_found", found, 11)])
}

/// Each as its code and its text.
async fn openings(choir: &Choir) -> anyhow::Result<Vec<String>> {
    let told = choir.ctl.try_run(&["audit", "-o", "json"]).await?;
    let audit: Value = serde_json::from_str(&told.stdout)?;
    let open = audit["hosts"][0]["findings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|found| found["kind"] == "open");
    let open: Vec<_> = open.map(|found| format!("{} {}", found["code"], found["text"])).collect();
    ensure!(told.code == if open.is_empty() { 0 } else { 3 }, "exit code {}: {}", told.code, told.stdout);
    Ok(open)
}

async fn expect(choir: &Choir, part: &str) -> anyhow::Result<u64> {
    wait::until(&format!("the audit finds {part}"), PATIENCE / 4, async || {
        let open = openings(choir).await?;
        ensure!(open.iter().any(|opening| opening.contains(part)), "{open:?}");
        Ok(Some(1))
    })
    .await
}

async fn plant_by_hand(choir: &Choir, host: &ContainerHost) -> anyhow::Result<u64> {
    let eval = |text: &str| format!("/opt/choir/bin/choir eval '{text}'");
    let public = host.public_address();
    let lax = "sys:replace_state(ets:info(ssl_dist_opts, owner), fun(S) -> ets:insert(ssl_dist_opts, {server, []}), S end), ok";
    let planted = [
("echo KEY=1 > /etc/relupd/apps/choir.env; chmod o+rx /etc/relupd /etc/relupd/apps /etc/relupd/apps/*".to_owned(), "choir.env"),
("cd /var/lib/relupd-app/choir; echo dump > erl_crash.dump; chmod o+rx .. . *.dump".to_owned(), "readable-dump"),
("cd /opt/choir; chmod o+rx . versions versions/.roster".to_owned(), ".roster"),
(format!("/opt/choir/versions/1.0.0/erts-*/bin/epmd -daemon -address {public}"), &format!("{public}:4369")),
(eval("erlang:set_cookie(node(), q7x)"), "short-cookie"),
(eval(lax), "unverified-distribution"), ];
    let mut found = 0;
    for (command, part) in &planted {
        host.run(&["sh", "-ec", command]).await?;
        found += expect(choir, part).await?;
    }
    host.run(&["pkill", "-x", "epmd"]).await?;
    Ok(found)
}

/// What rebar3's template would do without relupd, and then the same on the public network alone.
async fn plant_by_release(mut choir: Choir, host: &ContainerHost) -> anyhow::Result<u64> {
    choir.head += "\nERL_FLAGS = \"-kernel inet_dist_use_interface {0,0,0,0}\"";
    choir.apply("").await?;
    choir.roll(None).await?;
    choir.ctl.run(&["app", "rpc", "choir", "erlang:set_cookie(node(), choir_cookie)."]).await?;
    let mut found = 0;
    for part in ["distribution listens on 0.0.0.0", "template-cookie", "cookie-in-arguments", "0.0.0.0:4369"]
    {
        found += expect(&choir, part).await?;
    }
    choir.apply_with("", "checks.exposure = \"refuse\"").await?;
    let plan = choir.ctl.try_run(&["plan", "choir", "1.1.0"]).await?;
    ensure!(
        plan.stdout.contains("would be refused") && plan.stdout.contains("without TLS"),
        "exposure does not refuse: {plan:?}"
    );
    let public = host.public_address().to_string();
    choir.head = choir.head.replace("0,0,0,0", &public.replace('.', ","));
    choir.apply("").await?;
    choir.roll(None).await?;
    Ok(found + expect(&choir, &format!("distribution listens on {public}")).await?)
}

async fn only_root_and_the_apps_user(host: &ContainerHost) -> anyhow::Result<()> {
    let script = ["/opt/choir/bin/choir", "eval", "6 * 7"];
    let direct = ["relupctl", "--socket", "/run/relupd/console.sock", "app", "rpc", "choir", "6 * 7"];
    for (user, may) in [("root", true), ("choir", true), ("nobody", false)] {
        for command in [&script[..], &direct] {
            let told =
                host.try_run(&[&["runuser", "-u", user, "-g", "choir", "--"], command].concat()).await?;
            ensure!(
                if may { told.stdout.trim() == "42" } else { told.stderr.contains("only root and") },
                "{user}: {told:?}"
            );
        }
    }
    Ok(())
}
