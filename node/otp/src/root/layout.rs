//! The paths of an app's files on this host. `relupd launch` reads the permanent pointer and the trial file, without
//! the daemon, to decide what to launch.
//!
//! ```text
//! ROOT/versions/VSN/             a release in a directory of its own, as it was shipped (standalone)
//! ROOT/releases/VSN/             the release handler's view of it, created by relupd (`standalone.rs`)
//! ROOT/releases/RELEASES         the release handler's list of registered releases
//! ROOT/current -> versions/VSN   the permanent pointer
//! ```
//!
//! Releases in the shared layout use `ROOT/lib` and keep their own files in `ROOT/releases/VSN`. Their permanent
//! pointer is `ROOT/releases/start_erl.data`, which applies only if there is no `current`.

use relupd_core::ids::{AppName, ReleaseName, ReleaseVersion};
use relupd_core::slots::Slot;
use relupd_host::driver::pointer;
use relupd_host::service::slots::SlotsFile;
use relupd_release::pointer::StartErl;
use relupd_release::{ApplicationName, ApplicationVersion, ErtsVersion};
use std::io;
use std::path::{Path, PathBuf};

/// The socket in the daemon's run directory through which an app's user reaches the console of its VM.
pub const CONSOLE_SOCKET: &str = "console.sock";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    root: PathBuf,
    run: PathBuf,
}

impl Layout {
    /// The app gets its own subdirectory of `run_directory`.
    #[must_use]
    pub fn new(root: &Path, run_directory: &Path, app: &AppName) -> Self {
        Self { root: root.to_owned(), run: run_directory.join(app.as_str()) }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The app's own directory for files that must not survive a reboot.
    pub(crate) fn run(&self) -> &Path {
        &self.run
    }

    /// The link socket for the VM in this slot.
    pub(crate) fn socket(&self, slot: Slot) -> PathBuf {
        self.run.join(slot.of(&["link.sock", "b.sock"]))
    }

    /// Where a VM sends its listening socket when the daemon requests it.
    pub(crate) fn lending(&self) -> PathBuf {
        self.run.join("lend.sock")
    }

    pub(crate) fn slots(&self) -> SlotsFile {
        SlotsFile::within(&self.run)
    }

    pub(crate) fn trial(&self) -> PathBuf {
        self.run.join("trial")
    }

    /// Holds the relup of the latest derived upgrade.
    pub(crate) fn derived(&self) -> PathBuf {
        self.run.join("derived")
    }

    /// Holds releases that have a directory of their own.
    pub(crate) fn versions(&self) -> PathBuf {
        self.root.join("versions")
    }

    pub(crate) fn peer_list(&self) -> PathBuf {
        self.versions().join(".roster")
    }

    /// The tree of a release that has a directory of its own.
    pub(crate) fn standalone(&self, version: &ReleaseVersion) -> ReleaseTree {
        ReleaseTree { root: self.versions().join(version.as_str()) }
    }

    /// The tree of the shared layout.
    pub(crate) fn shared(&self) -> ReleaseTree {
        ReleaseTree { root: self.root.clone() }
    }

    /// The tree that holds a placed release, even if part of it has been removed.
    pub(crate) fn tree(&self, version: &ReleaseVersion) -> ReleaseTree {
        let standalone = self.standalone(version);
        let is_standalone = standalone.root.is_dir() || script_tree(&self.release(version)).is_dir();
        if is_standalone { standalone } else { self.shared() }
    }

    pub(crate) fn releases(&self) -> PathBuf {
        self.root.join("releases")
    }

    /// The directory where the release handler looks for a release.
    pub(crate) fn release(&self, version: &ReleaseVersion) -> PathBuf {
        self.releases().join(version.as_str())
    }

    pub(crate) fn releases_file(&self) -> PathBuf {
        self.releases().join("RELEASES")
    }

    /// Links to the permanent release, if that has a directory of its own.
    pub(crate) fn current(&self) -> PathBuf {
        self.root.join("current")
    }

    /// Names the permanent release if there is no `current`.
    pub(crate) fn start_erl(&self) -> PathBuf {
        self.releases().join(START_ERL)
    }

    pub(crate) fn read_permanent(&self) -> io::Result<PointerFile> {
        // The root may contain a `current` that another tool created.
        let target = match std::fs::read_link(self.current()) {
            Ok(target) if target.parent() == Some(Path::new("versions")) => target,
            Ok(_) => return read_pointer(&self.start_erl()),
            Err(error) if [io::ErrorKind::NotFound, io::ErrorKind::InvalidInput].contains(&error.kind()) => {
                return read_pointer(&self.start_erl());
            }
            Err(error) => return Err(error),
        };
        let torn = || PointerFile::Torn { reason: format!("`current` points to {}", target.display()) };
        let version = target.file_name().and_then(|name| name.to_str()).and_then(|name| name.parse().ok());
        let Some(version) = version else { return Ok(torn()) };
        match read_pointer(&self.release(&version).join(START_ERL))? {
            PointerFile::Points(pointer) if pointer.release == version => Ok(PointerFile::Points(pointer)),
            PointerFile::Points(_) | PointerFile::Absent | PointerFile::Torn { .. } => Ok(torn()),
        }
    }

    pub(crate) fn script(&self, name: &ReleaseName) -> PathBuf {
        self.root.join("bin").join(name.as_str())
    }

    pub(crate) fn script_of(&self, name: &ReleaseName, version: &ReleaseVersion) -> PathBuf {
        self.root.join("bin").join(format!("{name}-{version}"))
    }

    /// The boot script of a version, without its extension, as `init` expects it.
    pub(crate) fn boot(&self, version: &ReleaseVersion) -> PathBuf {
        boot_stem(&self.release(version))
    }

    pub(crate) fn built_as(&self, version: &ReleaseVersion) -> ReleaseVersion {
        built_as(self.tree(version).root(), version)
    }

    /// The boot script to use in place of a shipped one. Only the release handler's copy names the version that the
    /// release was given, by which relupd recognizes what a VM has booted.
    pub(crate) fn boot_instead_of(view: &Path, shipped: &Path) -> Option<PathBuf> {
        let copy = view.join(shipped.file_name()?);
        let is_labelled = shipped.parent()?.file_name() != view.file_name();
        (is_labelled && copy.with_added_extension("boot").exists()).then_some(copy)
    }

    /// The shipped configuration, even if a rendered one has replaced it.
    pub(crate) fn shipped_config(&self, version: &ReleaseVersion) -> PathBuf {
        let own = self.tree(version).release(version);
        let kept = own.join(SHIPPED);
        if kept.exists() { kept } else { own.join("sys.config") }
    }

    pub(crate) fn config(&self, version: &ReleaseVersion) -> PathBuf {
        self.release(version).join("sys")
    }
}

/// The directory that holds `lib` and the runtime systems of a release.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReleaseTree {
    root: PathBuf,
}

