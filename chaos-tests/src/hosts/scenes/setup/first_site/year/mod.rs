//! What happens to a cluster in a year, with `init`'s spec, HTTPS and visitors. The operator runs only relupctl.

mod hosts;
mod upkeep;
mod visits;

use super::project::OwnProject;
use super::user::{DOMAIN, User};
use super::world::World;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::image::{Image, Suite};
use crate::hosts::scenes::proxy::https::ca::TestCa;
use crate::hosts::scenes::setup::laptop::public;
use crate::hosts::scenes::setup::server::Downloads;
use crate::report::{Figure, Show};
use anyhow::ensure;
use visits::Visits;

/// On four bare hosts.
pub async fn play(
    hosts: &mut ContainerHosts,
    image: &Image,
    (suite, downloads): (Suite, &Downloads),
    project: &OwnProject,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 4, "this scene needs four hosts");
    let mut world = World::create(hosts, downloads, show).await?;
    let admin = &world.user(100).await?;
    world.admit(admin).await?;
    project.prepare(&world, admin, suite, downloads).await?;
    open_site(admin).await?;
    let mut visits = Visits::default();

    visits.during(admin, &[1, 2], hosts::replace_dead(&mut world, admin)).await?;
    show.confirmed("one command replaced a dead host");
    visits.during(admin, &[1, 4], hosts::reinstall(&mut world, admin, image)).await?;
    show.confirmed("a reinstalled host took over its old name and address");
    visits.during(admin, &[1, 2], hosts::change_address(&mut world, admin)).await?;
    show.confirmed("a host moved to another address, and another one found its new address after a reboot");
    visits.during(admin, &[2, 4], hosts::add_again(&world, admin)).await?;
    show.confirmed("a removed host joined again, and its old state was kept");

    let all = [1, 2, 4];
    visits.during(admin, &all, upkeep::rotate_secret(admin)).await?;
    visits.during(admin, &all, upkeep::rotate_ca(admin)).await?;
    show.confirmed("a secret and the CA were rotated, and CI deploys with its renewed identity");
    visits.during(admin, &all, upkeep::remove_app(&world, admin)).await?;
    show.confirmed("a removed app left no unit and no closed port behind");
    admin.run(0, "setup --yes", &["nothing to do; 3 hosts ready"]).await?;
    Ok(vec![
        Figure::some("year_requests", visits.sent),
        Figure::exactly("year_requests_lost", visits.errors.len() as u64, 0),
    ])
}

/// Deploys to the first three hosts, and gives CI access.
async fn open_site(admin: &User) -> anyhow::Result<()> {
    upkeep::add_secrets(admin).await?;
    admin.shell("ssh-keygen -q -t ed25519 -N '' -f ~/ci").await?;
    admin.shell("printf 'Match user relupd-tunnel\\nIdentityFile ~/ci\\n' >>~/.ssh/config").await?;
    let first = [1, 2, 3].map(public);
    let logins = first.map(|address| format!("root@{address}")).join(" ");
    admin
        .run(0, &format!("setup --yes --no-builder --ci-key ../ci.pub {logins}"), &["3 hosts ready"])
        .await?;
    TestCa::point(DOMAIN, &first)?;
    admin.run(0, "secrets import ../secrets", &[]).await?;
    admin.run(0, "deploy --yes", &[&format!("served at https://{DOMAIN}")]).await?;
    admin.run(0, "operator add ci --role operator --print >~/ci-identity", &[]).await.map(drop)
}
