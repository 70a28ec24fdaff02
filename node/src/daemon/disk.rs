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

/// The same for its inodes, without which no file can be created.
const LOW_INODES: u64 = 100_000;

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
        let free_inodes = is_low_on_inodes(disk.f_favail, disk.f_files).then_some(disk.f_favail);
        Some(DiskSpace { path: place.display().to_string(), free, size, free_inodes })
    };
    places.iter().filter_map(space).collect()
}

/// The note about a disk that is low on space or inodes.
pub(super) fn warning(disk: &DiskSpace) -> Option<String> {
    let remedy = match disk.free_inodes {
        Some(_) => "each file takes one, so look for a directory with many small files",
        None => "free some, for example with `relupctl release rm VERSION`",
    };
    is_full(disk).then(|| format!("disk space is low: {disk}; {remedy}"))
}

/// A disk that is low on space comes first. The free space is rounded down to a thousandth of the size, so that not
/// every write changes what the node gossips.
pub(super) fn fullest(disks: &[DiskSpace]) -> Option<DiskSpace> {
    let unit = |disk: &DiskSpace| (disk.size / 1000).max(1);
    let sized = disks.iter().filter(|disk| disk.size > 0);
    let disk = sized.min_by_key(|disk| (!is_full(disk), disk.free / unit(disk)))?;
    Some(DiskSpace { free: disk.free - disk.free % unit(disk), ..disk.clone() })
}

const fn is_full(disk: &DiskSpace) -> bool {
    disk.free_inodes.is_some() || is_low(disk.free, disk.size)
}

/// A file system that creates its inodes on demand reports none.
const fn is_low_on_inodes(free: u64, total: u64) -> bool {
    free < LOW_INODES && free < total / 10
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
    fn a_disk_without_inodes_is_full_whatever_space_it_has() {
        assert!(is_low_on_inodes(0, 1_000_000) && !is_low_on_inodes(0, 0) && !is_low_on_inodes(500, 1_000));
        let roomy = DiskSpace { path: "/opt".to_owned(), free: 900, size: 1_000, free_inodes: Some(3) };
        let tight = DiskSpace { free: 200, free_inodes: None, ..roomy.clone() };
        assert_eq!(warning(&tight), None);
        let warning = warning(&fullest(&[tight, roomy]).unwrap()).unwrap();
        assert!(warning.contains("/opt has 3 inodes free"), "{warning}");
    }

    #[test]
    fn the_fullest_disk_is_a_low_one_if_there_is_any() {
        let disk = |free: u64, size: u64| DiskSpace { path: String::new(), free, size, free_inodes: None };
        const GB: u64 = 1_000_000_000;
        let disks = [disk(10 * GB, 20 * GB), disk(51 * GB, 2000 * GB), disk(GB, 20 * GB)];
        assert_eq!(fullest(&disks[..2]), Some(disk(50 * GB, 2000 * GB)));
        assert_eq!(fullest(&disks), Some(disk(GB, 20 * GB)));
        assert_eq!(fullest(&[disk(0, 0)]), None);
    }
}
