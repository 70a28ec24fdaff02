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
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

/// In an application's directory, this lists the created files that it had when they were last carried from or to it.
const LIST: &str = ".relupd-carried";

/// Gives the `priv` directories of `to` what those of `from` have beyond its manifest. A file that `to` ships wins.
/// Returns whether there is any such file.
pub(crate) fn carry_over(
    layout: &Layout,
    [from, to]: [(&ReleaseVersion, &Manifest); 2],
) -> Result<bool, PathError> {
    let (source, target) = (layout.tree(from.0), layout.tree(to.0));
    let successors = Vec::from_iter(libraries(to.1));
    let mut has_files = false;
    for library in libraries(from.1) {
        let Some(next) = successors.iter().find(|next| application(next) == application(library)) else {
            continue;
        };
        let (old, new) = (source.root().join(library), target.root().join(next));
        let is_shipped = |name: &str| {
            from.1.entry(&format!("{library}/{name}")).or(to.1.entry(&format!("{next}/{name}"))).is_some()
        };
        has_files |= old != new && carry_directory(&old, &new, is_shipped)?;
    }
    Ok(has_files)
}

fn carry_directory(old: &Path, new: &Path, is_shipped: impl Fn(&str) -> bool) -> Result<bool, PathError> {
    let carried = &read_list(old)? & &read_list(new)?;
    for name in carried.iter().filter(|name| is_direct(old, name) && is_direct(new, name)) {
        repeat_deletion(name, old, new)?;
        repeat_deletion(name, new, old)?;
    }
    let assets = assets::read_list(old)?;
    let is_created = |name: &String| {
        !is_shipped(name) && !assets.iter().any(|asset| asset.as_str() == name) && is_direct(new, name)
    };
    let created = BTreeSet::from_iter(files_below(old, "priv")?.into_iter().filter(is_created));
    for name in &created {
        link_if_newer(&old.join(name), new, name)?;
    }
    if !created.is_empty() || !carried.is_empty() {
        let text = String::from_iter(created.iter().flat_map(|name| [name, "\0"]));
        for list in [old.join(LIST), new.join(LIST)] {
            durable::replace(&list, text.as_bytes(), 0o600).at(&list)?;
        }
    }
    Ok(!created.is_empty())
}

fn read_list(directory: &Path) -> Result<BTreeSet<String>, PathError> {
    let list = directory.join(LIST);
    let text = durable::if_found(fs::read_to_string(&list)).at(&list)?.unwrap_or_default();
    // The app may have written the list.
    let is_below_priv = |name: &&str| name.starts_with("priv/") && name.split('/').all(|part| part != "..");
    Ok(text.split('\0').filter(is_below_priv).map(str::to_owned).collect())
}

/// Deletes a file that both directories had, if the app has deleted it in the first and has not written it in the other.
fn repeat_deletion(name: &str, first: &Path, other: &Path) -> Result<(), PathError> {
    let copy = other.join(name);
    if !first.join(name).exists() && modified(&copy) <= modified(&other.join(LIST)) {
        durable::remove_if_exists(&copy).at(&copy)?;
    }
    Ok(())
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|found| found.modified()).ok()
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
    let target = directory.join(name);
    // A file that the app has just deleted has no time, and so is not newer.
    if modified(source) <= modified(&target) {
        return Ok(());
    }
    let parent = target.parent().unwrap_or(directory);
    fs::create_dir_all(parent).at(parent)?;
    let temporary = directory.join(".relupd-carrying");
    durable::remove_if_exists(&temporary).at(&temporary)?;
    if durable::if_found(fs::hard_link(source, &temporary)).at(source)?.is_some() {
        fs::rename(&temporary, &target).at(&target)?;
        fs::File::open(parent).and_then(|parent| parent.sync_all()).at(parent)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_the_app_has_deleted_in_either_release_does_not_come_back() {
        let home = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| home.path().join(name));
        for directory in [&old, &new] {
            fs::create_dir_all(directory.join("priv")).unwrap();
        }
        for name in ["kept", "early", "late", "shipped"] {
            fs::write(old.join("priv").join(name), name).unwrap();
        }
        let carry = |from, to| carry_directory(from, to, |name| name == "priv/shipped").unwrap();
        let names = |directory| BTreeSet::from_iter(files_below(directory, "priv").unwrap());
        assert!(carry(&old, &new));
        assert_eq!(names(&new), ["priv/early", "priv/kept", "priv/late"].map(str::to_owned).into());

        fs::remove_file(new.join("priv/early")).unwrap();
        carry(&old, &new);
        fs::remove_file(new.join("priv/late")).unwrap();
        carry(&new, &old);
        assert_eq!(names(&new), ["priv/kept".to_owned()].into());
        assert_eq!(names(&old), ["priv/kept", "priv/shipped"].map(str::to_owned).into());
    }
}
