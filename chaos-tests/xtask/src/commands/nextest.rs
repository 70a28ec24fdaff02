//! Selects and runs the tests of cargo-nextest.

use super::cargo::cargo;
use crate::job::Job;
use crate::level::Level;
use crate::results::{Outcome, StepResult};
use crate::{sample, sources};
use anyhow::{Context as _, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The default filter of this profile selects the quick tests.
const PROFILE: &str = "--profile quick --ignore-default-filter";
const QUICK: &str = "default()";
const PAGES: &str = "binary(pages) | test(the_command_reference)";
const SAMPLE_OUTPUT: &str = "test(/^manual::|three_bare_hosts/)";

/// Samples leave out the slow tests that repeat a suite, and one that would take too long.
const SAMPLED: &str = "not (binary(hosts) | test(/^crash_cells::|^changes::.*fresh_boot|::fifty_hosts/))";
const SLOW_IN_CI: usize = 3;
const SLOW_IN_RELEASE: usize = 8;

const ROOM_FOR_CLUSTERS: u64 = 4 << 30;

/// Whether a run includes the tests that are marked as slow.
#[derive(Clone, Copy)]
enum Slow {
    Never,
    Also,
    Only,
}

pub(crate) fn of_level(job: &mut Job<'_>) -> anyhow::Result<()> {
    if !job.run.options.tests.is_empty() {
        return run(job, Slow::Also, "all()");
    }
    match job.run.level {
        Level::Check => {
            let filter = of_changed_files(job)?;
            run(job, Slow::Never, &filter)
        }
        Level::Test => run(job, Slow::Never, QUICK),
        Level::Ci | Level::Release | Level::All | Level::Bench => {
            let filter = with_some_slow_tests(job)?;
            run(job, Slow::Also, &filter)
        }
    }
}

/// Slow tests go stale unless they run now and then. The commit picks them, so a failure can be repeated.
fn with_some_slow_tests(job: &Job<'_>) -> anyhow::Result<String> {
    let picked = sample::pick(&job.run.commit, SLOW_IN_CI, list(job, Slow::Only, SAMPLED)?)?;
    job.say(&format!("this commit picks these slow tests: {}", picked.join(", ")))?;
    let mut left_out = list(job, Slow::Only, "all()")?;
    left_out.retain(|test| !picked.contains(test));
    Ok(format!("not ({})", exactly(&left_out)))
}

/// After a change of pages alone, the release check repeats only this step.
pub(crate) fn of_manual(job: &mut Job<'_>) -> anyhow::Result<()> {
    let file = job.run.root.join(Level::Ci.directory()).join("tests.json");
    let tests = StepResult::load(job.run, "tests", &file);
    let is_whole = tests.narrowed_by.is_empty() && tests.skipped.is_empty();
    if tests.result == Outcome::Passed && is_whole && tests.inputs == job.run.digests {
        return job.say("the step `tests` has passed with these pages");
    }
    run(job, Slow::Never, &format!("{PAGES} | {SAMPLE_OUTPUT}"))
}

pub(crate) fn slow(job: &mut Job<'_>) -> anyhow::Result<()> {
    if job.is_whole() {
        return run(job, Slow::Only, "all()");
    }
    let picked = job.sample(SLOW_IN_RELEASE, list(job, Slow::Only, SAMPLED)?)?;
    run(job, Slow::Only, &exactly(&picked))
}

fn of_changed_files(job: &Job<'_>) -> anyhow::Result<String> {
    let metadata = job.output(&mut job.command("cargo metadata --no-deps --format-version 1"))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let root = metadata["workspace_root"].as_str().context("cargo names no workspace")?;
    let mut packages = Vec::new();
    for package in metadata["packages"].as_array().context("cargo lists no packages")? {
        let name = package["name"].as_str().context("a package has no name")?;
        let manifest = Path::new(package["manifest_path"].as_str().context("a package has no manifest")?);
        packages.push((name, manifest.strip_prefix(root)?.with_file_name("")));
    }
    Ok(filter_for(&sources::changed_files(&job.run.root)?, &packages))
}

/// `packages` has the name and the directory of each.
fn filter_for(changed: &[String], packages: &[(&str, PathBuf)]) -> String {
    let mut filters = BTreeSet::new();
    for file in changed {
        if file.starts_with("Cargo.") {
            return QUICK.to_owned();
        }
        let owners = packages.iter().filter(|(_, directory)| Path::new(file).starts_with(directory));
        match owners.max_by_key(|(_, directory)| directory.components().count()) {
            Some((name, _)) => filters.insert(format!("package(={name})")),
            // Pages refer to files all over the repository.
            None => filters.insert(PAGES.to_owned()),
        };
    }
    if filters.is_empty() {
        filters.insert(PAGES.to_owned());
    }
    format!("{QUICK} & ({})", Vec::from_iter(filters).join(" | "))
}

/// The filter for tests as `list` returns them.
fn exactly(tests: &[String]) -> String {
    let filter = |test: &String| format!("(binary_id(={}))", test.replacen(' ', ") & test(=", 1));
    Vec::from_iter(tests.iter().map(filter)).join(" | ")
}

fn nextest(job: &Job<'_>, subcommand: &str, slow: Slow, filter: &str) -> Command {
    let ignored = match slow {
        Slow::Never => "default",
        Slow::Also => "all",
        Slow::Only => "only",
    };
    let mut command =
        cargo(job, &format!("nextest {subcommand} {PROFILE} --run-ignored {ignored} --cargo-quiet"));
    command.args(["-E", filter, "--"]).args(&job.run.options.tests);
    command
}

/// Each test is its binary, a space and its name.
fn list(job: &Job<'_>, slow: Slow, filter: &str) -> anyhow::Result<Vec<String>> {
    let listed = job.output(&mut nextest(job, "list --message-format oneline", slow, filter))?;
    Ok(listed.lines().map(str::to_owned).collect())
}

fn run(job: &mut Job<'_>, slow: Slow, chosen: &str) -> anyhow::Result<()> {
    let filter = without_unmet_needs(job, slow, chosen)?;
    let mut command = nextest(job, "run", slow, &filter);
    // A VM that waits busily takes a core from the other tests. This reaches mix; see also `Checkout`.
    command.env("ELIXIR_ERL_OPTIONS", "+sbwt none +sbwtdcpu none +sbwtdio none");
    // A daemon syncs each file that it stores, and the whole file system for each release that it places. On a disk, each
    // test would wait for the writes of all others. Tests of power cuts mount disks of their own.
    if env::var_os("TMPDIR").is_none() && can_hold_clusters("/dev/shm") {
        command.env("TMPDIR", "/dev/shm");
    }
    let figures = job.run.root.join(&job.directory).join("figures");
    if figures.exists() {
        fs::remove_dir_all(&figures)?;
    }
    fs::create_dir_all(&figures)?;
    let code = job.exit_code(command.env("FIGURES_DIRECTORY", &figures))?;
    for report in fs::read_dir(figures)? {
        job.collect(&report?.path())?;
    }
    let times = job.run.root.join("target/nextest/quick/junit.xml");
    if times.exists() {
        fs::rename(times, job.run.root.join(&job.directory).join("junit.xml"))?;
    }
    ensure!(code == 0, "nextest exited with {code}");
    Ok(())
}

/// Reports the tests that this machine cannot run as skipped; see `chaos-tests/src/needs.rs`.
fn without_unmet_needs(job: &Job<'_>, slow: Slow, chosen: &str) -> anyhow::Result<String> {
    let mut filter = format!("({chosen})");
    for line in job.output(&mut job.command("target/debug/chaos hosts check"))?.lines() {
        let (module, why) = line.split_once(' ').context("`chaos hosts check` gives no reason")?;
        filter += &format!(" & !test({module}::)");
        let tests = list(job, slow, &format!("({chosen}) & test({module}::)"))?;
        if !tests.is_empty() {
            job.skip(module, &format!("{why}\n  {}", tests.join("\n  ")))?;
            ensure!(!job.run.options.no_skips, "this run may skip nothing, so provide what is missing");
        }
    }
    Ok(filter)
}

/// In a container, `/dev/shm` is often small, and does not allow programs.
fn can_hold_clusters(directory: &str) -> bool {
    use rustix::fs::{Access, StatVfsMountFlags, access, statvfs};
    let Ok(file_system) = statvfs(directory) else { return false };
    file_system.f_bavail * file_system.f_frsize >= ROOM_FOR_CLUSTERS
        && !file_system.f_flag.contains(StatVfsMountFlags::NOEXEC)
        && access(directory, Access::WRITE_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use regex::Regex;

    #[test]
    fn a_changed_file_selects_the_quick_tests_of_its_innermost_package() {
        let packages =
            [("relupd", "node".into()), ("relupd-core", "node/core".into()), ("relupctl", "ctl".into())];
        let filter =
            |files: &[&str]| filter_for(&Vec::from_iter(files.iter().map(ToString::to_string)), &packages);
        assert_eq!(
            filter(&["node/core/src/lib.rs", "ctl/src/main.rs"]),
            "default() & (package(=relupctl) | package(=relupd-core))"
        );
        assert_eq!(filter(&["docs/deploy.md", "nodes.txt"]), format!("default() & ({PAGES})"));
        assert_eq!(filter(&["ctl/src/main.rs", "Cargo.lock"]), "default()");
    }

    /// nextest accepts a filter that matches nothing.
    #[test]
    fn every_journey_of_make_test_exists_and_is_not_ignored() {
        const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
        let config = fs::read_to_string(format!("{ROOT}/.config/nextest.toml")).unwrap();
        let named = Regex::new(r"test\(=(\w+)::(\w+)\)").unwrap();
        assert!(named.is_match(&config));
        for journey in named.captures_iter(&config) {
            let module = format!("{ROOT}/chaos-tests/tests/e2e/{}", &journey[1]);
            let source = fs::read_to_string(format!("{module}.rs"))
                .or_else(|_| fs::read_to_string(format!("{module}/mod.rs")));
            let test = format!("#[tokio::test(flavor = \"multi_thread\")]\nasync fn {}(", &journey[2]);
            assert!(source.unwrap().contains(&test), "{}", &journey[0]);
        }
    }
}
