//! The files through which the daemon and the installer communicate. The daemon stages an order and its package in its
//! own directory, and the installer writes its progress to root's. The installer does not trust the daemon's directory,
//! because the daemon's user can put anything there at any time.

use relupd_core::{Message, bail, causes, message};
use relupd_release::Digest;
use relupd_sys::durable;
use relupd_sys::failure::LogFailure as _;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

const ORDER: &str = "order.json";
const PACKAGE: &str = "relupd.deb";

/// The maximum order size in bytes. Real orders are a few hundred bytes.
const MAX_ORDER: u64 = 64 << 10;

/// The maximum package size in bytes. Real packages are tens of megabytes. Without a limit the daemon's user could fill
/// root's disk.
const MAX_PACKAGE: u64 = 512 << 20;

/// An order to install a package, with the signed statement that describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageOrder {
    /// The id of this order.
    pub order: String,
    /// The signed text, byte for byte.
    pub statement: String,
    /// The Ed25519 signature of the statement.
    pub signature: Vec<u8>,
}

impl PackageOrder {
    /// Called by the daemon. Writes the package before the order, so that the installer never finds an order without
    /// its package.
    pub(super) fn stage(
        &self,
        directory: &Path,
        package: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        fs::create_dir_all(directory)?;
        // A crash must not leave an order with a missing or different package.
        durable::remove_if_exists(&directory.join(ORDER))?;
        let path = directory.join(PACKAGE);
        durable::remove_if_exists(&path)?;
        package(&path)?;
        durable::sync_directory(directory)?;
        let text = serde_json::to_vec(self).map_err(io::Error::other)?;
        durable::replace(&directory.join(ORDER), &text, 0o600)
    }

    /// Called by the installer. Returns the pending order, if any. An error never quotes the file, which might be
    /// readable only by root.
    pub(super) fn find(directory: &Path) -> Result<Option<Self>, Message> {
        let path = directory.join(ORDER);
        let Some(file) = durable::if_found(open(&path)).map_err(failed("read", &path))? else {
            return Ok(None);
        };
        let mut text = Vec::new();
        file.take(MAX_ORDER).read_to_end(&mut text).map_err(failed("read", &path))?;
        serde_json::from_slice(&text)
            .map(Some)
            .map_err(|_| message!("{} is not a valid install order", path.display()))
    }

    /// Copies the package to a location that only root can modify, before any verification. Returns the digest and size
    /// of the copy.
    pub(super) fn take_package(directory: &Path, to: &Path) -> Result<(Digest, u64), Message> {
        let path = directory.join(PACKAGE);
        let (unread, unwritten) = (failed("read", &path), failed("write", to));
        let mut from = open(&path).map_err(unread)?;
        durable::remove_if_exists(to).map_err(unwritten)?;
        let mut copy =
            File::options().write(true).create_new(true).mode(0o600).open(to).map_err(unwritten)?;
        let (mut hasher, mut size, mut chunk) = (blake3::Hasher::new(), 0, vec![0; 1 << 16]);
        loop {
            let length = from.read(&mut chunk).map_err(unread)?;
            if length == 0 {
                break;
            }
            size += length as u64;
            if size > MAX_PACKAGE {
                durable::remove_if_exists(to).map_err(unwritten)?;
                bail!("{} is too large for a package", path.display());
            }
            hasher.update(&chunk[..length]);
            copy.write_all(&chunk[..length]).map_err(unwritten)?;
        }
        copy.sync_all().map_err(unwritten)?;
        Ok((hasher.finalize().into(), size))
    }
}

fn failed(what: &str, path: &Path) -> impl Fn(io::Error) -> Message + Copy {
    move |error| causes(&error).context(format!("cannot {what} {}", path.display()))
}

/// Opens a regular file without following a symlink or blocking on a pipe.
fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    Ok(file)
}

const FILE: &str = "progress.json";

/// The current phase or the outcome of an installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InstallPhase {
    /// dpkg is running.
    Installing,
    /// Waiting for the new daemon to become healthy.
    Checking,
    /// The previous package is being restored.
    Reverting,
    /// The new daemon is running and healthy.
    Installed,
    /// The previous daemon is running again.
    Reverted,
    /// Nothing was changed.
    Refused,
    /// The rollback failed too.
    Failed,
}

