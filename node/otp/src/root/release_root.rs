//! Reads the release root, and writes its pointers and RELEASES. Nothing here involves the VM.

use super::disk::{self, DiskState, RegisteredRelease, RegisteredReleases, ReleasesFile};
use super::layout::{INCOMING, Layout};
use super::standalone::StandalonePlacement;
use super::writable;
use crate::error::Result;
use crate::settings::ErlangSettings;
use async_trait::async_trait;
use relupd_core::Message;
use relupd_core::driver::DriverError;
use relupd_core::ids::{Digest, ReleaseName, ReleaseVersion};
use relupd_host::driver::backend::ReleaseFiles;
use relupd_host::driver::removal::{PlacedReleases, marker, placed_in};
use relupd_host::files::{
    AtPath as _, PathError, PlannedReleases, blocking, directories, ensure_directory, exists, read_optional,
    remove_tree,
};
use relupd_release::manifest::{Manifest, ManifestEntry};
use relupd_release::rel::Rel;
use relupd_release::verify::{Difference, DifferenceKind, verify_tree};
use relupd_sys::durable;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) const PLACE: &str = "place";

pub struct ReleaseRoot {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) layout: Layout,
    pub(crate) has_staged: AtomicBool,
}

impl ReleaseRoot {
    pub(crate) async fn read_disk(&self) -> Result<DiskState> {
        let (layout, name) = (self.layout.clone(), self.settings.release.clone());
        blocking("read the release root", move || disk::read(&layout, &name)).await
    }

    /// Fails with a remedy if RELEASES is corrupt or missing.
    pub(crate) async fn registered(&self, what: &'static str) -> Result<RegisteredReleases> {
        let registered = match self.read_disk().await?.registered {
            ReleasesFile::Absent => Err("RELEASES is missing".to_owned()),
            file => file.releases(),
        };
        let remedy = format!("run `relupctl node repair NODE --app {}`", self.settings.app);
        registered.map_err(|reason| DriverError::refused(what, Message::from_line(&reason).text, &remedy))
    }

    pub(crate) async fn entry(&self, version: &ReleaseVersion) -> Result<Option<RegisteredRelease>> {
        let ReleasesFile::Read(registered) = self.read_disk().await?.registered else { return Ok(None) };
        Ok(registered.entry(version).cloned())
    }

    pub(crate) async fn placed(&self, version: &ReleaseVersion, manifest: &Digest) -> Result<bool> {
        let Some(entry) = self.entry(version).await? else { return Ok(false) };
        let (layout, version, manifest) = (self.layout.clone(), version.clone(), *manifest);
        blocking("check the placed release", move || {
            let marked = marker(&layout.release(&version))? == Some(manifest);
            Ok(marked && missing(&layout, &version, &entry)?.is_none())
        })
        .await
    }

    pub(crate) fn placement(&self) -> StandalonePlacement {
        let settings = &self.settings;
        StandalonePlacement {
            user: settings.user.clone(),
            home: settings.home.clone(),
            writable: settings.writable.clone(),
        }
    }

    pub(crate) fn planned(&self) -> PlannedReleases {
        PlannedReleases::of(&self.layout.versions())
    }

    /// Keeps the release from being cleaned up, because a rollout needs it.
    pub(crate) async fn take_off_plan_list(&self, version: &ReleaseVersion) -> Result<()> {
        let (planned, version) = (self.planned(), version.clone());
        blocking(PLACE, move || planned.remove(&version)).await
    }

    /// Makes `version` permanent in RELEASES and the pointers on disk.
    pub(crate) async fn point_host_at(&self, what: &'static str, version: &ReleaseVersion) -> Result<()> {
        let registered = self.registered(what).await?;
        if registered.entry(version).is_none() {
            let remedy = "plan again; a rollout places missing files while it prepares";
            return Err(DriverError::refused(
                what,
                format!("{version} is not registered in RELEASES"),
                remedy,
            ));
        }
        let (layout, name, version) = (self.layout.clone(), self.settings.release.clone(), version.clone());
        blocking(what, move || disk::point_at(&layout, &registered, &name, &version)).await
    }

    pub(crate) fn forget_trial(&self) -> Result<()> {
        let path = self.layout.trial();
        durable::remove(&path).map_err(|source| DriverError::Io {
            what: "remove the trial file",
            path,
            source,
        })
    }

    /// Removes directories that belong to no registered release.
    pub(crate) async fn remove_debris(&self) -> Result<()> {
        let found = self.read_disk().await?.unregistered;
        blocking("remove debris", move || disk::remove_all(&found)).await
    }

    /// Rebuilds a corrupt or missing RELEASES from the release directories, and returns whether it did. Marks the
    /// decided version as permanent if it is placed. The caller writes the pointers.
    pub(crate) async fn rebuild_releases_file(
        &self,
        what: &'static str,
        disk: &DiskState,
        decided: &ReleaseVersion,
    ) -> Result<bool> {
        let torn = match disk.registered {
            ReleasesFile::Read(_) => return Ok(false),
            ReleasesFile::Absent => false,
            ReleasesFile::Torn { .. } => true,
        };
        let (layout, name, decided) = (self.layout.clone(), self.settings.release.clone(), decided.clone());
        blocking(what, move || {
            let registered = rebuild(&layout, &name, &decided)?;
            // A host without placed releases needs no RELEASES, but a corrupt one would block placing a release.
            let needed = torn || registered.entry(&decided).is_some();
            if needed {
                disk::write_releases_file(&layout, &registered.with_permanent(&decided))?;
            }
            Ok(needed)
        })
        .await
    }

