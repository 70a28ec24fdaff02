//! Fills the disks of one host, and damages the files on them.

use super::host::ContainerHost;
use crate::cluster::APP;
use anyhow::{Context as _, ensure};

pub(crate) const STATE_DISK: &str = "/var/lib/relupd";
pub(crate) const RELEASE_DISK: &str = "/opt";

/// Undamaged copies are kept next to the damaged files.
const GOOD_STORE: &str = "/var/lib/relupd/store.good";
const STORE: &str = "/var/lib/relupd/store";
const GOOD_STATE_FILE: &str = "/var/lib/relupd/raft.redb.good";
const STATE_FILE: &str = "/var/lib/relupd/raft.redb";

/// Uses up all space, down to the last block. `dd` is expected to fail.
pub(crate) async fn fill_disk(host: &ContainerHost, directory: &str) -> anyhow::Result<()> {
    let filler = format!("{directory}/filler");
    host.try_run(&["dd", "if=/dev/zero", &format!("of={filler}"), "bs=64k"]).await?;
    host.try_run(&["dd", "if=/dev/zero", &format!("of={filler}"), "bs=512", "oflag=append", "conv=notrunc"])
        .await?;
    host.path(&filler)?.exists().then_some(()).context("the disk was not filled")
}

pub(crate) async fn free_disk(host: &ContainerHost, directory: &str) -> anyhow::Result<()> {
    host.run(&["rm", &format!("{directory}/filler")]).await.map(drop)
}

/// Changes a byte in every stored file of more than 1 KiB, and removes the placed version.
pub(super) async fn corrupt_store(host: &ContainerHost, to: &str) -> anyhow::Result<()> {
    let script = format!(
        "cp -a {STORE} {GOOD_STORE} && \
         find {STORE} -type f -size +1k | while read -r file; do \
             printf X | dd of=\"$file\" bs=1 seek=700 conv=notrunc status=none; \
         done && \
         rm -rf /opt/{APP}/releases/{to} /opt/{APP}/versions/{to}"
    );
    host.run(&["sh", "-c", &script]).await.map(drop)
}

/// Files that were fetched again meanwhile are the same.
pub(super) async fn restore_store(host: &ContainerHost) -> anyhow::Result<()> {
    let script =
        format!("[ ! -d {GOOD_STORE} ] || {{ cp -a {GOOD_STORE}/. {STORE}/ && rm -rf {GOOD_STORE}; }}");
    host.run(&["sh", "-c", &script]).await.map(drop)
}

/// Overwrites the head of the state file. The copy is made while the daemon is stopped: a restored file must
/// be as new as the one that the daemon last used.
pub(super) async fn corrupt_state(host: &ContainerHost) -> anyhow::Result<()> {
    host.systemctl(&["stop", "relupd"]).await?;
    host.run(&["cp", "-a", STATE_FILE, GOOD_STATE_FILE]).await?;
    host.run(&["dd", "if=/dev/urandom", &format!("of={STATE_FILE}"), "bs=4k", "count=4", "conv=notrunc"])
        .await?;
    host.systemctl(&["start", "--no-block", "relupd"]).await
}

pub(super) async fn restore_state(host: &ContainerHost) -> anyhow::Result<()> {
    let state = host.unit("relupd", "ActiveState").await?;
    ensure!(state != "active", "the daemon on {} runs with a damaged state file", host.name());
    host.systemctl(&["stop", "relupd"]).await?;
    host.run(&["mv", GOOD_STATE_FILE, STATE_FILE]).await?;
    host.try_run(&["systemctl", "reset-failed", "relupd"]).await?;
    host.systemctl(&["start", "relupd"]).await
}

/// Undoes whatever may be left.
pub(super) async fn heal_disks(host: &ContainerHost) -> anyhow::Result<()> {
    for directory in [STATE_DISK, RELEASE_DISK] {
        host.run(&["rm", "-f", &format!("{directory}/filler")]).await?;
    }
    restore_store(host).await?;
    if host.path(GOOD_STATE_FILE)?.exists() { restore_state(host).await } else { Ok(()) }
}