impl InstallPhase {
    /// Whether it must be resumed after a crash.
    #[must_use]
    pub const fn is_unfinished(self) -> bool {
        match self {
            Self::Installing | Self::Checking | Self::Reverting => true,
            Self::Installed | Self::Reverted | Self::Refused | Self::Failed => false,
        }
    }
}

impl fmt::Display for InstallPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Installing => "installing",
            Self::Checking => "checking",
            Self::Reverting => "reverting",
            Self::Installed => "installed",
            Self::Reverted => "reverted",
            Self::Refused => "refused",
            Self::Failed => "failed",
        })
    }
}

/// A host's latest upgrade. Root writes this world-readable file. The installer resumes from it after a crash, and the
/// daemon reports it to other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The id of the order.
    pub order: String,
    /// The version that was installed before.
    pub from: String,
    /// The version that was ordered.
    pub to: String,
    pub phase: InstallPhase,
    /// Empty unless something failed.
    pub reason: String,
}

impl Progress {
    /// Reads the progress in root's directory. `None` if there was no upgrade, or if the file cannot be read.
    #[must_use]
    pub fn read(directory: &Path) -> Option<Self> {
        let what = "cannot read the progress of the last upgrade of relupd";
        let stored = durable::if_found(fs::read(directory.join(FILE))).ok_or_debug(what)??;
        serde_json::from_slice(&stored).ok_or_debug(what)
    }

    /// Writes the progress. It is on disk when this returns.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let text = serde_json::to_vec_pretty(self).map_err(io::Error::other)?;
        durable::replace(&directory.join(FILE), &text, 0o644)
    }

    pub(super) fn path(directory: &Path) -> PathBuf {
        directory.join(FILE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use tempfile::TempDir;

    fn order() -> PackageOrder {
        PackageOrder { order: "o1".to_owned(), statement: "text".to_owned(), signature: vec![1, 2, 3] }
    }

    #[test]
    fn a_staged_order_is_found() {
        let root = TempDir::new().unwrap();
        let staged = root.path().join("upgrade");
        assert_eq!(PackageOrder::find(&staged).unwrap(), None);
        order().stage(&staged, |path| fs::write(path, b"package")).unwrap();
        assert_eq!(PackageOrder::find(&staged).unwrap(), Some(order()));
        let copy = root.path().join("copy.deb");
        let taken = PackageOrder::take_package(&staged, &copy).unwrap();
        assert_eq!(taken, (Digest::of(b"package"), 7));
        assert_eq!(fs::read(copy).unwrap(), b"package");
    }

    #[test]
    fn a_package_that_did_not_arrive_leaves_no_order() {
        let root = TempDir::new().unwrap();
        order().stage(root.path(), |path| fs::write(path, b"package")).unwrap();
        order().stage(root.path(), |_| Err(io::ErrorKind::StorageFull.into())).expect_err("a full disk");
        assert_eq!(PackageOrder::find(root.path()).unwrap(), None);
    }

    #[test]
    fn symlinks_pipes_and_invalid_orders_are_refused() {
        let root = TempDir::new().unwrap();
        let secret = root.path().join("secret");
        fs::write(&secret, "root:$6$secret").unwrap();
        for name in [ORDER, PACKAGE] {
            symlink(&secret, root.path().join(name)).unwrap();
        }
        let refused = PackageOrder::find(root.path()).expect_err("a link");
        assert!(!relupd_core::chain(&refused).contains("$6$"), "{refused}");
        PackageOrder::take_package(root.path(), &root.path().join("copy")).expect_err("a link");
        durable::remove_if_exists(&root.path().join(ORDER)).unwrap();
        fs::write(root.path().join(ORDER), "root:$6$secret").unwrap();
        let refused = PackageOrder::find(root.path()).expect_err("no order");
        assert!(!relupd_core::chain(&refused).contains("$6$"), "{refused}");
        durable::remove_if_exists(&root.path().join(PACKAGE)).unwrap();
        let fifo = root.path().join(PACKAGE);
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        PackageOrder::take_package(root.path(), &root.path().join("copy"))
            .expect_err("a pipe is not waited for");
    }
}
