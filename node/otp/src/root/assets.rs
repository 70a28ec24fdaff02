//! Gives a placed release the digested assets of its neighbors in a rollout.

use crate::root::layout::Layout;
use crate::root::writable::all_matches;
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::assets::{self, Neighbor, NeighborFiles, is_direct};
use relupd_host::files::PathError;
use relupd_release::Manifest;
use relupd_release::assets::to_share;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub(crate) fn share(
    layout: &Layout,
    version: &ReleaseVersion,
    manifest: &Manifest,
    neighbors: &[Neighbor],
    writable: &BTreeSet<String>,
) -> Result<(), PathError> {
    let tree = layout.tree(version);
    // A path that has just become writable is not a link yet, and its content is about to be merged into the app's data.
    let writable = all_matches(tree.root(), writable)?;
    let root_of = |neighbor: &Neighbor| match &neighbor.files {
        NeighborFiles::Placed => Some(layout.tree(&neighbor.version).root().to_owned()),
        NeighborFiles::Staged(root) => Some(root.clone()),
        NeighborFiles::Absent => None,
    };
    let roots = Vec::from_iter(neighbors.iter().map(root_of));
    let manifests = Vec::from_iter(neighbors.iter().map(|neighbor| &*neighbor.manifest));
    let mut result = Ok(());
    for (directory, shared) in to_share(manifest, &manifests) {
        let library = format!("lib/{directory}");
        let mut wanted: BTreeMap<&str, Option<PathBuf>> = BTreeMap::new();
        for (index, asset) in shared {
            if !writable.iter().any(|path| Path::new(&library).join(asset.name).starts_with(path)) {
                let root = roots[index].as_ref().filter(|root| is_direct(root, asset.path.as_str()));
                let source = wanted.entry(asset.name).or_default();
                *source = source.take().or_else(|| root.map(|root| asset.path.below(root)));
            }
        }
        let directory = tree.root().join(&library);
        if directory.is_dir() && is_direct(tree.root(), &library) {
            result = result.and(assets::share(&directory, &wanted));
        }
    }
    result
}
