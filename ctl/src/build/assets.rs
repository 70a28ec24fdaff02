//! Leaves the copies of a deleted static file out of a release. `mix phx.digest` writes compressed and digested copies into
//! the project, and never deletes them, so Phoenix would keep serving the file.

use relupd_release::manifest::Manifest;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

const COMPRESSED: [&str; 4] = ["", ".gz", ".br", ".zst"];

/// A `cache_manifest.json`.
#[derive(Deserialize)]
struct AssetList {
    /// By the name of each digested copy.
    digests: BTreeMap<String, Asset>,
}

#[derive(Deserialize)]
struct Asset {
    logical_path: String,
}

/// `lists` has the content of each `cache_manifest.json`, by its directory in the release.
pub(super) fn without_deleted(
    release: &Manifest,
    lists: &BTreeMap<String, Vec<u8>>,
) -> anyhow::Result<Manifest> {
    let exists = |path: &str| release.entry(path).is_some();
    let stale = BTreeSet::from_iter(
        lists.iter().flat_map(|(directory, list)| copies_of_deleted(directory, list, exists)),
    );
    let kept = release.entries().iter().filter(|entry| !stale.contains(entry.path.as_str()));
    Ok(Manifest::new(release.name().clone(), release.version().clone(), kept.cloned().collect())?)
}

/// Whether a file's name is that of a digested copy.
pub(super) fn has_digest(name: &str) -> bool {
    name.split(['-', '.']).any(|part| part.len() == 32 && part.bytes().all(|b| b.is_ascii_hexdigit()))
}

fn copies_of_deleted(directory: &str, list: &[u8], exists: impl Fn(&str) -> bool) -> Vec<String> {
    let Ok(AssetList { digests }) = serde_json::from_slice(list) else { return Vec::new() };
    let deleted =
        digests.into_iter().filter(|(_, asset)| !exists(&format!("{directory}/{}", asset.logical_path)));
    let names = deleted.flat_map(|(digested, asset)| [digested, asset.logical_path]);
    names.flat_map(|name| COMPRESSED.map(|extension| format!("{directory}/{name}{extension}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_copies_of_a_deleted_file_are_stale() {
        let list = br#"{"digests": {"leak-1.txt": {"logical_path": "leak.txt", "size": 1},
            "app-1.css": {"logical_path": "app.css"}, "app-2.css": {"logical_path": "app.css"}}}"#;
        let stale = copies_of_deleted("static", list, |path| path == "static/app.css");
        for copy in ["static/leak.txt.gz", "static/leak-1.txt", "static/leak-1.txt.gz"] {
            assert!(stale.iter().any(|path| path == copy), "{copy}");
        }
        assert!(stale.iter().all(|path| path.contains("leak")), "{stale:?}");
    }
}
