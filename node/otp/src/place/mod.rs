//! Places a release: moves its verified tree into the release root and registers it, without starting anything.

mod remove;
mod shared;
mod whole;

use crate::disk::{self, RegisteredRelease, RegisteredReleases, ReleasesFile};
use crate::driver::{ErlangDriver, from_link};
use crate::layout::{INCOMING, Layout, SCRIPT_IS_OURS, built_as, script_tree};
use crate::vm::HandlerStatus;
use crate::writable;
use async_trait::async_trait;
use relupd_core::driver::DriverError;
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::backend::{ReleaseFiles, ReleaseStore, StagedRelease, Wanted};
use relupd_host::driver::removal::{MARKER, PlacedReleases, Removal, marker, placed_in};
use relupd_host::files::{AtPath, PathError, blocking, ensure_directory, exists, read_optional, remove_tree};
use relupd_release::Digest;
use relupd_release::manifest::{Manifest, ManifestEntry};
use relupd_release::rel::Rel;
use relupd_release::verify::{Difference, DifferenceKind, verify_tree};
use relupd_sys::durable;
use shared::SharedPlacement;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use whole::WholePlacement;

const WHAT: &str = "place";

impl ErlangDriver {
    pub(super) async fn placed(
        &self,
        version: &ReleaseVersion,
        manifest: &Digest,
    ) -> Result<bool, DriverError> {
        let ReleasesFile::Read(registered) = self.read_disk().await?.registered else { return Ok(false) };
        let Some(entry) = registered.entry(version).cloned() else { return Ok(false) };
        let (layout, version, manifest) = (self.layout.clone(), version.clone(), *manifest);
        blocking("check the placed release", move || {
            let marked = marker(&layout.release(&version))? == Some(manifest);
            Ok(marked && missing(&layout, &version, &entry)?.is_none())
        })
        .await
    }

    pub(super) fn whole_placement(&self) -> WholePlacement {
        let settings = &self.settings;
        WholePlacement {
            user: settings.user.clone(),
            home: settings.home.clone(),
            writable: settings.writable.clone(),
        }
    }

    /// The content of `ROOT/bin/NAME`, which works for every version.
    fn script(&self) -> String {
        let settings = &self.settings;
        let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', "'\\''"));
        let (relupd, root, run) =
            (quoted(&settings.relupd), quoted(&settings.root), quoted(&settings.run_directory));
        format!(
            "#!/bin/sh\n{SCRIPT_IS_OURS}\nexec {relupd} ask {} --root {root} --run-directory {run} --release {} -- \"$@\"\n",
            settings.app, settings.release
        )
    }

    async fn place_shared(
        &self,
        release: &StagedRelease,
        rel: Rel,
        registered: &RegisteredReleases,
    ) -> Result<(), DriverError> {
        let placing = SharedPlacement {
            layout: self.layout.clone(),
            name: self.settings.release.clone(),
            release: release.clone(),
            rel,
            registered: registered.clone(),
        };
        if let Some(other) = blocking(WHAT, move || placing.run()).await? {
            let reason = format!("{} already exists with different content", other.display());
            let remedy = "give the changed application or release a new version; if the directory is corrupt, \
                          delete it and plan again";
            return Err(refused(reason, remedy));
        }
        Ok(())
    }

    /// Makes the running VM's release handler reload RELEASES if it does not know the release yet.
    async fn notify_handler(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        if self.handler_knows(version).await? {
            return Ok(());
        }
        self.expect_no_trial().await?;
        self.reload_handler(WHAT).await
    }

    /// Whether the running VM's release handler knows the release. It may have been placed before the VM connected.
    pub(super) async fn handler_knows(&self, version: &ReleaseVersion) -> Result<bool, DriverError> {
        if self.link.boot_nonce().is_none() {
            return Ok(true);
        }
        let known = self.vm.releases().await.map_err(|error| from_link(WHAT, error))?;
        // Without sasl there is no release handler.
        Ok(known.is_empty() || known.iter().any(|release| release.version == version.as_str()))
    }

    async fn reload_handler(&self, what: &'static str) -> Result<(), DriverError> {
        if self.link.boot_nonce().is_none() {
            return Ok(());
        }
        self.vm.reload_handler().await.map_err(|error| from_link(what, error))
    }

    /// Refuses during a trial: the release handler keeps `current` only in memory, so a reload would lose it.
    async fn expect_no_trial(&self) -> Result<(), DriverError> {
        if self.link.boot_nonce().is_none() {
            return Ok(());
        }
        let known = self.vm.releases().await.map_err(|error| from_link(WHAT, error))?;
        match known.iter().find(|release| release.status == HandlerStatus::Current) {
            None => Ok(()),
            Some(trial) => Err(refused(
                format!("{} is still a trial", trial.version),
                "commit it or roll it back, then place the next release",
            )),
        }
    }

