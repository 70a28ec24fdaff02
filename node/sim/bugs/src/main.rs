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

/// Restores the files afterwards, because the next patch is relative to the originals.
fn add_patch(tree: &Path, patch: &Path, sources: &mut BTreeMap<PathBuf, Source>) -> anyhow::Result<()> {
    let bug = patch.file_stem().context("it has no name")?.to_string_lossy();
    let mut originals = BTreeMap::new();
    for file in read(patch)?.lines().filter_map(|line| line.strip_prefix("+++ b/")) {
        originals.insert(tree.join(file), read(&tree.join(file))?);
    }
    ensure!(!originals.is_empty(), "it changes no file; create it with `git diff`");
    let applied = Command::new("patch")
        .args(["--strip=1", "--silent", "--forward", "--no-backup-if-mismatch"])
        .current_dir(tree)
        .stdin(fs::File::open(patch)?)
        .status()
        .context("cannot run `patch`")?;
    ensure!(applied.success(), "it does not apply; rewrite it for the current code");
    for (path, original) in originals {
        let patched = read(&path)?;
        write(&path, &original)?;
        let source = match sources.entry(path.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Source::parse(&original)?),
        };
        source.add_bug(&bug, &patched).with_context(|| format!("in {}", path.display()))?;
    }
    Ok(())
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}