impl ReleaseTree {
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn libraries(&self) -> PathBuf {
        self.root.join("lib")
    }

    pub(crate) fn ebin(&self, application: &ApplicationName, version: &ApplicationVersion) -> PathBuf {
        self.libraries().join(format!("{application}-{version}")).join("ebin")
    }

    /// A release's own directory, as it was shipped.
    pub(crate) fn release(&self, version: &ReleaseVersion) -> PathBuf {
        self.root.join("releases").join(built_as(&self.root, version).as_str())
    }

    pub(crate) fn runtime(&self, erts: &ErtsVersion) -> PathBuf {
        self.root.join(format!("erts-{erts}"))
    }

    /// Whether the tree belongs to a single release.
    pub(crate) fn is_standalone(&self, layout: &Layout) -> bool {
        self.root != layout.root
    }
}

/// The version in the files of this tree. If the release was given another one, `releases/VERSION` is a link.
pub(crate) fn built_as(tree: &Path, version: &ReleaseVersion) -> ReleaseVersion {
    // This fails for the usual directory. If the path is unreadable, so are the files that the caller needs.
    let target = std::fs::read_link(tree.join("releases").join(version.as_str())).ok();
    target.and_then(|target| target.to_str()?.parse().ok()).unwrap_or_else(|| version.clone())
}

/// The shipped configuration of a release in the shared layout, in the release's own directory.
pub(crate) const SHIPPED: &str = ".relupd-shipped-sys.config";

/// Names the runtime system of a release, in the release's own directory.
pub(crate) const START_ERL: &str = "start_erl.data";

/// The tree that a release's start script sees, within the release handler's directory for the release.
pub(crate) fn script_tree(release: &Path) -> PathBuf {
    release.join("stand")
}

/// `start.boot` without its extension, as relx and mix write it. Distillery and OTP name it after the release, like the
/// `.rel` file next to it. Falls back to `start` if neither exists.
pub(crate) fn boot_stem(release: &Path) -> PathBuf {
    let start = release.join("start");
    if start.with_added_extension("boot").exists() {
        return start;
    }
    let entries = std::fs::read_dir(release).into_iter().flatten().flatten();
    let named = entries.map(|entry| entry.path()).find(|path| {
        let stem = path.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
        let of_otp = ["start_clean", "start_sasl", "no_dot_erlang"].contains(&stem.as_str());
        !of_otp && path.extension().is_some_and(|end| end == "boot") && path.with_extension("rel").exists()
    });
    named.map_or(start, |path| path.with_extension(""))
}

pub(crate) type PointerFile = pointer::PointerFile<StartErl>;

pub(crate) fn read_pointer(path: &Path) -> io::Result<PointerFile> {
    PointerFile::read(path, StartErl::parse)
}

/// The second line of `bin/NAME` if relupd wrote it.
pub(crate) const SCRIPT_IS_OURS: &str =
    "# Written by relupd: asks the start script of the version that runs.";

/// Holds trees that are being placed. Other users cannot read it, because secrets in it are not protected yet.
pub(crate) const INCOMING: &str = ".coming";

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_sys::durable;

    #[test]
    fn a_boot_file_named_after_the_release_is_found() {
        let release = tempfile::tempdir().unwrap();
        let touch = |name: &str| std::fs::write(release.path().join(name), "").unwrap();
        for name in ["start_clean.boot", "start_clean.rel", "shop-1.2.boot", "shop-1.2.rel", "other.boot"] {
            touch(name);
        }
        // `with_extension` removes only what follows the last dot.
        assert_eq!(boot_stem(release.path()), release.path().join("shop-1.2"));
        touch("start.boot");
        assert_eq!(boot_stem(release.path()), release.path().join("start"));
    }

    #[test]
    fn a_corrupt_pointer_differs_from_an_absent_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("start_erl.data");
        assert_eq!(read_pointer(&path).unwrap(), PointerFile::Absent);
        for torn in ["", "13.1.5", "13.1.5 0.2.0 more", "13.1.5 ../../etc"] {
            durable::replace(&path, torn.as_bytes(), 0o644).unwrap();
            assert!(matches!(read_pointer(&path).unwrap(), PointerFile::Torn { .. }), "{torn:?}");
        }
    }
}
