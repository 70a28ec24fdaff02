//! Takes one build of Erlang and Elixir through the README's commands, to notice when a new patch breaks them.

use super::project::OwnProject;
use super::user::{DOMAIN, User};
use super::world::World;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::image::Suite;
use crate::hosts::scenes::proxy::https::ca::TestCa;
use crate::hosts::scenes::setup::laptop::public;
use crate::hosts::scenes::setup::server::Downloads;
use crate::report::Show;
use anyhow::ensure;

const CHANGE: &str = "once again";

/// On three bare hosts.
pub async fn play(
    hosts: &mut ContainerHosts,
    (suite, downloads): (Suite, &Downloads),
    project: &OwnProject,
    show: Show,
) -> anyhow::Result<()> {
    ensure!(hosts.all().len() == 3, "this scene needs three hosts");
    let world = World::create(hosts, downloads, show).await?;
    let admin = &world.user(100).await?;
    world.admit(admin).await?;
    project.prepare(&world, admin, suite, downloads).await?;
    let (text, changed) = (project.text.as_str(), format!("{} {CHANGE}", project.text));

    let addresses = [1, 2, 3].map(public);
    let logins = addresses.map(|address| format!("root@{address}")).join(" ");
    admin.run(0, &format!("setup --yes --no-builder {logins}"), &["3 hosts ready"]).await?;
    TestCa::point(DOMAIN, &addresses)?;
    admin.run(0, "deploy --yes", &[&format!("served at https://{DOMAIN}")]).await?;
    expect_site(admin, |page| page.contains(text)).await?;
    let otp = admin.shell("erl -noshell -eval 'io:put_chars(erlang:system_info(version)), halt().'").await?;
    admin.run(0, "app rpc --node n1 ':erlang.system_info(:version)'", &[&otp]).await?;
    show.confirmed(&format!("three VMs with ERTS {otp} serve the site, and are connected over TLS"));

    admin.shell(&format!("git grep -lF '{text}' lib | xargs sed -i 's/{text}/{changed}/'")).await?;
    admin.commit("Change one line").await?;
    admin.run(0, "deploy --yes --hot", &["Hot upgrade", "is completed"]).await?;
    expect_site(admin, |page| page.contains(&changed)).await?;
    admin.run(0, "rollback --yes --watch", &["is completed", "(hot)"]).await?;
    expect_site(admin, |page| page.contains(text) && !page.contains(&changed)).await?;
    show.confirmed("a change deploys hot, and rolls back hot");
    Ok(())
}

async fn expect_site(admin: &User, is_right: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    for host in 1..=3 {
        let page = admin.visit(host).await?;
        ensure!(is_right(&page), "host {host} serves {page}");
    }
    admin.run(0, "app peers", &["3 of 3 nodes fully connected", "over TLS"]).await.map(drop)
}
