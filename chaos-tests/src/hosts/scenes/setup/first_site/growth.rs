//! The team and the cluster grow, and nobody edits a host or a context.

use super::user::{DOMAIN, User};
use super::world::{World, set_private_address};
use crate::hosts::scenes::setup::laptop::public;
use crate::report::Figure;
use anyhow::ensure;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const VISIT_INTERVAL: Duration = Duration::from_millis(200);

/// Also gives CI access, with a key and an identity in the home of the admin.
pub(super) async fn invite(world: &World<'_>, admin: &User) -> anyhow::Result<User> {
    let teammate = world.user(101).await?;
    let home = teammate.laptop.checkout.home.display();
    let files = format!("--ssh-key '{home}/.ssh/id_ed25519.pub' --out '{home}/invitation'");
    admin
        .run(0, &format!("operator invite oncall --role operator {files}"), &["operator accept invitation"])
        .await?;
    admin.shell("ssh-keygen -q -t ed25519 -N '' -f ~/ci").await?;
    admin.shell("printf 'Match user relupd-tunnel\\nIdentityFile ~/ci\\n' >>~/.ssh/config").await?;
    admin.run(0, "setup --yes --ci-key ../ci.pub", &[]).await?;
    admin.run(0, "operator add ci --role operator --out ../ci-identity", &[]).await?;
    teammate.run(0, "operator accept ../invitation", &["oncall with the operator role"]).await?;
    teammate.enter(255, &format!("ssh relupd-tunnel@{} id", public(1)), &["open failed"]).await?;
    teammate.run(1, "cluster backup ../backup", &["as root"]).await?;
    Ok(teammate)
}

pub(super) async fn add_two_hosts(
    world: &World<'_>,
    admin: &User,
    teammate: &User,
) -> anyhow::Result<Figure> {
    set_private_address(world.host(1), true).await?;
    let setup = format!("setup --yes root@{} root@{}", public(2), public(3));
    admin
        .open_ports(&admin.run(1, &setup, &["cannot join", "port 7400,7401,7402,7410,7411 proto tcp"]).await?)
        .await?;
    let done = CancellationToken::new();
    let growing = async {
        let _ends_the_visits = done.drop_guard_ref();
        let records = [2, 3].map(|host| format!("{DOMAIN}.  A  {}", public(host)));
        admin
            .run(0, &setup, &["moved relupd to 10.77.0.1:7400", "3 hosts ready", &records[0], &records[1]])
            .await?;
        for host in [2, 3] {
            admin.visit(host).await?;
        }
        admin.run(0, "app peers", &["3 of 3 nodes fully connected"]).await
    };
    let visiting = async {
        let mut failures = 0;
        while !done.is_cancelled() {
            failures += u64::from(teammate.visit(1).await.is_err());
            tokio::time::sleep(VISIT_INTERVAL).await;
        }
        failures
    };
    let (grown, failures) = tokio::join!(growing, visiting);
    grown?;
    teammate.run(0, "node show n3", &[&format!("root@{}", public(3))]).await?;
    // CI's identity knows only the address on loopback.
    for host in [1, 3] {
        admin
            .run(
                0,
                &format!("--identity ../ci-identity --ssh relupd-tunnel@{} app list", public(host)),
                &[" on 3"],
            )
            .await?;
    }
    Ok(Figure::exactly("requests_failed_while_growing", failures, 0))
}

pub(super) async fn remove_first_host(
    world: &mut World<'_>,
    admin: &User,
    teammate: &User,
) -> anyhow::Result<()> {
    admin.run(0, "node remove --yes n1", &[]).await?;
    world.hosts.host_mut(0).cut_power();
    for user in [teammate, admin] {
        user.run(0, "node list", &["n2", "n3"]).await?;
        let context = user.shell("cat ~/.config/relupctl/contexts.toml").await?;
        ensure!(
            !context.contains(&public(1).to_string()),
            "a context still has the removed host:\n{context}"
        );
    }
    admin.run(0, "operator revoke oncall", &[]).await?;
    // This is what a new laptop has.
    let new_laptop = format!("XDG_CONFIG_HOME=~/new relupctl setup --yes root@{}", public(2));
    admin.enter(0, &new_laptop, &["2 hosts ready"]).await?;
    let refusal = teammate.run(1, "status", &[]).await?;
    ensure!(refusal.matches("Permission denied").count() == 2, "a host still accepts the teammate's key");
    Ok(())
}
