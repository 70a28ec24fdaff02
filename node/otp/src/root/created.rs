//! Carries the files that an app has created in its release over to another release.
//!
//! They become hard links, which appear atomically, need no space, and outlive the release that they came from. Only an
//! app that may write to its release has any, so under systemd this finds nothing.

use super::layout::Layout;
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::assets::{self, is_direct};
use relupd_host::files::{AtPath as _, PathError, entries};
use relupd_release::manifest::Manifest;
use relupd_sys::durable;
use std::fs;
use std::path::Path;

/// Gives the `priv` directories of `to` what those of `from` have beyond its manifest. A file that `to` ships wins.
pub(crate) fn carry_over(
    layout: &Layout,
    [from, to]: [(&ReleaseVersion, &Manifest); 2],
) -> Result<(), PathError> {
    let (source, target) = (layout.tree(from.0), layout.tree(to.0));
    let successors = Vec::from_iter(libraries(to.1));
    for library in libraries(from.1) {
        let Some(next) = successors.iter().find(|next| application(next) == application(library)) else {
            continue;
        };
        let (old, new) = (source.root().join(library), target.root().join(next));
        if old == new {
            continue;
        }
        let shared = assets::read_list(&old)?;
        for name in files_below(&old, "priv")? {
            let is_shipped = from
                .1
                .entry(&format!("{library}/{name}"))
                .or(to.1.entry(&format!("{next}/{name}")))
                .is_some();
            if !is_shipped && !shared.iter().any(|asset| asset.as_str() == name) && is_direct(&new, &name) {
                link_if_newer(&old.join(&name), &new, &name)?;
            }
        }
    }
    Ok(())
}

/// The directories of a release's applications, such as `lib/shop-1.0.0`.
fn libraries(manifest: &Manifest) -> impl Iterator<Item = &str> {
    let resources =
        manifest.entries().iter().map(|entry| entry.path.as_str()).filter(|path| path.ends_with(".app"));
    resources
        .filter_map(|path| Some(path.rsplit_once("/ebin/")?.0))
        .filter(|library| library.starts_with("lib/"))
}

fn application(library: &str) -> &str {
    library.split_once('-').map_or(library, |(name, _)| name)
}

/// The regular files below `directory` in `base`, relative to `base`. Links lead to the app's own directory.
fn files_below(base: &Path, directory: &str) -> Result<Vec<String>, PathError> {
    let (mut files, mut open) =
        (Vec::new(), Vec::from_iter(is_direct(base, directory).then(|| directory.to_owned())));
    while let Some(directory) = open.pop() {
        for entry in entries(&base.join(&directory))? {
            let name = format!("{directory}/{}", entry.file_name().display());
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => open.push(name),
                Ok(kind) if kind.is_file() => files.push(name),
                Ok(_) | Err(_) => {}
            }
        }
    }
    Ok(files)
}

/// The app may have replaced the file in either release since it was last carried over.
fn link_if_newer(source: &Path, directory: &Path, name: &str) -> Result<(), PathError> {
    let (target, modified) =
        (directory.join(name), |path: &Path| path.metadata().and_then(|found| found.modified()).ok());
    // A file that the app has just deleted has no time, and so is not newer.
    if modified(source) <= modified(&target) {
        return Ok(());
    }
    let parent = target.parent().unwrap_or(directory);
    fs::create_dir_all(parent).at(parent)?;
    let temporary = directory.join(".relupd-carried");
    durable::remove_if_exists(&temporary).at(&temporary)?;
    if durable::if_found(fs::hard_link(source, &temporary)).at(source)?.is_some() {
        fs::rename(&temporary, &target).at(&target)?;
        fs::File::open(parent).and_then(|parent| parent.sync_all()).at(parent)?;
    }
    Ok(())
}
