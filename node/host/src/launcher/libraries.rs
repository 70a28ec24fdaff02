//! `relupd libraries`: finds the libraries that were replaced on disk since a process loaded them. Runs as the app's
//! user, because other users cannot read the process's memory map. The process itself is not involved.

use super::error::{LaunchError, io_error};
use super::exec::print;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The kernel appends this to the path of a mapped file that was deleted or replaced (proc_pid_maps(5)).
const DELETED: &str = " (deleted)";

/// Where packages install libraries. An update may give a library a new name, and leave nothing at the old one.
const OF_PACKAGES: [&str; 3] = ["/usr", "/lib", "/lib64"];

#[derive(Clone, Debug, clap::Args)]
pub struct LibrariesArgs {
    /// The app's main process
    pid: u32,
    /// Its release root
    root: PathBuf,
}

/// The host's libraries in a process. The files of releases are excluded, because only a rollout changes those.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedLibraries {
    pub replaced: BTreeSet<String>,
    /// The directories of all of them. Replacing a library changes its directory.
    pub directories: BTreeSet<PathBuf>,
}

pub fn print_libraries(LibrariesArgs { pid, root }: &LibrariesArgs) -> Result<(), LaunchError> {
    let path = PathBuf::from(format!("/proc/{pid}/maps"));
    let maps = fs::read(&path).map_err(|source| io_error("read", &path, source))?;
    if maps.is_empty() {
        // The process has exited, so its libraries are unknown rather than current.
        return Err(io_error("read", &path, ErrorKind::NotFound.into()));
    }
    let root = root.canonicalize().map_err(|source| io_error("find", root, source))?;
    let found = libraries_in(&String::from_utf8_lossy(&maps), &root, Path::exists);
    print(&serde_json::to_string(&found).expect("it contains only valid UTF-8"))
}

fn libraries_in(maps: &str, root: &Path, exists: impl Fn(&Path) -> bool) -> LoadedLibraries {
    let mut found = LoadedLibraries::default();
    for mapped in maps.lines().filter_map(code_file) {
        let deleted = mapped.strip_suffix(DELETED);
        let path = Path::new(deleted.unwrap_or(mapped));
        // The JIT's memfd, and a library that was unpacked only to be loaded, are deleted but have no successor.
        let is_temporary =
            deleted.is_some() && !OF_PACKAGES.iter().any(|place| path.starts_with(place)) && !exists(path);
        if !is_temporary && !path.starts_with(root) && !path.starts_with("/dev") {
            found.replaced.extend(deleted.map(str::to_owned));
            found.directories.extend(path.parent().map(Path::to_owned));
        }
    }
    found
}

/// The file of an executable mapping. A line has the address, permissions, offset, device, inode and path.
fn code_file(line: &str) -> Option<&str> {
    let mut fields = line.splitn(6, ' ');
    let is_code = fields.nth(1)?.contains('x');
    Some(fields.nth(3)?.trim_start()).filter(|path| is_code && path.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAPS: &str = "\
55d0-55d1 r-xp 00001000 fe:01 11          /opt/shop/versions/1.0.0/erts-13.1/bin/beam.smp (deleted)
7f00-7f01 r-xs 00000000 00:01 12          /memfd:vmem (deleted)
7f01-7f02 r-xs 00000000 00:19 13          /dev/shm/shm-id-1 (deleted)
7f02-7f03 r-xp 00000000 00:20 14          /tmp/unpacked.so (deleted)
7f03-7f04 r--p 00000000 fe:01 15          /usr/lib/locale/locale-archive (deleted)
7f04-7f05 r-xp 00026000 fe:01 16          /usr/lib/x86_64-linux-gnu/libc.so.6
7f05-7f06 r-xp 00003000 fe:01 17          /usr/lib/x86_64-linux-gnu/libz.so.1.2.13 (deleted)
7f06-7f07 r-xp 00003000 fe:01 18          /opt/shop-tools/my lib/libvips.so (deleted)
7f07-7f08 rwxp 00000000 00:00 0
7f08-7f09 r-xp 00000000 00:00 0           [vdso]
";

    #[test]
    fn only_libraries_of_the_host_count_as_replaced() {
        let found = libraries_in(MAPS, Path::new("/opt/shop"), |path| path.starts_with("/opt"));
        assert_eq!(
            Vec::from_iter(found.replaced),
            ["/opt/shop-tools/my lib/libvips.so", "/usr/lib/x86_64-linux-gnu/libz.so.1.2.13"]
        );
        assert_eq!(
            Vec::from_iter(found.directories),
            ["/opt/shop-tools/my lib", "/usr/lib/x86_64-linux-gnu"].map(PathBuf::from)
        );
    }
}
