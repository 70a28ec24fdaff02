//! Tells a developer's uncommitted changes from the files that builds leave in the checkout.

use super::assets::has_digest;
use crate::files;
use crate::project::git::{ChangedFile, Git};
use crate::project::tool::WORK;
use relupd_proto::api::v1;
use relupd_release::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// What earlier builds wrote. A file that is edited afterwards no longer has its digest, and counts as a change.
type Output = BTreeMap<PathBuf, Digest>;

/// The checkout's commit, and whether the developer has changed anything since.
pub(super) fn head(project: &Path) -> anyhow::Result<v1::Commit> {
    let commit = Git(project).head()?;
    Ok(v1::Commit { dirty: !edits(project)?.is_empty(), ..commit })
}

pub(super) fn edits(project: &Path) -> anyhow::Result<BTreeSet<PathBuf>> {
    // Without a usable record, the output of builds counts as edits, which errs on the safe side.
    let record = fs::read(record_of(project)).unwrap_or_default();
    let output: Output = serde_json::from_slice(&record).unwrap_or_default();
    let is_output = |path: &Path| output.get(path).is_some_and(|written| digest(path) == Some(*written));
    let changes = Git(project).changes()?.into_iter();
    let edits = changes.filter(|file| !is_copy_of_asset(file) && !is_output(&file.path));
    Ok(edits.map(|file| file.path).collect())
}

/// Records what a build has written. It does so when it is dropped, because a failed build leaves files too.
pub(super) struct OutputRecorder<'p> {
    project: &'p Path,
    edits: BTreeSet<PathBuf>,
}

impl<'p> OutputRecorder<'p> {
    /// `None` outside a repository.
    /// Also `None` if git fails. Nothing is recorded then, so the build's output counts as edits.
    pub(super) fn start(project: &'p Path) -> Option<Self> {
        Some(Self { project, edits: edits(project).ok()? })
    }

    fn save(&self) -> anyhow::Result<()> {
        let mut output = Output::new();
        for file in Git(self.project).changes()? {
            if may_be_output(&file)
                && !self.edits.contains(&file.path)
                && let Some(digest) = digest(&file.path)
            {
                output.insert(file.path, digest);
            }
        }
        Ok(files::replace(&record_of(self.project), &serde_json::to_string(&output)?)?)
    }
}

impl Drop for OutputRecorder<'_> {
    fn drop(&mut self) {
        // Without the record, the next deploy errs on the safe side, and reports changes.
        let _unsaved = self.save();
    }
}

fn record_of(project: &Path) -> PathBuf {
    project.join(WORK).join("generated.json")
}

/// `None` if the file is deleted or unreadable. It then counts as an edit.
fn digest(path: &Path) -> Option<Digest> {
    fs::read(path).ok().map(|content| Digest::of(&content))
}

/// Developers keep working during a build, so a source file that changes meanwhile is theirs.
fn may_be_output(file: &ChangedFile) -> bool {
    const SOURCES: &[&str] =
        &["ex", "exs", "eex", "heex", "gleam", "erl", "hrl", "js", "jsx", "ts", "tsx", "css", "scss", "sql"];
    if is_static(&file.path) {
        return true;
    }
    let has_grammar = ["xrl", "yrl"].iter().any(|grammar| file.path.with_extension(grammar).is_file());
    !file.is_tracked && (has_grammar || !has_extension(&file.path, SOURCES))
}

/// Whether `mix phx.digest` has written the file. It may have been run by hand, which leaves no record.
fn is_copy_of_asset(ChangedFile { path, is_tracked }: &ChangedFile) -> bool {
    if *is_tracked || !is_static(path) {
        return false;
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_compressed = has_extension(path, &["gz", "br", "zst"]) && path.with_extension("").is_file();
    has_digest(&name) || is_compressed || name == "cache_manifest.json"
}

fn is_static(path: &Path) -> bool {
    path.ancestors().any(|directory| directory.ends_with("priv/static"))
}

fn has_extension(path: &Path, all: &[&str]) -> bool {
    path.extension().is_some_and(|extension| all.iter().any(|one| extension == *one))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    fn shell(directory: &Path, script: &str) {
        assert!(Command::new("sh").args(["-ec", script]).current_dir(directory).status().unwrap().success());
    }

    /// Whether a project in a subdirectory has changes after these scripts, of which the second runs in two builds.
    fn is_dirty(before: &str, build: &str, after: &str) -> bool {
        let repository = tempfile::tempdir().unwrap();
        let project = repository.path().join("shop");
        fs::create_dir_all(project.join(WORK)).unwrap();
        shell(&project, "mkdir -p priv/static; touch mix.exs priv/static/robots.txt priv/static/app.js");
        shell(&project, "mkdir src; touch 'src/für parser.yrl'");
        let commit =
            "git -c user.name=Developer -c user.email=developer@example.com commit --no-gpg-sign -qm First";
        shell(repository.path(), &format!("git init -q; git add -A; {commit}"));
        shell(&project, before);
        for _ in 0..2 {
            let _recorder = OutputRecorder::start(&project).unwrap();
            shell(&project, build);
        }
        shell(&project, after);
        head(&project).unwrap().dirty
    }

    #[test]
    fn the_output_of_builds_is_no_change() {
        let digest = "cd priv/static; touch robots.txt.gz robots-9e2c81b0855bbff2baa8371bc4a78186.txt";
        assert!(!is_dirty(digest, "", ""));
        assert!(!is_dirty("", digest, "rm -r _build"));
        assert!(!is_dirty("", "echo $$ >'src/für parser.erl'; echo $$ >priv/static/app.js", ""));
    }

    #[test]
    fn an_edit_before_during_or_after_a_build_is_a_change() {
        for (before, build, after) in [
            ("touch priv/static/logo.svg", "touch priv/static/logo.svg.gz", ""),
            ("touch priv/static/prices.csv.gz", "", ""),
            ("git mv mix.exs other.exs", "", ""),
            ("touch ../outside", "", ""),
            ("", "echo edited >mix.exs", ""),
            ("", "touch cart.ex", ""),
            ("", "touch src/cart.erl", ""),
            ("", "touch generated", "echo edited >generated"),
            ("", "", "rm priv/static/robots.txt"),
        ] {
            assert!(is_dirty(before, build, after), "{before}; {build}; {after}");
        }
    }
}
