//! Finds the files in a release that git ignores. They exist only in this checkout, and are often uploads or keys.

use super::assets::has_digest;
use crate::output::human;
use crate::project::git::Git;
use relupd_core::message;
use relupd_core::risk::{Risk, RiskKind};
use relupd_release::Digest;
use relupd_release::manifest::{EntryKind, Manifest};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Directories that hold nothing but the output and the downloads of tools.
const OF_TOOLS: [&str; 8] =
    ["_build", "_rel", "_checkouts", "deps", "ebin", "node_modules", ".elixir_ls", ".git"];

const SHOWN: usize = 5;

/// `output` is what the build wrote, and `began` is when it started.
pub(super) fn files(
    project: &Path,
    output: &Path,
    release: &Manifest,
    began: SystemTime,
) -> BTreeSet<PathBuf> {
    let shipped = BTreeSet::from_iter(release.entries().iter().filter_map(|entry| match entry.kind {
        EntryKind::File { size, digest, .. } => Some((entry.path.file_name(), size, digest)),
        EntryKind::Symlink { .. } | EntryKind::Directory => None,
    }));
    let candidates = BTreeSet::from_iter(shipped.iter().map(|(name, size, _)| (*name, *size)));
    let is_shipped = |path: &Path, found: &fs::Metadata| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        candidates.contains(&(name, found.len()))
            && fs::read(path)
                .is_ok_and(|content| shipped.contains(&(name, found.len(), Digest::of(&content))))
    };
    let mut pending = ignored_paths(project);
    let mut files = BTreeSet::new();
    while let Some(relative) = pending.pop() {
        let path = project.join(&relative);
        let Ok(found) = path.metadata() else { continue };
        if is_generated(&relative) || path == output {
            continue;
        } else if found.is_dir() && !path.is_symlink() {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            pending.extend(entries.map(|entry| relative.join(entry.file_name())));
        } else if found.is_file() && found.modified().is_ok_and(|at| at < began) && is_shipped(&path, &found)
        {
            files.insert(relative);
        }
    }
    files
}

/// Files and whole directories, including those in submodules.
fn ignored_paths(repository: &Path) -> Vec<PathBuf> {
    // Git fails outside a repository.
    let list = |options| Git(repository).files(options).unwrap_or_default();
    let mut paths = list(&["--others", "--ignored", "--exclude-standard", "--directory"]);
    for submodule in list(&["--cached"]) {
        let inner = repository.join(&submodule);
        if !inner.is_symlink() && inner.join(".git").exists() {
            paths.extend(ignored_paths(&inner).into_iter().map(|path| submodule.join(path)));
        }
    }
    paths
}

/// What a build makes, even if it had no need to make it again this time.
fn is_generated(path: &Path) -> bool {
    let (text, name) = (path.to_string_lossy(), path.file_name().unwrap_or_default().to_string_lossy());
    let has_extension =
        |all: &[&str]| path.extension().is_some_and(|extension| all.iter().any(|one| extension == *one));
    let is_asset = has_digest(&name) || has_extension(&["gz", "br", "zst"]) || name == "cache_manifest.json";
    path.iter().any(|part| OF_TOOLS.iter().any(|tool| part == *tool))
        || has_extension(&["so", "beam"])
        || text.contains("priv/static/assets/")
        || (text.contains("priv/static/") && is_asset)
}

pub(crate) fn risk(files: &BTreeSet<PathBuf>) -> Option<Risk> {
    let names = Vec::from_iter(files.iter().take(SHOWN).map(|file| file.display().to_string())).join(", ");
    let more = if files.len() > SHOWN { ", ..." } else { "" };
    (!files.is_empty()).then(|| {
        let what = message!(
            "the release has {} that git ignores, which may be private: {names}{more}", human::count(files.len(), "file");
            hint: "move such files out of the project, or list them in `build.ships` if the app needs them"
        );
        Risk::new(RiskKind::IgnoredFiles, what)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assets_and_compiled_files_are_generated_and_uploads_are_not() {
        for (path, expected) in [
            ("apps/web/priv/static/assets/app.js", true),
            ("priv/static/logo-06a11be1f2cdde2c851763d00bdd2e80.svg", true),
            ("priv/static/robots.txt.gz", true),
            ("priv/nif.so", true),
            ("assets/node_modules", true),
            ("priv/static/uploads/photo.png", false),
            ("priv/dump.sql.gz", false),
            ("rel/overlays/etc/key.pem", false),
        ] {
            assert_eq!(is_generated(Path::new(path)), expected, "{path}");
        }
    }
}
