//! Places a release: moves its verified tree into the release root and registers it, without starting anything.

mod remove;

use crate::error::{Result, from_link};
use crate::observe::digests::ModuleDigests;
use crate::observe::observer::Observer;
use crate::root::assets;
use crate::root::disk::{self, RegisteredRelease, RegisteredReleases, ReleasesFile};
use crate::root::layout::{SCRIPT_IS_OURS, built_as, script_tree};
use crate::root::release_root::{PLACE, ReleaseRoot};
use crate::root::shared::SharedPlacement;
use crate::settings::ErlangSettings;
use crate::vm::{HandlerStatus, VmClient};
use async_trait::async_trait;
use relupd_core::Message;
use relupd_core::driver::DriverError;
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::assets::Neighbor;
use relupd_host::driver::backend::{ReleaseFiles as _, ReleaseStore, StagedRelease, Wanted};
use relupd_host::driver::removal::{MARKER, Removal, marker};
use relupd_host::files::{AtPath as _, blocking, read_optional};
use relupd_host::settings::app::AppSettings;
use relupd_host::traffic::SlotRecord;
use relupd_release::rel::Rel;
use relupd_release::{Digest, Manifest};
use relupd_sys::durable;
use relupd_sys::failure::LogFailure as _;
use std::fs;
use std::path::Path;
use std::sync::Arc;

pub(crate) struct Placer {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) start_settings: Arc<AppSettings>,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) digests: Arc<ModuleDigests>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) slots: Arc<SlotRecord>,
}

impl Placer {
    /// The content of `ROOT/bin/NAME`, which works for every version.
    fn script(&self) -> String {
        let settings = &self.settings;
        let quoted = |path: &Path| {
            let (quoter, text) = (shlex::Quoter::new().allow_nul(true), path.to_string_lossy());
            quoter.quote(&text).expect("only a NUL byte can be refused").into_owned()
        };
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
    ) -> Result<()> {
        let placing = SharedPlacement {
            layout: self.root.layout.clone(),
            name: self.settings.release.clone(),
            release: release.clone(),
            rel,
            registered: registered.clone(),
        };
        if let Some(other) = blocking(PLACE, move || placing.run()).await? {
            let reason = format!("{} already exists with different content", other.display());
            let remedy = "give the changed application or release a new version; if the directory is corrupt, \
                          delete it and plan again";
            return Err(DriverError::refused(PLACE, reason, remedy));
        }
        Ok(())
    }

    /// Makes the running VM's release handler reload RELEASES if it does not know the release yet.
    async fn notify_handler(&self, version: &ReleaseVersion) -> Result<()> {
        if self.observer.handler_knows(version).await? {
            return Ok(());
        }
        self.expect_no_trial().await?;
        self.reload_handler(PLACE).await
    }

    async fn reload_handler(&self, what: &'static str) -> Result<()> {
        if self.vm.link.boot_nonce().is_none() {
            return Ok(());
        }
        self.vm.reload_handler().await.map_err(|error| from_link(what, error))
    }

    /// Refuses during a trial: the release handler keeps `current` only in memory, so a reload would lose it.
    async fn expect_no_trial(&self) -> Result<()> {
        if self.vm.link.boot_nonce().is_none() {
            return Ok(());
        }
        let known = self.vm.releases().await.map_err(|error| from_link(PLACE, error))?;
        match known.iter().find(|release| release.status == HandlerStatus::Current) {
            None => Ok(()),
            Some(trial) => {
                let reason = format!("{} is still a trial", trial.version);
                Err(DriverError::refused(
                    PLACE,
                    reason,
                    "commit it or roll it back, then place the next release",
                ))
            }
        }
    }

    async fn staged_rel(&self, release: &StagedRelease) -> Result<Rel> {
        let name = &self.settings.release;
        let path = release.tree.join("releases").join(release.version.as_str()).join(format!("{name}.rel"));
        let read = path.clone();
        let bytes = blocking(PLACE, move || fs::read(&read).at(&read)).await?;
        let rel = Rel::parse(&bytes).map_err(|error| {
            DriverError::refused(
                PLACE,
                format!("cannot parse {}: {error}", path.display()),
                "rebuild the release",
            )
        })?;
        if &rel.name == name && rel.version == built_as(&release.tree, &release.version) {
            Ok(rel)
        } else {
            let reason = format!("{} declares release {} {}", path.display(), rel.name, rel.version);
            Err(DriverError::refused(
                PLACE,
                reason,
                "push it under the name and version that it was built with",
            ))
        }
    }
}

#[async_trait]
impl ReleaseStore for Placer {
    async fn is_placed(&self, version: &ReleaseVersion, manifest: &Digest) -> Result<bool> {
        // The preflight reports an unresponsive VM.
        Ok(self.root.placed(version, manifest).await?
            && self
                .observer
                .handler_knows(version)
                .await
                .ok_or_debug("cannot query the release handler")
                .unwrap_or(true))
    }

