//! Compares releases by their placed files, in place of the daemon's store.

use async_trait::async_trait;
use relupd_analysis::{BuildInfo, Changes, Release, Upgrade};
use relupd_core::ids::{Digest, ReleaseVersion};
use relupd_otp::relup::comparisons::{ComparisonError, Comparisons};
use relupd_release::manifest::{EntryKind, Manifest, ManifestEntry, Mode};
use relupd_release::relup::Scripts;
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub(crate) struct PlacedReleases {
    pub(crate) root: PathBuf,
}

type Contents = HashMap<Digest, Vec<u8>>;

impl PlacedReleases {
    fn manifest(&self, version: &ReleaseVersion, contents: &mut Contents) -> Manifest {
        let own = self.root.join("versions").join(version.as_str());
        let (tree, mut entries) = (if own.exists() { &own } else { &self.root }, Vec::new());
        for directory in ["lib".to_owned(), format!("releases/{version}")] {
            add(tree, Path::new(&directory), &mut entries, contents);
        }
        let rel = entries.iter().filter_map(|entry| entry.path.file_name().strip_suffix(".rel"));
        let name = rel.filter(|name| !name.starts_with("start_")).min_by_key(|name| name.len()).unwrap();
        Manifest::new(name.parse().unwrap(), version.clone(), entries.clone()).unwrap()
    }
}

fn add(tree: &Path, path: &Path, entries: &mut Vec<ManifestEntry>, contents: &mut Contents) {
    let found = fs::symlink_metadata(tree.join(path)).unwrap();
    if found.is_dir() {
        for entry in fs::read_dir(tree.join(path)).unwrap() {
            add(tree, &path.join(entry.unwrap().file_name()), entries, contents);
        }
    } else if found.is_file() {
        let content = fs::read(tree.join(path)).unwrap();
        let (digest, size) = (Digest::of(&content), found.len());
        let kind = EntryKind::File { mode: Mode::from_bits(0o644), size, digest };
        entries.push(ManifestEntry { path: path.to_str().unwrap().parse().unwrap(), kind });
        contents.insert(digest, content);
    }
}

#[async_trait]
impl Comparisons for PlacedReleases {
    async fn derived(&self, _: [&ReleaseVersion; 2]) -> Result<Option<Upgrade>, ComparisonError> {
        Ok(None)
    }

    async fn start_alike(&self, _: [&ReleaseVersion; 2]) -> bool {
        false
    }

    async fn shipped(
        &self,
        versions: [&ReleaseVersion; 2],
        scripts: &Scripts,
    ) -> Result<Changes, ComparisonError> {
        let (build, mut contents) = (BuildInfo::default(), Contents::new());
        let manifests = versions.map(|version| self.manifest(version, &mut contents));
        let mut read = |entry: &ManifestEntry| match &entry.kind {
            EntryKind::File { digest, .. } => Ok(contents[digest].clone()),
            EntryKind::Directory | EntryKind::Symlink { .. } => Err(std::io::ErrorKind::InvalidInput.into()),
        };
        let releases = manifests.each_ref().map(|manifest| Release { manifest, build: &build });
        // The driver renders the configuration into these trees, so it always seems to differ.
        Ok(Changes { warnings: Vec::new(), ..Changes::shipped(releases, scripts, &mut read)? })
    }
}