    async fn staged_rel(&self, release: &StagedRelease) -> Result<Rel, DriverError> {
        let name = &self.settings.release;
        let path = release.tree.join("releases").join(release.version.as_str()).join(format!("{name}.rel"));
        let read = path.clone();
        let bytes = blocking(WHAT, move || fs::read(&read).at(&read)).await?;
        let rel = Rel::parse(&bytes).map_err(|error| {
            refused(format!("cannot parse {}: {error}", path.display()), "rebuild the release")
        })?;
        if &rel.name == name && rel.version == built_as(&release.tree, &release.version) {
            Ok(rel)
        } else {
            let reason = format!("{} declares release {} {}", path.display(), rel.name, rel.version);
            Err(refused(reason, "push it under the name and version that it was built with"))
        }
    }
}

#[async_trait]
impl ReleaseFiles for ErlangDriver {
    async fn staging_directory(&self) -> Result<Option<PathBuf>, DriverError> {
        let (layout, whole_placement) = (self.layout.clone(), self.whole_placement());
        // Trees staged before the daemon last started are stale.
        let is_first = !self.has_staged.swap(true, Ordering::Relaxed);
        blocking(WHAT, move || {
            whole_placement.make_directories(&layout)?;
            let staging_directory = layout.versions().join(INCOMING);
            if is_first {
                remove_tree(&staging_directory)?;
            }
            ensure_directory(&staging_directory, 0o700).at(&staging_directory)?;
            Ok(Some(staging_directory))
        })
        .await
    }

    async fn placed_releases(&self) -> Result<PlacedReleases, DriverError> {
        placed_in(self.layout.releases()).await
    }

    async fn is_deleted(&self, version: &ReleaseVersion) -> Result<bool, DriverError> {
        let ReleasesFile::Read(registered) = self.read_disk().await?.registered else { return Ok(false) };
        let Some(entry) = registered.entry(version).cloned() else { return Ok(false) };
        let (layout, version) = (self.layout.clone(), version.clone());
        blocking("check the placed release", move || Ok(missing(&layout, &version, &entry)?.is_some())).await
    }

    /// Compares the release's directories with its manifest, except for the generated configuration and relup.
    async fn damage(
        &self,
        version: &ReleaseVersion,
        manifest: Arc<Manifest>,
    ) -> Result<Vec<Difference>, DriverError> {
        // The `release-present` check reports an unregistered release.
        let ReleasesFile::Read(registered) = self.read_disk().await?.registered else {
            return Ok(Vec::new());
        };
        let Some(entry) = registered.entry(version) else { return Ok(Vec::new()) };
        let tree = self.layout.tree(version);
        let is_whole = tree.is_whole(&self.layout);
        let libraries: BTreeSet<String> = entry.directories().collect();
        let (erts, own) = (format!("erts-{}/", entry.erts), format!("releases/{version}/"));
        let (layout, of) = (self.layout.clone(), version.clone());
        let linked_paths = blocking(WHAT, move || writable::linked_paths(&layout.release(&of))).await?;
        find_differences(tree.root().to_owned(), manifest, move |entry| {
            if is_whole {
                let is_apps =
                    linked_paths.iter().any(|path| Path::new(entry.path.as_str()).starts_with(path));
                return !is_apps && entry.path.as_str() != format!("{own}relup");
            }
            let path = entry.path.as_str();
            match (path.strip_prefix(&own), path.strip_prefix("lib/")) {
                (Some(name), _) => !["sys.config", "relup"].contains(&name),
                (None, Some(below)) => below.split('/').next().is_some_and(|name| libraries.contains(name)),
                (None, None) => path.starts_with(&erts),
            }
        })
        .await
    }
}

#[async_trait]
impl ReleaseStore for ErlangDriver {
    async fn is_placed(&self, version: &ReleaseVersion, manifest: &Digest) -> Result<bool, DriverError> {
        // The preflight reports an unresponsive VM.
        Ok(self.placed(version, manifest).await? && self.handler_knows(version).await.unwrap_or(true))
    }

    async fn place(&self, release: &StagedRelease) -> Result<(), DriverError> {
        if self.placed(&release.version, &release.manifest).await? {
            return self.notify_handler(&release.version).await;
        }
        self.mend(release).await
    }

    async fn place_for_plan(&self, release: &StagedRelease) -> Result<(), DriverError> {
        self.place_release_for_plan(release).await
    }

