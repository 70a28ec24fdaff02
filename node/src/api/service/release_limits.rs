//! All apps share the store, in which a digest finds any file. These checks keep a limited key to its own releases.

use crate::api::context::ApiContext;
use crate::api::error::refused;
use relupd_core::ids::{AppName, Digest};
use relupd_core::message;
use relupd_release::manifest::Manifest;
use std::collections::BTreeSet;
use tonic::Status;

/// The only apps that may run a release that the caller pushes. Empty if the caller's key is not limited.
pub(super) fn users(context: &ApiContext, release: &Manifest) -> Result<BTreeSet<AppName>, Status> {
    let Some(key) = context.limited_key() else { return Ok(BTreeSet::new()) };
    let state = context.local_state()?;
    let users = state.apps.values().filter(|app| app.spec.release == *release.name());
    let users = BTreeSet::from_iter(users.map(|app| app.name().clone()));
    if users.is_empty() {
        return Err(key.refusal(format!("push releases named {}", release.name())).into());
    }
    Ok(users)
}

/// Fails if the release is not for the caller's apps, or if its version is that of a release which the caller cannot see.
pub(super) fn expect_version(context: &ApiContext, release: &Manifest) -> Result<(), Status> {
    users(context, release)?;
    let name = release.name();
    let version = release.version();
    let is_visible = context.local_state()?.release(name, version).is_ok();
    let exists = context.member()?.cluster.state().release(name, version).is_ok();
    if context.limited_key().is_some() && exists && !is_visible {
        return Err(refused(message!(
            "another app has a release with version {version}"; hint: "`relupctl deploy` chooses a free version"
        )));
    }
    Ok(())
}

/// A manifest may be sent as the difference from another one.
pub(super) fn expect_base(context: &ApiContext, base: &Digest) -> Result<(), Status> {
    let Some(key) = context.limited_key() else { return Ok(()) };
    let state = context.local_state()?;
    let mut visible = state.releases.values().flat_map(|versions| versions.values());
    if visible.any(|record| [record.id.manifest, record.pushed_manifest()].contains(base)) {
        return Ok(());
    }
    Err(key.refusal("read the releases of other apps").into())
}

/// Only `deploy --from` reads files, and only those of a release that an app is committed to.
pub(super) async fn expect_file(context: &ApiContext, digest: &Digest) -> Result<(), Status> {
    let Some(key) = context.limited_key() else { return Ok(()) };
    let state = context.local_state()?;
    let member = context.member()?;
    for current in state.apps.values().filter_map(|app| app.current.as_ref()) {
        let listed = member.releases.listed(&current.release(), false).await;
        if listed.map_err(|error| context.status(error))?.contents().contains_key(digest) {
            return Ok(());
        }
    }
    Err(key.refusal("read files that its apps do not run").into())
}
