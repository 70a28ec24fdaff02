//! Detects low space on the disks that relupd writes to.

use crate::cluster::Cluster;
use crate::config::Settings;
use relupd_core::spec::root_on;
use rustix::fs::statvfs;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// A disk is low on space if less than a tenth of it, and less than this many bytes, is free.
const LOW_SPACE: u64 = 5 << 30;

/// The state directory, and the release roots of apps on this host.
pub(super) fn places(cluster: &Cluster, settings: &Settings) -> BTreeSet<PathBuf> {
    let state = cluster.state();
    let here = state.nodes.get(&cluster.me());
    let apps = state.apps.values().filter(|app| app.instances.contains_key(&cluster.me()));
    let roots = apps.filter_map(|app| root_on(&*settings.complete(&app.spec).ok()?, here?));
    roots.chain([settings.state_dir.clone()]).collect()
}

/// Describes the first of these paths whose disk is low on space.
pub(super) fn filling(places: &BTreeSet<PathBuf>) -> Option<String> {
    places.iter().find_map(|place| {
        // A release root may not exist yet.
        let disk = statvfs(place).ok()?;
        let (free, size) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
        is_low(free, size).then(|| {
            let mib = |bytes: u64| bytes >> 20;
            format!("{} has {} MiB of {} MiB free", place.display(), mib(free), mib(size))
        })
    })
}

const fn is_low(free: u64, size: u64) -> bool {
    free < LOW_SPACE && free < size / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_reported_before_it_is_full() {
        assert!(is_low(1 << 30, 20 << 30));
        assert!(!is_low(3 << 30, 20 << 30));
        assert!(!is_low(50 << 30, 2000 << 30), "50 GiB is enough for many releases");
    }
}