    /// Places a release even if it was placed before.
    async fn mend(&self, release: &StagedRelease) -> Result<(), DriverError> {
        let disk = self.read_disk().await?;
        if let (ReleasesFile::Absent, Some(permanent)) = (&disk.registered, disk.permanent.target()) {
            // A release was unpacked manually.
            self.rebuild_releases_file(WHAT, &disk, &permanent.release).await?;
        }
        let registered = match self.read_disk().await?.registered {
            ReleasesFile::Read(registered) => registered,
            ReleasesFile::Absent => RegisteredReleases::default(),
            ReleasesFile::Torn { reason } => {
                return Err(refused(format!("cannot read RELEASES: {reason}"), "repair the node first"));
            }
        };
        let no_trial = self.expect_no_trial().await;
        // A VM that hangs must still get its fix. If it responds again, `is_placed` notices that it lacks the release.
        let hangs = matches!(no_trial, Err(DriverError::TimedOut { .. })) && disk.trial.target().is_none();
        let is_trial = match no_trial {
            Ok(()) => false,
            Err(_) if hangs => false,
            // The release handler still knows a deleted release, so it need not reload RELEASES.
            Err(_) if self.is_deleted(&release.version).await? => true,
            Err(error) => return Err(error),
        };
        let rel = self.staged_rel(release).await?;
        let entry = RegisteredRelease::unpacked(&rel);
        // A release that relupd did not unpack has no marker, and still needs its own start script.
        let view = self.layout.release(&release.version);
        let is_ours = exists_at(&view.join(MARKER)) || script_tree(&view).is_dir();
        let is_there = exists_at(&view);
        // The content of a version that has run never changes, so its tree is trusted without the marker.
        let is_known =
            |entry: &RegisteredRelease| is_ours || (!is_there && (is_trial || !entry.is_unpacked()));
        let is_registered = registered.entry(&release.version).is_some_and(is_known);
        // A release with shared libraries keeps that layout. If all its files are gone, its layout is unknown.
        let stays = is_registered && is_there && !self.layout.tree(&release.version).is_whole(&self.layout);
        if release.whole && !stays {
            // A version that was never permanent may have new content, after `--replace` or after it was removed.
            let marked = blocking(WHAT, move || marker(&view)).await?;
            let is_replaced = marked.is_some_and(|marked| marked != release.manifest)
                && registered.entry(&release.version).is_some_and(RegisteredRelease::is_unpacked);
            let is_registered = is_registered && !is_replaced;
            if is_replaced {
                self.beams.lock().await.clear();
            }
            let (layout, release, erts) = (self.layout.clone(), release.clone(), rel.erts);
            let (script, content, whole_placement) =
                (layout.script(&self.settings.release), self.script(), self.whole_placement());
            blocking(WHAT, move || {
                whole_placement.place(&layout, &release, &erts, is_registered)?;
                if read_optional(&script).at(&script)?.as_deref() != Some(content.as_bytes()) {
                    durable::replace(&script, content.as_bytes(), 0o755).at(&script)?;
                }
                Ok(())
            })
            .await?;
        } else {
            self.place_shared(release, rel, &registered).await?;
        }
        // The release handler would look for the applications of an earlier release that had this version.
        let is_stale = registered
            .entry(&release.version)
            .is_some_and(|earlier| earlier.applications != entry.applications);
        let registered = registered.with(&release.version, entry);
        let layout = self.layout.clone();
        blocking(WHAT, move || disk::write_releases_file(&layout, &registered)).await?;
        if is_stale && !hangs && !is_trial {
            return self.reload_handler(WHAT).await;
        }
        if hangs { Ok(()) } else { self.notify_handler(&release.version).await }
    }

    async fn remove_unplanned(&self, is_wanted: &Wanted) -> Result<bool, DriverError> {
        self.remove_unplanned_releases(is_wanted).await
    }

    async fn remove(&self, version: &ReleaseVersion, manifest: Digest) -> Result<Removal, DriverError> {
        let Ok(_alone) = self.observing.try_write() else { return Ok(Removal::Later) };
        self.remove_release(version, manifest).await
    }
}

fn exists_at(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn refused(reason: String, remedy: &str) -> DriverError {
    DriverError::Refused { what: WHAT, reason, remedy: remedy.to_owned() }
}

/// The first required directory of the release that is missing.
pub(super) fn missing(
    layout: &Layout,
    version: &ReleaseVersion,
    entry: &RegisteredRelease,
) -> Result<Option<PathBuf>, PathError> {
    let tree = layout.tree(version);
    let libraries = entry.directories().map(|directory| tree.libraries().join(directory));
    for directory in libraries.chain([tree.runtime(&entry.erts), layout.release(version)]) {
        if !exists(&directory)? {
            return Ok(Some(directory));
        }
    }
    Ok(None)
}

/// Compares the entries that `is_checked` selects. Permissions are checked separately.
async fn find_differences(
    root: PathBuf,
    manifest: Arc<Manifest>,
    is_checked: impl Fn(&ManifestEntry) -> bool + Send + 'static,
) -> Result<Vec<Difference>, DriverError> {
    blocking("check the placed release", move || {
        let entries = manifest.entries().iter().filter(|entry| is_checked(entry));
        let found = verify_tree(&root, entries, &[]);
        let mut found = found.map_err(|error| {
            let (path, source) = error.into_parts();
            PathError { path, source }
        })?;
        found.retain(|difference| !matches!(difference.what, DifferenceKind::ModeMismatch { .. }));
        Ok(found)
    })
    .await
}
