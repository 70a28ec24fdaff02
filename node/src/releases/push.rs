//! Adds pushed releases to this node's store, and deletes removed ones. A push sends only the files that the store
//! lacks, so the ones that it already has must be kept until the release is registered.

use super::{NodeReleases, RequestError, record};
use crate::store::{StoreError, StoreKey};
use bytes::Bytes;
use relupd_core::ids::Digest;
use relupd_core::message;
use relupd_core::spec::DriverKind;
use relupd_core::state::app::App;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::{Origin, ReleaseId, ReleaseRecord};
use relupd_release::fit;
use relupd_release::manifest::Manifest;
use relupd_sys::clock::monotonic;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time after which an idle push is considered abandoned.
const PUSH_TIME: Duration = Duration::from_hours(1);

impl NodeReleases {
    /// Returns the manifest's files that this node lacks. Before any file is sent, rejects a release that no host could
    /// start, and a different build of a known version unless `replaces` is set.
    pub(crate) async fn missing(
        &self,
        manifest: &Manifest,
        replaces: bool,
    ) -> Result<Vec<Digest>, RequestError> {
        self.refuse_unfit(manifest)?;
        if !replaces {
            self.refuse_other(manifest).await?;
        }
        self.hold(manifest).await;
        Ok(self.store.missing_of(manifest).await?)
    }

    /// Parses the manifest of a push, which is a delta if it has a base.
    pub(crate) async fn offered(&self, bytes: &[u8], base: Option<Digest>) -> Result<Manifest, RequestError> {
        let Some(base) = base else { return Manifest::parse(bytes).map_err(RequestError::invalid) };
        self.store.manifest(base).await?.with_delta(bytes).map_err(RequestError::invalid)
    }

    /// Fetches the manifest, and with `is_consistent` all files.
    pub(crate) async fn listed(
        &self,
        release: &ReleaseId,
        is_consistent: bool,
    ) -> Result<Manifest, RequestError> {
        Ok(self.partly_fetched(release, |_| is_consistent).await?)
    }

    /// Rejects a different build of a version that the cluster already has.
    async fn refuse_other(&self, manifest: &Manifest) -> Result<(), RequestError> {
        let (state, offered) = (self.cluster.state(), manifest.digest());
        let Ok(known) = state.release(manifest.name(), manifest.version()) else { return Ok(()) };
        let is_same = [known.id.manifest, known.pushed_manifest()].contains(&offered);
        if is_same || self.is_rebuilt(known, manifest).await {
            return Ok(());
        }
        let (name, version) = (manifest.name().clone(), manifest.version().clone());
        Err(Rejection::ReleaseDiffers { name, version, present: known.id.manifest, offered }.into())
    }

    /// Rejects a release without a usable runtime system, unless its app has `driver = "restart"` and can use the
    /// host's.
    fn refuse_unfit(&self, manifest: &Manifest) -> Result<(), RequestError> {
        let runs_without = |app: &App| {
            matches!(app.spec.driver, DriverKind::Restart { .. }) && app.spec.release == *manifest.name()
        };
        if self.cluster.state().apps.values().any(runs_without) {
            return Ok(());
        }
        fit::check_runtime_system(manifest).map_err(|unfit| {
            let release = format!("{} {}", manifest.name(), manifest.version());
            let mut refusal = message!("{release} would not start on any host: {unfit}");
            if matches!(unfit, fit::UnbootableRelease::NoRuntimeSystem) {
                refusal = refusal.with_hint(
                    "remove `include_erts: false` from mix.exs, or give relx `{include_erts, true}` and `{dev_mode, false}`",
                );
            }
            RequestError::Invalid(refusal.with_hint("if its app uses `driver = \"restart\"`, apply the app's spec first"))
        })
    }

    pub(crate) async fn put(&self, digest: Digest, content: Bytes) -> Result<(), RequestError> {
        Ok(self.store.put(digest, content).await?)
    }

    /// Stores a manifest whose files are all present, and returns the record to register.
    pub(crate) async fn seal(&self, manifest: &Manifest, who: &str) -> Result<ReleaseRecord, RequestError> {
        self.hold(manifest).await;
        let missing = self.store.missing_of(manifest).await?;
        if !missing.is_empty() {
            let count = missing.len();
            return Err(RequestError::Invalid(message!(
                "{count} files of {} {} are missing on this node", manifest.name(), manifest.version();
                hint: "push again to resume the upload"
            )));
        }
        let info = self.info(manifest).await?;
        self.store.put_manifest(manifest.to_bytes().into()).await?;
        let origin = Origin { built_as: manifest.built_as(), content: manifest.content(), commit: None };
        Ok(ReleaseRecord { origin: Some(origin.into()), ..record(manifest, info, who) })
    }

    /// Returns the registered release that is another build of the same source, if any.
    pub(crate) async fn pushed_before(&self, record: &ReleaseRecord) -> Option<ReleaseId> {
        let state = self.cluster.state();
        let known = state.release(&record.id.name, &record.id.version).ok()?;
        let now =
            self.store.manifest(record.id.manifest).await.ok_or_warn("cannot read a pushed manifest")?;
        self.is_rebuilt(known, &now).await.then(|| known.id.clone())
    }

    async fn is_rebuilt(&self, known: &ReleaseRecord, now: &Manifest) -> bool {
        self.store
            .manifest(known.pushed_manifest())
            .await
            .ok_or_debug(
                "cannot read the registered release's manifest, so a push does not count as its rebuild",
            )
            .is_some_and(|before| before.content() == now.content())
    }

    /// Waits for any running sweep, and protects the release's files from later ones.
    pub(super) async fn hold(&self, manifest: &Manifest) {
        let mut pushes = self.pushes.lock().await;
        pushes.retain(|_, (seen, _)| monotonic().since(*seen) < PUSH_TIME);
        pushes.insert(manifest.digest(), (monotonic(), manifest.contents().into_keys().collect()));
    }

    /// Ends the protection of a push's files from sweeps. Call this once the release is registered in the state.
    pub(crate) async fn registered(&self, manifest: Digest) {
        self.pushes.lock().await.remove(&manifest);
    }

    /// Deletes the files of removed releases. Keeps manifests that are `placed` in a release root, or all of them if
    /// that is unknown, because they list what to delete there.
    pub(crate) async fn sweep(&self, placed: Option<BTreeSet<Digest>>) -> Result<(), StoreError> {
        let pushes = self.pushes.lock().await;
        let in_progress = pushes.iter().filter(|(_, (seen, _))| monotonic().since(*seen) < PUSH_TIME);
        let held: BTreeSet<Digest> =
            in_progress.flat_map(|(manifest, (_, files))| files.iter().chain([manifest])).copied().collect();
        let state = self.cluster.state();
        // A VM may have run hundreds of removed releases, and reading their manifests again would delay every push.
        let mut swept = self.swept.lock().await;
        swept.retain(|release| {
            state.removed_release(&release.name, &release.version).is_some()
                && placed.as_ref().is_some_and(|placed| placed.contains(&release.manifest))
        });
        let skipped = swept.iter().map(|release| release.manifest).collect();
        let is_removed =
            move |manifest: &Manifest| state.removed_release(manifest.name(), manifest.version()).is_some();
        let is_spared = move |key| match key {
            StoreKey::Manifest(digest) if placed.as_ref().is_none_or(|placed| placed.contains(&digest)) => {
                true
            }
            StoreKey::Manifest(digest) | StoreKey::Blob(digest) => held.contains(&digest),
        };
        swept.extend(self.store.sweep(skipped, is_removed, is_spared).await?);
        Ok(())
    }
}
