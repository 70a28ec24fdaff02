//! Removes releases that were placed for a plan that never started, or that were removed from the cluster.

use super::Placer;
use crate::error::{Result, from_link};
use crate::root::disk::{self, RegisteredReleases};
use crate::root::layout::Layout;
use crate::root::{standalone, writable};
use relupd_core::driver::{Condition, Running};
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_host::driver::backend::Wanted;
use relupd_host::driver::removal::{Remains, Removal, move_aside};
use relupd_host::files::{AtPath as _, PathError, blocking, remove_tree};
use relupd_sys::durable;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const REMOVE: &str = "remove a release";

impl Placer {
    pub(crate) async fn remove_unplanned_releases(&self, is_wanted: &Wanted) -> Result<bool> {
        const WHAT: &str = "remove releases placed for a plan";
        let planned = self.root.planned();
        let placed = blocking(WHAT, move || planned.read()).await?;
        let (wanted, others): (Vec<_>, Vec<_>) = placed.into_iter().partition(|version| is_wanted(version));
        for version in others {
            // The release handler must reload RELEASES, which makes it forget a trial. An unresponsive VM would write
            // the release back.
            self.expect_no_trial().await?;
            let is_silent = matches!(self.observer.observation().await?.running, Running::Unknown { .. });
            let Ok(registered) = self.root.read_disk().await?.registered.releases() else { return Ok(true) };
            // A rollout may have started in the meantime.
            if is_silent || is_wanted(&version) {
                return Ok(true);
            }
            let (layout, name) = (self.root.layout.clone(), self.settings.release.clone());
            match registered.entry(&version) {
                Some(entry) if entry.is_permanent() => {}
                Some(_) => {
                    let without = registered.without(&version);
                    blocking(WHAT, move || disk::unplace(&layout, &without, &name)).await?;
                    self.digests.forget(|_| true).await;
                    self.reload_handler(WHAT).await?;
                    tracing::info!(app = %self.settings.app, %version, "removed a release that was only placed for a plan");
                }
                // Placing was interrupted before the release was registered.
                None => {
                    let parts = [layout.standalone(&version).root().to_owned(), layout.release(&version)];
                    blocking(WHAT, move || parts.iter().try_for_each(|part| remove_tree(part))).await?;
                }
            }
            self.root.take_off_plan_list(&version).await?;
        }
        Ok(!wanted.is_empty())
    }

    /// Removes a release unless it is in use. Its marker goes last, so that a retry finishes an interrupted removal.
    pub(crate) async fn remove_release(&self, version: &ReleaseVersion, manifest: Digest) -> Result<Removal> {
        // A VM may have run hundreds of releases, so this comes before the observation, which costs far more.
        if self.vm.link.boot_nonce().is_some() {
            let Some(facts) = self.vm.facts().await.ok_or_debug("cannot tell which releases the VM has run")
            else {
                return Ok(Removal::Later);
            };
            if facts.may_have_run(version.as_str()) {
                return Ok(Removal::InUse);
            }
        }
        // Only the current instance is queried, and the other one of an overlap has run releases of its own.
        if self.slots.read().await?.old_instance.is_some() {
            return Ok(Removal::Later);
        }
        let observed = self.observer.observation().await?;
        let is_at_rest = matches!(
            observed.condition,
            Condition::Clean | Condition::Stopped | Condition::Absent | Condition::Debris { .. }
        );
        if !is_at_rest {
            return Ok(Removal::Later);
        }
        // Observations report a corrupt RELEASES.
        let Ok(registered) = self.root.read_disk().await?.registered.releases() else {
            return Ok(Removal::Later);
        };
        let parts = ReleaseDirectories::of(&self.root.layout, &registered, version, manifest);
        let is_used = match &observed.running {
            Running::Down => false,
            Running::Up { .. } => self.vm_uses(&parts).await?,
            Running::Unknown { .. } => return Ok(Removal::Later),
        };
        if is_used || [observed.permanent_version(), observed.version()].contains(&Some(version)) {
            return Ok(Removal::InUse);
        }
        let script = self.root.layout.script_of(&self.settings.release, version);
        let first = parts.clone();
        blocking(REMOVE, move || first.unregister(&registered, &script)).await?;
        self.digests.forget(|path| parts.holds(path)).await;
        self.reload_handler(REMOVE).await?;
        self.start_settings.files.forget(version).await?;
        blocking(REMOVE, move || parts.finish()).await?;
        Ok(Removal::Gone)
    }

    /// Whether the VM needs the release. Even after hot upgrades, it needs the one it booted from, for its runtime system,
    /// and every one that it has run since: a process may have kept a path into it, or loaded a NIF from it.
    async fn vm_uses(&self, parts: &ReleaseDirectories) -> Result<bool> {
        let facts = self.vm.facts().await.map_err(|error| from_link(REMOVE, error))?;
        if facts.may_have_run(parts.version.as_str()) {
            return Ok(true);
        }
        let paths = self.vm.paths().await.map_err(|error| from_link(REMOVE, error))?;
        Ok(paths.iter().any(|path| parts.holds(path)))
    }
}

/// The directories that belong to only one release.
#[derive(Clone)]
struct ReleaseDirectories {
    layout: Layout,
    version: ReleaseVersion,
    is_standalone: bool,
    /// Relative to the release root. Excludes the release handler's directory.
    directories: BTreeSet<PathBuf>,
    aside: PathBuf,
}

impl ReleaseDirectories {
    fn of(
        layout: &Layout,
        registered: &RegisteredReleases,
        version: &ReleaseVersion,
        manifest: Digest,
    ) -> Self {
        let is_standalone = |version: &ReleaseVersion| layout.tree(version).is_standalone(layout);
        let directories_of = |version: &ReleaseVersion| match registered.entry(version) {
            _ if is_standalone(version) => BTreeSet::from([Path::new("versions").join(version.as_str())]),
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
            is_standalone: is_standalone(version),
            directories: &directories_of(version) - &of_others,
            aside: Remains::of(layout.root()).tree(manifest),
        }
    }

    fn handler_directory(&self) -> PathBuf {
        Path::new("releases").join(self.version.as_str())
    }

    /// Whether the path is in these directories. Start scripts resolve links in paths, and the release handler does not.
    fn holds(&self, path: &Path) -> bool {
        let root = self.layout.root();
        let real = path.canonicalize().ok().zip(root.canonicalize().ok());
        let real = real.as_ref().and_then(|(path, root)| path.strip_prefix(root).ok());
        [path.strip_prefix(root).ok(), real].into_iter().flatten().any(|below| {
            self.directories.iter().chain([&self.handler_directory()]).any(|part| below.starts_with(part))
        })
    }

    /// Moves the files aside, and then unregisters the release. A repair always deletes directories that RELEASES lacks.
    fn unregister(&self, registered: &RegisteredReleases, script: &Path) -> Result<(), PathError> {
        for directory in &self.directories {
            let to = if self.is_standalone { self.aside.clone() } else { self.aside.join(directory) };
            move_aside(&self.layout.root().join(directory), &to)?;
        }
        if self.is_standalone {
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
        if self.is_standalone {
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
    for (path, name) in standalone::entries(directory)?.into_iter().filter(|(path, _)| !path.is_symlink()) {
        if path.is_dir() {
            rescue(&path, &to.join(name))?;
        } else if !standalone::is_made_by_relupd(&path)? {
            move_aside(&path, &to.join(name))?;
        }
    }
    Ok(())
}