    /// Rebuilds RELEASES for a rollback, which places nothing. Refuses without changes if `version` is incomplete.
    pub(crate) async fn restore_releases_file(
        &self,
        what: &'static str,
        disk: &DiskState,
        version: &ReleaseVersion,
    ) -> Result<()> {
        if matches!(disk.registered, ReleasesFile::Read(_)) {
            return Ok(());
        }
        let (layout, name, wanted) = (self.layout.clone(), self.settings.release.clone(), version.clone());
        let is_complete =
            blocking(what, move || Ok(rebuild(&layout, &name, &wanted)?.entry(&wanted).is_some())).await?;
        if !is_complete {
            let app = &self.settings.app;
            let reason = format!("cannot read RELEASES, and {version} is incomplete on this node");
            let remedy =
                format!("run `relupctl node repair NODE --app {app}`, then roll out {version} again");
            return Err(DriverError::refused(what, reason, &remedy));
        }
        self.rebuild_releases_file(what, disk, version).await.map(drop)
    }
}

#[async_trait]
impl ReleaseFiles for ReleaseRoot {
    async fn staging_directory(&self) -> Result<Option<PathBuf>> {
        let (layout, placement) = (self.layout.clone(), self.placement());
        // Trees staged before the daemon last started are stale.
        let is_first = !self.has_staged.swap(true, Ordering::Relaxed);
        blocking(PLACE, move || {
            placement.make_directories(&layout)?;
            let staging_directory = layout.versions().join(INCOMING);
            if is_first {
                remove_tree(&staging_directory)?;
            }
            ensure_directory(&staging_directory, 0o700).at(&staging_directory)?;
            Ok(Some(staging_directory))
        })
        .await
    }

    async fn placed_releases(&self) -> Result<PlacedReleases> {
        placed_in(self.layout.releases()).await
    }

    async fn is_deleted(&self, version: &ReleaseVersion) -> Result<bool> {
        let Some(entry) = self.entry(version).await? else { return Ok(false) };
        let (layout, version) = (self.layout.clone(), version.clone());
        blocking("check the placed release", move || Ok(missing(&layout, &version, &entry)?.is_some())).await
    }

    /// Compares the release's directories with its manifest, except for the generated configuration and relup.
    async fn damage(&self, version: &ReleaseVersion, manifest: Arc<Manifest>) -> Result<Vec<Difference>> {
        // The `release-present` check reports an unregistered release.
        let Some(entry) = self.entry(version).await? else { return Ok(Vec::new()) };
        let tree = self.layout.tree(version);
        let is_standalone = tree.is_standalone(&self.layout);
        let libraries: BTreeSet<String> = entry.directories().collect();
        let (erts, own) = (format!("erts-{}/", entry.erts), format!("releases/{version}/"));
        let (layout, of) = (self.layout.clone(), version.clone());
        let linked_paths = blocking(PLACE, move || writable::linked_paths(&layout.release(&of))).await?;
        find_differences(tree.root().to_owned(), manifest, move |entry| {
            if is_standalone {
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

/// The first required directory of the release that is missing.
pub(crate) fn missing(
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
) -> Result<Vec<Difference>> {
    blocking("check the placed release", move || {
        let entries = manifest.entries().iter().filter(|entry| is_checked(entry));
        let found = verify_tree(&root, entries);
        let mut found = found.map_err(|error| {
            let (path, source) = error.into_parts();
            PathError { path, source }
        })?;
        found.retain(|difference| !matches!(difference.what, DifferenceKind::ModeMismatch { .. }));
        Ok(found)
    })
    .await
}

/// Finds the complete releases: those with a `.rel` file and relupd's marker, which is written last. The decided
/// version needs no marker, because it may predate relupd on this host.
fn rebuild(
    layout: &Layout,
    name: &ReleaseName,
    decided: &ReleaseVersion,
) -> Result<RegisteredReleases, PathError> {
    let mut registered = RegisteredReleases::default();
    for directory in directories(&layout.releases())? {
        let Ok(version) = directory.parse::<ReleaseVersion>() else { continue };
        let release = layout.release(&version);
        let path = release.join(format!("{name}.rel"));
        let Some(bytes) = read_optional(&path).at(&path)? else { continue };
        let rel = match Rel::parse(&bytes) {
            Ok(rel) => rel,
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "leaving a release out of RELEASES");
                continue;
            }
        };
        let placed = &version == decided || marker(&release)?.is_some();
        let entry = RegisteredRelease::unpacked(&rel);
        if placed
            && &rel.name == name
            && rel.version == layout.built_as(&version)
            && missing(layout, &version, &entry)?.is_none()
        {
            registered = registered.with(&version, entry);
        }
    }
    Ok(registered)
}
