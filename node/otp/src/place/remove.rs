//! Removes releases that were placed for a plan that never started, or that were removed from the cluster.

use super::{WHAT, whole};
use crate::disk::{self, RegisteredReleases, ReleasesFile};
use crate::driver::{ErlangDriver, from_link};
use crate::layout::Layout;
use crate::link::LinkError;
use crate::writable;
use relupd_core::driver::{Condition, DriverError, Running};
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_host::driver::backend::{Overlap as _, ReleaseStore as _};
use relupd_host::driver::backend::{StagedRelease, Wanted};
use relupd_host::driver::removal::{Remains, Removal, move_aside};
use relupd_host::files::{AtPath as _, PathError, PlannedReleases, blocking, remove_tree};
use relupd_sys::durable;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const REMOVE: &str = "remove a release";

impl ErlangDriver {
    fn planned(&self) -> PlannedReleases {
        PlannedReleases::of(&self.layout.versions())
    }

    pub(crate) async fn place_release_for_plan(&self, release: &StagedRelease) -> Result<(), DriverError> {
        // A release that is already registered is needed for more than this plan.
        let registered = self.read_disk().await?.registered;
        if matches!(registered, ReleasesFile::Read(registered) if registered.entry(&release.version).is_some())
        {
            return self.place(release).await;
        }
        let (planned, version) = (self.planned(), release.version.clone());
        blocking(WHAT, move || planned.add(&version)).await?;
        self.place(release).await
    }

    /// Keeps the release from being cleaned up, because a rollout needs it.
    pub(crate) async fn take_off_plan_list(&self, version: &ReleaseVersion) -> Result<(), DriverError> {
        let (planned, version) = (self.planned(), version.clone());
        blocking(WHAT, move || planned.remove(&version)).await
    }

    pub(crate) async fn remove_unplanned_releases(&self, is_wanted: &Wanted) -> Result<bool, DriverError> {
        const WHAT: &str = "remove releases placed for a plan";
        let planned = self.planned();
        let placed = blocking(WHAT, move || planned.read()).await?;
        let (wanted, others): (Vec<_>, Vec<_>) = placed.into_iter().partition(|version| is_wanted(version));
        for version in others {
            // The release handler must reload RELEASES, which makes it forget a trial. An unresponsive VM would write
            // the release back.
            self.expect_no_trial().await?;
            let is_silent = matches!(self.observation().await?.running, Running::Unknown { .. });
            let registered = match self.read_disk().await?.registered {
                ReleasesFile::Read(registered) => registered,
                ReleasesFile::Absent => RegisteredReleases::default(),
                ReleasesFile::Torn { .. } => return Ok(true),
            };
            // A rollout may have started in the meantime.
            if is_silent || is_wanted(&version) {
                return Ok(true);
            }
            let (layout, name) = (self.layout.clone(), self.settings.release.clone());
            match registered.entry(&version) {
                Some(entry) if entry.is_permanent() => {}
                Some(_) => {
                    let without = registered.without(&version);
                    blocking(WHAT, move || disk::unplace(&layout, &without, &name)).await?;
                    self.beams.lock().await.clear();
                    self.reload_handler(WHAT).await?;
                    tracing::info!(app = %self.settings.app, %version, "removed a release that was only placed for a plan");
                }
                // Placing was interrupted before the release was registered.
                None => {
                    let parts = [layout.whole(&version).root().to_owned(), layout.release(&version)];
                    blocking(WHAT, move || parts.iter().try_for_each(|part| remove_tree(part))).await?;
                }
            }
            self.take_off_plan_list(&version).await?;
        }
        Ok(!wanted.is_empty())
    }

    /// Removes the release's marker last, so that a retry finishes an interrupted removal.
    pub(crate) async fn remove_release(
        &self,
        version: &ReleaseVersion,
        manifest: Digest,
    ) -> Result<Removal, DriverError> {
        // A VM may have run hundreds of releases, so this comes before the observation, which costs far more.
        if self.link.boot_nonce().is_some() {
            match tokio::time::timeout(self.settings.timeouts.observe, self.vm.facts()).await {
                Ok(Ok(facts)) if facts.may_have_run(version.as_str()) => return Ok(Removal::InUse),
                Ok(Ok(_)) => {}
                Ok(Err(_)) | Err(_) => return Ok(Removal::Later),
            }
        }
        // Only the current instance is queried, and the other one of an overlap has run releases of its own.
        if self.old_instance().await?.is_some() {
            return Ok(Removal::Later);
        }
        let observed = self.observation().await?;
        let is_at_rest = matches!(
            observed.condition,
            Condition::Clean | Condition::Stopped | Condition::Absent | Condition::Debris { .. }
        );
        let registered = match self.read_disk().await?.registered {
            ReleasesFile::Read(registered) if is_at_rest => registered,
            ReleasesFile::Absent if is_at_rest => RegisteredReleases::default(),
            ReleasesFile::Read(_) | ReleasesFile::Absent | ReleasesFile::Torn { .. } => {
                return Ok(Removal::Later);
            }
        };
        let parts = Parts::of(&self.layout, &registered, version, manifest);
        let is_used = match &observed.running {
            Running::Down => false,
            Running::Up { .. } => self.vm_uses(&parts).await?,
            Running::Unknown { .. } => return Ok(Removal::Later),
        };
        if is_used || [observed.permanent_version(), observed.version()].contains(&Some(version)) {
            return Ok(Removal::InUse);
        }
        let script = self.layout.script_of(&self.settings.release, version);
        let first = parts.clone();
        blocking(REMOVE, move || first.unregister(&registered, &script)).await?;
        self.beams.lock().await.retain(|ebin, _| !parts.holds(&ebin.path));
        self.reload_handler(REMOVE).await?;
        self.start_settings.files.forget(version).await?;
        blocking(REMOVE, move || parts.finish()).await?;
        Ok(Removal::Gone)
    }

