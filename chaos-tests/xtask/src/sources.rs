//! Asks git what a run checks.

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

/// Digests of the files, whether or not they are committed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digests {
    /// Everything but the pages.
    pub(crate) sources: String,
    pub(crate) pages: String,
}

impl Digests {
    pub(crate) fn read(root: &Path) -> anyhow::Result<Self> {
        let mut sources = blake3::Hasher::new();
        let mut pages = blake3::Hasher::new();
        for file in files(root, &[])? {
            let hasher = if is_page(&file) { &mut pages } else { &mut sources };
            let line = describe(&root.join(&file)).with_context(|| format!("cannot read {file}"))?;
            hasher.update(format!("{file} {line}\n").as_bytes());
        }
        let short = |hasher: blake3::Hasher| hasher.finalize().to_hex()[..12].to_owned();
        Ok(Self { sources: short(sources), pages: short(pages) })
    }
}

/// The examples in `docs` are not pages, because the package contains them.
fn is_page(file: &str) -> bool {
    let is_in_manual = file.starts_with("docs/") || !file.contains('/') || file.ends_with("/README.md");
    file.starts_with("docs/images/") || (is_in_manual && file.ends_with(".md"))
}

fn describe(path: &Path) -> anyhow::Result<String> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_symlink() {
        return Ok(format!("-> {}", fs::read_link(path)?.display()));
    }
    // A repository inside this one is listed as a directory.
    if metadata.is_dir() {
        return Ok(String::new());
    }
    let is_executable = metadata.permissions().mode() & 0o100 != 0;
    Ok(format!("{is_executable} {}", blake3::hash(&fs::read(path)?)))
}

/// The files that git tracks or would track, and that match one of these pathspecs, if there are any.
pub(crate) fn files(root: &Path, pathspecs: &[&str]) -> anyhow::Result<Vec<String>> {
    let command = ["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--"];
    let mut files = paths(&git(root, &[&command, pathspecs].concat())?);
    let is_deleted = |file: &str| {
        fs::symlink_metadata(root.join(file)).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    files.retain(|file| !is_deleted(file));
    files.sort();
    Ok(files)
}

/// The names of a directory's files with this extension, without it.
pub(crate) fn names_in(root: &Path, directory: &str, extension: &str) -> anyhow::Result<Vec<String>> {
    let files = files(root, &[&format!(":(glob){directory}/*.{extension}")])?;
    let names = files.iter().filter_map(|file| Path::new(file).file_stem()?.to_str());
    Ok(names.map(str::to_owned).collect())
}

/// The files with uncommitted changes. If there are none, those of the last commit.
pub(crate) fn changed_files(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut changed = paths(&git(root, &["diff", "-z", "--name-only", "--no-renames", "HEAD"])?);
    changed.extend(paths(&git(root, &["ls-files", "-z", "--others", "--exclude-standard"])?));
    if changed.is_empty() {
        changed =
            paths(&git(root, &["show", "-z", "--name-only", "--no-renames", "--first-parent", "--format="])?);
    }
    Ok(changed)
}

/// The commit's name, which ends in `-dirty` if there are uncommitted changes.
pub(crate) fn commit(root: &Path) -> anyhow::Result<String> {
    Ok(git(root, &["describe", "--always", "--dirty", "--abbrev=12"])?.trim().to_owned())
}

pub(crate) fn require_history(root: &Path) -> anyhow::Result<()> {
    let is_shallow = git(root, &["rev-parse", "--is-shallow-repository"])?.trim() == "true";
    ensure!(
        !is_shallow,
        "the previous release is built from its commit, so run `git fetch --unshallow` first"
    );
    Ok(())
}

fn paths(output: &str) -> Vec<String> {
    output.split_terminator('\0').map(str::to_owned).collect()
}

fn git(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new("git").args(arguments).current_dir(root).output().context("cannot run git")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "this check needs a git checkout, but `git {}` failed: {}",
        arguments[0],
        error.trim()
    );
    String::from_utf8(output.stdout).context("a file's name is not UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_the_programs_or_the_tests_contain_are_not_pages() {
        for page in ["README.md", "docs/guides/ci.md", "docs/images/app.png", "node/sim/bugs/README.md"] {
            assert!(is_page(page), "{page}");
        }
        for source in ["Makefile", "docs/examples/app.toml", "ctl/src/help.md"] {
            assert!(!is_page(source), "{source}");
        }
    }
}
