//! Measures the free space on the disks that relupd writes to.

use crate::cluster::Cluster;
use crate::config::Settings;
use relupd_core::spec::root_on;
use relupd_net::membership::DiskSpace;
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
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

pub(super) fn measure(places: &BTreeSet<PathBuf>) -> Vec<DiskSpace> {
    let space = |place: &PathBuf| {
        // A release root may not exist yet.
        let found = if_found(statvfs(place).map_err(std::io::Error::from));
        let disk = found.ok_or_debug("cannot measure a disk's free space")??;
        let (free, size) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
        Some(DiskSpace { path: place.display().to_string(), free, size })
    };
    places.iter().filter_map(space).collect()
}

/// Describes the first of these disks that is low on space.
pub(super) fn filling(disks: &[DiskSpace]) -> Option<String> {
    let DiskSpace { path, free, size } = disks.iter().find(|disk| is_low(disk.free, disk.size))?;
    Some(format!("{path} has {} MiB of {} MiB free", free >> 20, size >> 20))
}

/// A disk that is low on space comes first. The free space is rounded down to a thousandth of the size, so that not
/// every write changes what the node gossips.
pub(super) fn fullest(disks: &[DiskSpace]) -> Option<DiskSpace> {
    let unit = |disk: &DiskSpace| (disk.size / 1000).max(1);
    let sized = disks.iter().filter(|disk| disk.size > 0);
    let disk = sized.min_by_key(|disk| (!is_low(disk.free, disk.size), disk.free / unit(disk)))?;
    Some(DiskSpace { free: disk.free - disk.free % unit(disk), ..disk.clone() })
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

    #[test]
    fn the_fullest_disk_is_a_low_one_if_there_is_any() {
        let disk = |free: u64, size: u64| DiskSpace { path: String::new(), free, size };
        const GB: u64 = 1_000_000_000;
        let disks = [disk(10 * GB, 20 * GB), disk(51 * GB, 2000 * GB), disk(GB, 20 * GB)];
        assert_eq!(fullest(&disks[..2]), Some(disk(50 * GB, 2000 * GB)));
        assert_eq!(fullest(&disks), Some(disk(GB, 20 * GB)));
        assert_eq!(fullest(&[disk(0, 0)]), None);
    }
}