    /// Even after hot upgrades, a VM needs the release it booted from, which holds its runtime system. It
    /// also needs every release that it has run since: a process may have kept a path into it, or loaded a NIF from it.
    async fn vm_uses(&self, parts: &Parts) -> Result<bool, DriverError> {
        let facts = self.vm.facts().await.map_err(|error| from_link(REMOVE, error))?;
        match self.vm.paths().await {
            Ok(paths) => {
                Ok(facts.may_have_run(parts.version.as_str()) || paths.iter().any(|path| parts.holds(path)))
            }
            // An older relupd started the VM, and its link does not support this request.
            Err(LinkError::Failed(_)) => Ok(true),
            Err(error) => Err(from_link(REMOVE, error)),
        }
    }
}

/// The directories that belong to only one release.
#[derive(Clone)]
struct Parts {
    layout: Layout,
    version: ReleaseVersion,
    is_whole: bool,
    /// Relative to the release root. Excludes the release handler's directory.
    directories: BTreeSet<PathBuf>,
    aside: PathBuf,
}

impl Parts {
    fn of(
        layout: &Layout,
        registered: &RegisteredReleases,
        version: &ReleaseVersion,
        manifest: Digest,
    ) -> Self {
        let is_whole = |version: &ReleaseVersion| layout.tree(version).is_whole(layout);
        let directories_of = |version: &ReleaseVersion| match registered.entry(version) {
            _ if is_whole(version) => BTreeSet::from([Path::new("versions").join(version.as_str())]),
            Some(entry) => {
                let libraries = entry.directories().map(|name| Path::new("lib").join(name));
                libraries.chain([format!("erts-{}", entry.erts).into()]).collect()
            }
            None => BTreeSet::new(),
        };
        let others = registered.entries().filter(|(other, _)| *other != version);
        let of_others = others.flat_map(|(other, _)| directories_of(other)).collect();
        Self {
            layout: layout.clone(),
            version: version.clone(),
            is_whole: is_whole(version),
            directories: &directories_of(version) - &of_others,
            aside: Remains::of(layout.root()).tree(manifest),
        }
    }

    fn handler_directory(&self) -> PathBuf {
        Path::new("releases").join(self.version.as_str())
    }

    /// Start scripts resolve the links in their paths, and the release handler does not.
    fn holds(&self, path: &Path) -> bool {
        let root = self.layout.root();
        let real = path.canonicalize().ok().zip(root.canonicalize().ok());
        let real = real.as_ref().and_then(|(path, root)| path.strip_prefix(root).ok());
        [path.strip_prefix(root).ok(), real].into_iter().flatten().any(|below| {
            self.directories.iter().chain([&self.handler_directory()]).any(|part| below.starts_with(part))
        })
    }

    /// Moves the files first: directories missing from RELEASES are debris, which a repair deletes unconditionally.
    fn unregister(&self, registered: &RegisteredReleases, script: &Path) -> Result<(), PathError> {
        for directory in &self.directories {
            let to = if self.is_whole { self.aside.clone() } else { self.aside.join(directory) };
            move_aside(&self.layout.root().join(directory), &to)?;
        }
        if self.is_whole {
            writable::unlink_from_shared(&self.aside, &self.layout.release(&self.version))?;
        } else {
            durable::remove(script).at(script)?;
        }
        let (others, file) = (registered.without(&self.version), self.layout.releases_file());
        if others.is_empty() {
            durable::remove(&file).at(&file)
        } else {
            disk::write_releases_file(&self.layout, &others)
        }
    }

    fn finish(&self) -> Result<(), PathError> {
        let directory = self.layout.release(&self.version);
        if self.is_whole {
            rescue(&directory, &self.aside.join("written"))?;
            remove_tree(&directory)
        } else {
            move_aside(&directory, &self.aside.join(self.handler_directory()))
        }
    }
}

/// Moves files that relupd did not create out of the release handler's directory. A start script treats that directory
/// as its release and may have written to it.
fn rescue(directory: &Path, to: &Path) -> Result<(), PathError> {
    for (path, name) in whole::entries(directory)?.into_iter().filter(|(path, _)| !path.is_symlink()) {
        if path.is_dir() {
            rescue(&path, &to.join(name))?;
        } else if !whole::is_made_by_relupd(&path)? {
            move_aside(&path, &to.join(name))?;
        }
    }
    Ok(())
}
