//! `relupd-sim-bugs TREE PATCH...`: adds every patch to the sources in `TREE`, each behind a switch. A program built
//! from them has the bug that `RELUPD_BUG` names, and no other.

mod source;

use anyhow::{Context as _, ensure};
use source::Source;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args_os().skip(1).map(PathBuf::from);
    let tree = arguments.next().context("usage: relupd-sim-bugs TREE PATCH...")?;
    let mut sources = BTreeMap::new();
    for patch in arguments {
        add_patch(&tree, &patch, &mut sources).with_context(|| format!("cannot add {}", patch.display()))?;
    }
    sources.into_iter().try_for_each(|(path, source)| write(&path, &source.render()))
}

/// Patches copies of the files, because the next patch is also relative to the originals.
fn add_patch(tree: &Path, patch: &Path, sources: &mut BTreeMap<PathBuf, Source>) -> anyhow::Result<()> {
    let bug = patch.file_stem().context("it has no name")?.to_string_lossy();
    let (diff, copies) = (read(patch)?, tempfile::tempdir()?);
    let mut originals = BTreeMap::new();
    for file in diff.lines().filter_map(|line| line.strip_prefix("+++ b/")?.split('\t').next()) {
        let (original, copy) = (read(&tree.join(file))?, copies.path().join(file));
        fs::create_dir_all(copy.parent().unwrap_or(copies.path()))?;
        write(&copy, &original)?;
        originals.insert(file, original);
    }
    ensure!(!originals.is_empty(), "it changes no file; create it with `git diff`");
    let applied = Command::new("patch")
        .args(["--strip=1", "--silent", "--forward", "--batch"])
        .current_dir(&copies)
        .stdin(fs::File::open(patch)?)
        .status()
        .context("cannot run `patch`")?;
    ensure!(applied.success(), "it does not apply; rewrite it for the current code");
    for (file, original) in originals {
        let patched = read(&copies.path().join(file))?;
        let source = match sources.entry(tree.join(file)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Source::parse(&original)?),
        };
        source.add_bug(&bug, &patched).with_context(|| format!("in {file}"))?;
    }
    Ok(())
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One patch that cannot be merged would keep all bugs from running.
    #[test]
    fn every_patch_can_be_merged() {
        let bugs = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut sources = BTreeMap::new();
        let files = fs::read_dir(bugs).unwrap().map(|entry| entry.unwrap().path());
        for patch in files.filter(|path| path.extension().is_some_and(|extension| extension == "patch")) {
            let added = add_patch(&bugs.join("../../.."), &patch, &mut sources);
            assert!(added.is_ok(), "{}: {added:?}", patch.display());
        }
        assert!(!sources.is_empty());
    }
}
