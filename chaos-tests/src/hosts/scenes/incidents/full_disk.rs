//! One host's disk fills up. The other hosts roll back without it, and its own app can still start.

use crate::hosts::rig::ContainerHosts;
use crate::hosts::rig::developer::{Developer, HELLO, PATIENCE, served_release};
use crate::hosts::rig::disk_faults::{RELEASE_DISK, STATE_DISK, fill_disk, free_disk};
use crate::report::Figure;
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::monotonic;

const ROLL_BACK: &str = "rollback hello --watch";

/// Moves everything that a start writes to the disk of the releases, as on a server with a single disk.
const SHARE_DISK: &str = "for path in /var/lib/relupd-app /tmp /var/tmp; do \
                              mkdir -p /opt/.disk$path; cp -aT $path /opt/.disk$path; mount --bind /opt/.disk$path $path; \
                          done";

pub(super) async fn play(hosts: &ContainerHosts, developer: &mut Developer) -> anyhow::Result<Vec<Figure>> {
    let full = &hosts.all()[(developer.at + 1) % hosts.all().len()];
    let unit = format!("relupd-app@{HELLO}");
    full.run(&["sh", "-ec", SHARE_DISK]).await?;
    developer.expect(hosts, 0, &format!("restart hello --node {} --watch", full.name())).await?;
    let earlier = developer.deployed;

    developer.commit().await?;
    developer.deploy(hosts).await?;
    fill_disk(full, RELEASE_DISK).await?;
    full.run(&["truncate", "--size=-30M", &format!("{RELEASE_DISK}/filler")]).await?;
    developer.expect(hosts, 0, ROLL_BACK).await?;
    developer.deployed = earlier;
    developer.check_answers(hosts).await?;
    developer.show.confirmed("a host with little free space was rolled back");
    free_disk(full, RELEASE_DISK).await?;

    let mut figures = Vec::new();
    for (disks, figure) in [
        (&[RELEASE_DISK][..], "rollback_with_full_release_disk_s"),
        (&[RELEASE_DISK, STATE_DISK], "rollback_with_full_disks_s"),
    ] {
        developer.commit().await?;
        developer.deploy(hosts).await?;
        for disk in disks {
            fill_disk(full, disk).await?;
        }
        let killed = full.unit(&unit, "MainPID").await?;
        full.run(&["systemctl", "kill", "--signal=KILL", &unit]).await?;
        wait::until("the app starts on the full disk", PATIENCE, async || {
            let has_restarted = full.unit(&unit, "MainPID").await? != killed;
            Ok((has_restarted && served_release(full).await? == developer.deployed).then_some(()))
        })
        .await?;

        let begin = monotonic();
        let output = developer.expect(hosts, 0, ROLL_BACK).await?;
        figures.push(Figure::seconds(figure, monotonic().since(begin)));
        ensure!(
            output.contains(&format!("not upgraded: {}", full.name())),
            "the host is not named:\n{output}"
        );
        for host in hosts.all().iter().filter(|host| host.name() != full.name()) {
            ensure!(served_release(host).await? == earlier, "{} was not rolled back", host.name());
        }
        for disk in disks {
            free_disk(full, disk).await?;
        }
        // A catch-up that began on the full disk may still fail, and then needs another repair.
        wait::until("the host has caught up", PATIENCE, async || {
            hosts.ctl(developer.at)?.run(&["node", "repair", full.name()]).await?;
            Ok((served_release(full).await? == earlier).then_some(()))
        })
        .await?;
        developer.deployed = earlier;
        developer.wait_until_recovered(hosts).await?;
        developer.show.confirmed(&format!(
            "with {disks:?} full, the app started again, and the other hosts rolled back"
        ));
    }
    Ok(figures)
}
