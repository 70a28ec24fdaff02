//! Builds on another machine. The working tree travels as a git commit, so only changes are sent, ignored files stay
//! here, and the build there sees the same history and tags. Its ignored files, such as `_build`, stay between builds.

use crate::project::git::{self, Git};
use crate::project::tool::{Recipe, WORK, quoted};
use anyhow::{Context as _, ensure};
use flate2::read::GzDecoder;
use relupd_release::Digest;
use std::fs;
use std::io::{BufReader, Seek as _};
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// Sets `$output` to the newest match of a quoted pattern.
pub(super) fn find_output(pattern: &str) -> String {
    format!("IFS=; pattern={pattern}; output=$(ls -dt -- $pattern 2>/dev/null | head -n 1)")
}

/// Returns the directory that holds the output, at the same path as in the project.
pub(super) async fn build(
    host: &str,
    project: &Path,
    recipe: &Recipe,
    run: impl AsyncFn(Command) -> anyhow::Result<()>,
) -> anyhow::Result<PathBuf> {
    let git = Git(project);
    let (top, prefix) =
        (git.run(&["rev-parse", "--show-toplevel"])?, git.run(&["rev-parse", "--show-prefix"])?);
    ensure!(
        !Path::new(&top).join(".gitmodules").exists(),
        "submodules are not sent to {host}; hint: build with `command` and `archive` in [build] instead"
    );
    let there = format!(".cache/relupctl/{}", Digest::of(project.as_os_str().as_encoded_bytes()).short());
    let ssh = |script: &str| {
        let mut command = Command::new("ssh");
        command.args(["--", host, &format!("sh -e -c {}", quoted(script))]);
        command
    };
    let (head, snapshot) =
        (git.run(&["rev-parse", "HEAD"])?, snapshot(git).context("cannot record the working tree")?);
    run(ssh(&format!("git init -q {there} && git -C {there} config receive.shallowUpdate true"))).await?;
    let (url, reference) = (format!("{host}:{there}"), format!("{snapshot}:refs/relupd/snapshot"));
    run(git.command(&["push", "-q", "--force", "--no-verify", "--tags", &url, &reference]).into()).await?;
    let mut archive = tempfile::tempfile()?;
    let mut command = ssh(&script(&there, [&head, &snapshot], &prefix, recipe));
    command.stdout(archive.try_clone()?);
    run(command).await?;
    let received = project.join(WORK).join("received");
    let _or_absent = fs::remove_dir_all(&received);
    archive.rewind()?;
    tar::Archive::new(GzDecoder::new(BufReader::new(archive))).unpack(&received).with_context(|| {
        format!(
            "cannot unpack the release from {host}; hint: check that its shell prints nothing when it starts"
        )
    })?;
    Ok(received)
}

/// A login shell runs the build, because version managers set the path there. The compiled Erlang modules come along for
/// the names of their record fields.
fn script(
    directory: &str,
    [head, snapshot]: [&str; 2],
    prefix: &str,
    Recipe { script, output }: &Recipe,
) -> String {
    let (prefix, build) = (quoted(&format!("./{prefix}")), quoted(&format!("cd \"$1\"; set -e\n{script}")));
    format!(
        "cd {directory}; exec 9>.git/relupd.lock; flock 9
         git checkout -q --force --detach {snapshot}; git clean -qfd -e _build; git reset -q {head}
         cd {prefix}; sh -l -c {build} build \"$PWD\" >&2 9>&-
         {}; [ -n \"$output\" ] || {{ echo \"the build did not write $pattern\" >&2; exit 1; }}
         set -- \"$output\"
         [ -e mix.exs ] || for ebin in _build/prod/lib/*/ebin; do [ ! -d \"$ebin\" ] || set -- \"$@\" \"$ebin/.\"; done
         tar -cf - -- \"$@\" | gzip -1",
        find_output(&quoted(output))
    )
}

/// Commits the working tree on top of `HEAD`, without touching the index or any branch.
fn snapshot(git: Git<'_>) -> anyhow::Result<String> {
    let scratch = tempfile::tempdir()?;
    let run = |arguments: &[&str]| {
        let settings = ["-c", "user.name=relupctl", "-c", "user.email=relupctl@localhost"];
        git::output(
            git.command(&settings).args(arguments).env("GIT_INDEX_FILE", scratch.path().join("index")),
        )
    };
    run(&["read-tree", "HEAD"])?;
    run(&["add", "--all", "--", ":/", ":(exclude,glob)**/_build/**"])?;
    run(&["commit-tree", "--no-gpg-sign", "-p", "HEAD", "-m", "Working tree", &run(&["write-tree"])?])
}
