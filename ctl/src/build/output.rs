//! Tells the output of a build from that of earlier ones. A command can fail and still exit with 0, as before `| tee`.

use crate::error::Context as _;
use crate::project::tool::{Recipe, WORK};
use relupd_core::Message;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// A shell script, because a build host runs it too.
pub(super) const SCRIPT: &str = include_str!("output.sh");

/// Where an earlier release directory is moved. Empty if it has to stay, because a relup is made from the versions in it.
pub(super) fn aside(recipe: &Recipe) -> String {
    let is_own = recipe.output.starts_with(WORK);
    let makes_relup = recipe.script.split(|c: char| !c.is_alphanumeric()).any(|word| word == "relup");
    if is_own || makes_relup {
        return String::new();
    }
    format!("{WORK}/previous")
}

/// Records what matches the recipe's pattern before the build.
pub(super) async fn record(directory: &Path, recipe: &Recipe) -> anyhow::Result<OsString> {
    run(directory, recipe, "before", aside(recipe).into()).await
}

pub(super) async fn written_since(
    directory: &Path,
    recipe: &Recipe,
    record: OsString,
) -> anyhow::Result<PathBuf> {
    Ok(directory.join(run(directory, recipe, "after", record).await.context("nothing was deployed")?))
}

async fn run(directory: &Path, recipe: &Recipe, step: &str, argument: OsString) -> anyhow::Result<OsString> {
    let mut command = Command::new("sh");
    command.args(["-c", SCRIPT, "sh", step, &recipe.output]).arg(argument).current_dir(directory);
    let ran = command.output().await.context("cannot run sh")?;
    anyhow::ensure!(ran.status.success(), Message::from_line(String::from_utf8_lossy(&ran.stderr).trim()));
    Ok(OsString::from_vec(ran.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASE: &str =
        "mkdir -p out/releases/1; echo 1 >out/releases/start_erl.data; echo >out/releases/1/shop.rel";

    /// Runs `earlier`, and then `script` as the build. Returns the output with the names in it, or the error.
    async fn output(earlier: &str, script: &str, pattern: &str) -> String {
        let project = tempfile::tempdir().unwrap();
        let run = async |script: &str| {
            let ran = Command::new("sh").args(["-ec", script]).current_dir(&project).output().await.unwrap();
            assert!(ran.status.success(), "{script}: {ran:?}");
            String::from_utf8(ran.stdout).unwrap()
        };
        run(earlier).await;
        let recipe = Recipe { script: script.to_owned(), output: pattern.to_owned() };
        let before = record(project.path(), &recipe).await.unwrap();
        run(script).await;
        match written_since(project.path(), &recipe, before).await {
            Ok(path) => run(&format!("ls '{}'", path.strip_prefix(&project).unwrap().display())).await,
            Err(error) => format!("{error:#}"),
        }
    }

    #[tokio::test]
    async fn only_an_archive_that_the_build_wrote_is_taken() {
        let old = "touch -t 200001010000";
        for (earlier, script, expected) in [
            ("touch 'a 1.tgz'", "false | tee log", "a 1.tgz is from an earlier build"),
            ("touch real; ln -s real 'a 1.tgz'", "ln -sf real 'a 1.tgz'", "is from an earlier build"),
            ("true", "true", "the build did not write a *.tgz"),
            ("touch -t 209901010000 'a 1.tgz'", "touch 'a 2.tgz'", "a 2.tgz\n"),
            ("touch 'a 1.tgz'", &format!("{old} 'a 2.tgz'"), "a 2.tgz\n"),
            (&format!("{old} 'a 1.tgz'"), "cp -p 'a 1.tgz' new; mv new 'a 1.tgz'", "a 1.tgz\n"),
            ("true", &format!("touch 'a 10.tgz'; {old} 'a 9.tgz'"), "a 10.tgz\n"),
            ("true", &format!("{old} 'a 1.tgz' 'a 2.tgz'"), "wrote both a 1.tgz and a 2.tgz"),
        ] {
            let found = output(earlier, script, "a *.tgz").await;
            assert!(found.contains(expected), "{script}: {found}");
        }
    }

    #[tokio::test]
    async fn later_builds_delete_only_a_release_directory_that_nothing_has_written_to() {
        let project = tempfile::tempdir().unwrap();
        let recipe = Recipe { script: RELEASE.to_owned(), output: "out".to_owned() };
        let run = async |script: &str| {
            Command::new("sh").args(["-ec", script]).current_dir(&project).output().await.unwrap()
        };
        for afterwards in ["mkdir out/data; touch -t 209901010000 out/data/shop.db", "true", "true", "true"] {
            let before = record(project.path(), &recipe).await.unwrap();
            assert!(run(RELEASE).await.status.success());
            written_since(project.path(), &recipe, before).await.unwrap();
            assert!(run(afterwards).await.status.success());
        }
        let kept = run(&format!("cd {WORK}/previous; ls | wc -l; ls used.*/out/data")).await;
        assert_eq!(String::from_utf8(kept.stdout).unwrap().trim_start(), "2\nshop.db\n");
    }

    #[tokio::test]
    async fn a_release_directory_starts_empty_unless_the_build_or_the_project_needs_it() {
        let earlier = format!("{RELEASE}; touch out/old.pem");
        assert_eq!(output(&earlier, RELEASE, "out/").await, "releases\n");
        assert!(output(&earlier, "false | tee log", "out").await.contains("did not write out"));
        let next = "mkdir out/releases/2; touch out/releases/2/shop.rel";
        assert_eq!(output(&earlier, &format!("{next}; : relup"), "out").await, "old.pem\nreleases\n");
        assert!(output(&earlier, "touch out/log; : relup", "out").await.contains("from an earlier build"));
        let used = format!("{earlier}; mkdir out/Mnesia.shop");
        let finds_data = format!("ls -d {WORK}/previous/used.*/out/Mnesia.shop; {RELEASE}");
        assert_eq!(output(&used, &finds_data, "out").await, "releases\n");
        let tracked = format!("{earlier}; git init -q; git add out/old.pem");
        assert_eq!(output(&tracked, next, "out").await, "old.pem\nreleases\n");
    }
}
