//! Keys are rotated, and an app comes and goes.

use super::super::user::User;
use super::super::world::World;
use crate::checkout::SPEC;
use crate::hosts::scenes::setup::laptop::{PATIENCE, public};
use crate::wait;
use anyhow::{Context as _, ensure};
use std::fs;
use toml::Table;

const OTHER_PORTS: [u16; 2] = [4100, 4101];

/// A command of a CI job that reaches the cluster through this host.
pub(super) fn as_ci(host: u8, arguments: &str) -> String {
    let login = format!("relupd-tunnel@{}", public(host));
    format!(
        "RELUPCTL_IDENTITY_DATA=$(grep ^relupd-identity ~/ci-identity) RELUPCTL_SSH={login} relupctl {arguments}"
    )
}

pub(super) async fn add_secrets(admin: &User) -> anyhow::Result<()> {
    let mut spec = read_spec(admin)?;
    let environment = spec.get_mut("environment").and_then(|section| section.as_table_mut());
    environment
        .context("the spec has no environment")?
        .insert("PASSWORD".into(), "{{secret.PASSWORD}}".into());
    admin.laptop.checkout.write(SPEC, &spec.to_string())?;
    admin.commit("Use a password").await?;
    let random = "$(head -c 48 /dev/urandom | base64)";
    admin
        .shell(&format!("printf 'PASSWORD=first\\nSECRET_KEY_BASE=%s\\n' {random} >~/secrets"))
        .await
        .map(drop)
}

pub(super) async fn rotate_secret(admin: &User) -> anyhow::Result<()> {
    admin.enter(0, "printf second | relupctl secrets set PASSWORD", &[]).await?;
    admin.run(0, "deploy --yes", &["completed"]).await?;
    for node in ["n1", "n2", "n4"] {
        admin.run(0, &format!(r#"app rpc --node {node} 'System.get_env("PASSWORD")'"#), &["second"]).await?;
    }
    Ok(())
}

pub(super) async fn rotate_ca(admin: &User) -> anyhow::Result<()> {
    admin.run(0, "cluster rotate-ca --yes --force", &[]).await?;
    admin.enter(1, &as_ci(2, "app list"), &[]).await?;
    admin.run(0, "operator renew ci --print >~/ci-identity", &[]).await?;
    admin.commit("Deploy from CI").await?;
    admin.enter(0, &as_ci(2, "deploy --yes"), &[]).await.map(drop)
}

pub(super) async fn remove_app(world: &World<'_>, admin: &User) -> anyhow::Result<()> {
    let mut spec = read_spec(admin)?;
    let own_name = spec.insert("name".into(), "blog".into()).context("the spec has no name")?;
    spec.entry("release").or_insert(own_name);
    spec.insert(
        "proxy".into(),
        format!("ports = {OTHER_PORTS:?}\ndomains = ['blog.example.com']").parse::<Table>()?.into(),
    );
    admin.laptop.checkout.write("blog.toml", &spec.to_string())?;
    admin.shell("git add blog.toml").await?;
    admin.commit("Add a blog").await?;
    for command in ["setup --yes --no-builder", "secrets import ../secrets", "deploy --yes"] {
        admin.run(0, &format!("{command} --spec blog.toml"), &[]).await?;
    }
    let traces = "find /etc -name '*blog*'; nft list ruleset | grep 4100; systemctl list-units --plain --no-legend '*blog*'";
    let find_traces = async |host| world.host(host).run(&["sh", "-c", traces]).await;
    ensure!(find_traces(1).await?.contains("4100"), "the app's ports were not closed");

    let command = "setup --remove-app blog";
    admin.run(1, &format!("{command} --yes"), &["the cluster still has the app blog"]).await?;
    admin.run(0, "app remove blog --yes --spec blog.toml", &[command]).await?;
    wait::until("the app is gone", PATIENCE / 4, async || {
        Ok((!admin.shell("relupctl app list").await?.contains("blog")).then_some(()))
    })
    .await?;
    admin
        .run(
            0,
            &format!("{command} --yes --spec blog.toml"),
            &["removed the units and firewall rules of blog"],
        )
        .await?;
    for host in [1, 2, 4] {
        let left = find_traces(host).await?;
        ensure!(left.is_empty(), "the app has left this on n{host}:\n{left}");
    }
    admin.run(0, &format!("{command} --yes"), &["nothing to do"]).await.map(drop)
}

fn read_spec(admin: &User) -> anyhow::Result<Table> {
    Ok(fs::read_to_string(admin.laptop.checkout.directory.join(SPEC))?.parse()?)
}