    async fn place(&self, release: &StagedRelease) -> Result<()> {
        if self.root.placed(&release.version, &release.manifest).await? {
            return self.notify_handler(&release.version).await;
        }
        self.mend(release).await
    }

    async fn place_for_plan(&self, release: &StagedRelease) -> Result<()> {
        // A release that is already registered is needed for more than this plan.
        if self.root.entry(&release.version).await?.is_none() {
            let (planned, version) = (self.root.planned(), release.version.clone());
            blocking(PLACE, move || planned.add(&version)).await?;
        }
        self.place(release).await
    }

    async fn carry_over(&self, releases: [(ReleaseVersion, Arc<Manifest>); 2]) -> Result<bool> {
        let layout = self.root.layout.clone();
        blocking("carry over the files that the app has created", move || {
            crate::root::created::carry_over(
                &layout,
                releases.each_ref().map(|(version, manifest)| (version, &**manifest)),
            )
        })
        .await
    }

    async fn share_assets(
        &self,
        version: &ReleaseVersion,
        manifest: Arc<Manifest>,
        neighbors: Vec<Neighbor>,
    ) -> Result<()> {
        let (layout, version, settings) =
            (self.root.layout.clone(), version.clone(), Arc::clone(&self.settings));
        blocking("share assets", move || {
            assets::share(&layout, &version, &manifest, &neighbors, &settings.writable)
        })
        .await
    }

    async fn remove_unplanned(&self, is_wanted: &Wanted) -> Result<bool> {
        self.remove_unplanned_releases(is_wanted).await
    }

    async fn remove(&self, version: &ReleaseVersion, manifest: Digest) -> Result<Removal> {
        let Ok(_alone) = self.observer.observing.try_write() else { return Ok(Removal::Later) };
        self.remove_release(version, manifest).await
    }

    /// Places a release even if it was placed before.
    async fn mend(&self, release: &StagedRelease) -> Result<()> {
        let disk = self.root.read_disk().await?;
        if let (ReleasesFile::Absent, Some(permanent)) = (&disk.registered, disk.permanent.target()) {
            // A release was unpacked manually.
            self.root.rebuild_releases_file(PLACE, &disk, &permanent.release).await?;
        }
        let registered = self.root.read_disk().await?.registered.releases();
        let registered = registered.map_err(|reason| {
            DriverError::refused(PLACE, Message::from_line(&reason).text, "repair the node first")
        })?;
        let no_trial = self.expect_no_trial().await;
        // A VM that hangs must still get its fix. If it responds again, `is_placed` notices that it lacks the release.
        let hangs = matches!(no_trial, Err(DriverError::TimedOut { .. })) && disk.trial.target().is_none();
        let is_trial = match no_trial {
            Ok(()) => false,
            Err(_) if hangs => false,
            // The release handler still knows a deleted release, so it need not reload RELEASES.
            Err(_) if self.root.is_deleted(&release.version).await? => true,
            Err(error) => return Err(error),
        };
        let rel = self.staged_rel(release).await?;
        let entry = RegisteredRelease::unpacked(&rel);
        // A release that relupd did not unpack has no marker, and still needs its own start script.
        let view = self.root.layout.release(&release.version);
        let directory = view.clone();
        let is_ours = blocking(PLACE, move || {
            Ok(disk::has_entry(&directory.join(MARKER))? || script_tree(&directory).is_dir())
        })
        .await?;
        let directory = view.clone();
        let is_there = blocking(PLACE, move || disk::has_entry(&directory)).await?;
        // The content of a version that has run never changes, so its tree is trusted without the marker.
        let is_known =
            |entry: &RegisteredRelease| is_ours || (!is_there && (is_trial || !entry.is_unpacked()));
        let is_registered = registered.entry(&release.version).is_some_and(is_known);
        // A release with shared libraries keeps that layout. If all its files are gone, its layout is unknown.
        let stays = is_registered
            && is_there
            && !self.root.layout.tree(&release.version).is_standalone(&self.root.layout);
        if release.whole && !stays {
            // A version that was never permanent may have new content, after `--replace` or after it was removed.
            let marked = blocking(PLACE, move || marker(&view)).await?;
            let is_replaced = marked.is_some_and(|marked| marked != release.manifest)
                && registered.entry(&release.version).is_some_and(RegisteredRelease::is_unpacked);
            let is_registered = is_registered && !is_replaced;
            if is_replaced {
                self.digests.forget(|_| true).await;
            }
            let (layout, release, erts) = (self.root.layout.clone(), release.clone(), rel.erts);
            let (script, content, placement) =
                (layout.script(&self.settings.release), self.script(), self.root.placement());
            blocking(PLACE, move || {
                placement.place(&layout, &release, &erts, is_registered)?;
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
        let layout = self.root.layout.clone();
        blocking(PLACE, move || disk::write_releases_file(&layout, &registered)).await?;
        if is_stale && !hangs && !is_trial {
            return self.reload_handler(PLACE).await;
        }
        if hangs { Ok(()) } else { self.notify_handler(&release.version).await }
    }
}
