//! The node's disk: a file system in an image, so that its power can be cut. A cut copies the image as it is, without
//! what the kernel has not written yet, and mounts the copy. If nothing can be mounted, which requires root, the disk
//! is a plain directory without power cuts.
//!
//! The file system's own recovery decides what survives. A model would only repeat the assumptions of the code under
//! test.

use crate::witness::read_lossy;
use anyhow::{Context as _, bail};
use rustix::fs::FallocateFlags;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// More than a node with four releases needs. The image is sparse.
const SIZE: &str = "768M";

/// ext4 must not cover up a missing fsync: it commits seldom, and does not flush renamed files automatically.
const OPTIONS: &str = "loop,noatime,commit=60,noauto_da_alloc";

/// Steps in which the disk is filled.
const LARGEST_PIECE: u64 = 1 << 29;
const SMALLEST_PIECE: u64 = 1 << 12;

/// A file system that was just in use may still be busy.
const UNMOUNT_TRIES: u32 = 500;
const UNMOUNT_PAUSE: Duration = Duration::from_millis(10);

/// Unmounts what a killed run has left mounted.
pub fn unmount(node: &Path) -> anyhow::Result<()> {
    let at = node.join("n1");
    let mounts = read_lossy("/proc/self/mounts").unwrap_or_default();
    let mounted = mounts.lines().any(|line| line.split(' ').nth(1) == at.to_str());
    let arguments = ["--recursive", "--lazy"].map(OsStr::new).into_iter().chain([at.as_os_str()]);
    if mounted { run("umount", arguments) } else { Ok(()) }
}

/// Returns why no file system can be mounted here, if so.
pub(crate) fn cannot_mount() -> Option<String> {
    let mount = || {
        let at = tempfile::tempdir()?;
        let disk = NodeDisk::make(at.path())?;
        if disk.is_mounted() { Ok(()) } else { disk.format() }
    };
    mount()
        .err()
        .map(|error: anyhow::Error| format!("mounting a file system needs root and loop devices: {error:#}"))
}

#[derive(Debug)]
pub(super) struct NodeDisk {
    /// Mount point.
    at: PathBuf,
    /// Holds the image and its snapshots, or copies of the directory.
    snapshots: TempDir,
    has_image: bool,
}

impl NodeDisk {
    pub(super) fn make(at: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(at)?;
        let builder = tempfile::Builder::new().prefix("relupd-crash-").to_owned();
        // In memory if possible: each cell copies all of it.
        let snapshots = builder.tempdir_in("/dev/shm").or_else(|_| builder.tempdir())?;
        let mut disk = Self { at: at.to_owned(), snapshots, has_image: true };
        disk.has_image = disk.format().is_ok();
        Ok(disk)
    }

    /// Whether the node has a file system of its own, as power cuts and full disks need it.
    pub(super) const fn is_mounted(&self) -> bool {
        self.has_image
    }

    fn format(&self) -> anyhow::Result<()> {
        let image = self.image();
        fs::File::create(&image)?;
        run("truncate", ["-s".as_ref(), SIZE.as_ref(), image.as_os_str()])?;
        let features = "lazy_itable_init=0,lazy_journal_init=0";
        run(
            "mkfs.ext4",
            ["-q", "-m", "0", "-J", "size=16", "-E", features]
                .map(OsStr::new)
                .into_iter()
                .chain([image.as_os_str()]),
        )?;
        self.mount()
    }

    /// Saves a snapshot. Nothing may use the disk meanwhile.
    pub(super) fn save(&self, name: &str) -> anyhow::Result<()> {
        if self.has_image {
            // Unmounting flushes nothing while another mount namespace has a copy of the mount.
            rustix::fs::syncfs(fs::File::open(&self.at)?).context("cannot flush the disk")?;
            self.unmount()?;
            copy(&self.image(), &self.snapshots.path().join(name))?;
            self.mount()
        } else {
            replace_tree(&self.at, &self.snapshots.path().join(name))
        }
    }

    pub(super) fn restore(&self, name: &str) -> anyhow::Result<()> {
        if self.has_image {
            self.unmount()?;
            copy(&self.snapshots.path().join(name), &self.image())?;
            self.mount()
        } else {
            replace_tree(&self.snapshots.path().join(name), &self.at)
        }
    }

    /// Copies what has reached the disk so far. Processes that use it must be stopped.
    pub(super) fn capture(&self) -> anyhow::Result<()> {
        copy(&self.image(), &self.snapshots.path().join("cut"))
    }

    /// Returns to what was captured. Nothing may use the disk any more.
    pub(super) fn lose_power(&self) -> anyhow::Result<()> {
        self.restore("cut")
    }

    /// Uses up all space.
    pub(super) fn fill(&self) -> anyhow::Result<()> {
        let ballast = fs::File::create(self.ballast())?;
        let (mut taken, mut piece) = (0, LARGEST_PIECE);
        while piece >= SMALLEST_PIECE {
            match rustix::fs::fallocate(&ballast, FallocateFlags::empty(), taken, piece) {
                Ok(()) => taken += piece,
                Err(rustix::io::Errno::NOSPC) => piece /= 2,
                Err(error) => return Err(error).context("cannot fill the disk"),
            }
        }
        Ok(())
    }

    /// Frees the space again.
    pub(super) fn empty(&self) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.ballast())?)
    }

    /// Makes a directory read-only by mounting it over itself.
    pub(super) fn protect(&self, directory: &Path) -> anyhow::Result<()> {
        run("mount", ["--bind".as_ref(), directory.as_os_str(), directory.as_os_str()])?;
        run("mount", ["-o".as_ref(), "remount,bind,ro".as_ref(), directory.as_os_str()])
    }

    /// Makes it writable again. The mount stays, since processes started meanwhile may use it.
    pub(super) fn unprotect(&self, directory: &Path) -> anyhow::Result<()> {
        run("mount", ["-o".as_ref(), "remount,bind,rw".as_ref(), directory.as_os_str()])
    }

    fn ballast(&self) -> PathBuf {
        self.at.join("ballast")
    }

    fn image(&self) -> PathBuf {
        self.snapshots.path().join("image")
    }

    fn mount(&self) -> anyhow::Result<()> {
        run("mount", ["-o".as_ref(), OPTIONS.as_ref(), self.image().as_os_str(), self.at.as_os_str()])
    }

    fn unmount(&self) -> anyhow::Result<()> {
        // Killed processes may take a moment to close their files.
        let mut tries = UNMOUNT_TRIES;
        loop {
            match run("umount", ["--recursive".as_ref(), self.at.as_os_str()]) {
                Err(_) if tries > 0 => tries -= 1,
                ended => return ended,
            }
            std::thread::sleep(UNMOUNT_PAUSE);
        }
    }
}

impl Drop for NodeDisk {
    fn drop(&mut self) {
        if self.has_image {
            // Lazily: a VM may take a moment to exit.
            let _gone = run(
                "umount",
                ["--recursive", "--lazy"].map(OsStr::new).into_iter().chain([self.at.as_os_str()]),
            );
        }
    }
}

/// Creates a new file. A host that boots meanwhile takes a copy of the mount, which keeps the old file system alive, and
/// mounting the same file again would return that file system.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    run("cp", ["--sparse=always".as_ref(), "--remove-destination".as_ref(), from.as_os_str(), to.as_os_str()])
}

fn replace_tree(from: &Path, to: &Path) -> anyhow::Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    run("cp", ["-a".as_ref(), from.as_os_str(), to.as_os_str()])
}

fn run<'a>(program: &str, arguments: impl IntoIterator<Item = &'a OsStr>) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
