//! The lints.

use super::cargo::cargo;
use crate::job::Job;
use crate::process::has_program;
use crate::sources;
use anyhow::{bail, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::{env, fs};

/// Lists the scripts and Erlang modules that predate their lints. It may only shrink.
const UNLINTED: &str = "deploy/unlinted.txt";
const MOST_UNLINTED: usize = 28;

const ADVISORIES: &str = "https://github.com/RustSec/advisory-db";

fn unlinted(job: &Job<'_>) -> anyhow::Result<Vec<String>> {
    let text = fs::read_to_string(job.run.root.join(UNLINTED))?;
    let files: Vec<String> = text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
    ensure!(files.len() <= MOST_UNLINTED, "{UNLINTED} has grown, but new files must pass the lints");
    Ok(files)
}

fn linted_files(job: &Job<'_>, pathspecs: &[&str]) -> anyhow::Result<Vec<String>> {
    let unlinted = unlinted(job)?;
    let mut files = sources::files(&job.run.root, pathspecs)?;
    files.retain(|file| !unlinted.contains(file) && job.run.root.join(file).is_file());
    Ok(files)
}

pub(crate) fn format(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.run("cargo fmt --all --check")
}

/// Clippy has compiled the build, and cargo repeats its warnings. Denying them there would keep the tests from running.
pub(crate) fn clippy(job: &mut Job<'_>) -> anyhow::Result<()> {
    let messages = job.output(&mut cargo(job, "build --all-targets --message-format json"))?;
    let warnings = warnings_in(&messages)?;
    for warning in &warnings {
        job.say(warning)?;
    }
    ensure!(warnings.is_empty(), "fix the {} warnings above", warnings.len());
    Ok(())
}

/// A library and its tests report the same warnings.
fn warnings_in(messages: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut warnings = BTreeSet::new();
    for line in messages.lines() {
        let message: Value = serde_json::from_str(line)?;
        if message["reason"] == "compiler-message" && message["message"]["level"] == "warning" {
            warnings.insert(message["message"]["rendered"].as_str().unwrap_or(line).to_owned());
        }
    }
    Ok(warnings)
}

pub(crate) fn bug_patches(job: &mut Job<'_>) -> anyhow::Result<()> {
    let mut outdated = Vec::new();
    for patch in linted_files(job, &["node/sim/bugs/*.patch"])? {
        if job.exit_code(job.command("git apply --check").arg(&patch))? != 0 {
            outdated.push(patch);
        }
    }
    ensure!(outdated.is_empty(), "rewrite these patches for the current code: {}", outdated.join(", "));
    Ok(())
}

pub(crate) fn shell(job: &mut Job<'_>) -> anyhow::Result<()> {
    let mut scripts = Vec::new();
    for file in linted_files(job, &[])? {
        if file.ends_with(".sh") || starts_a_shell(&fs::read(job.run.root.join(&file))?) {
            scripts.push(file);
        }
    }
    job.execute(job.command("shellcheck --external-sources").args(scripts))
}

fn starts_a_shell(content: &[u8]) -> bool {
    let Some(rest) = content.strip_prefix(b"#!") else { return false };
    let text = String::from_utf8_lossy(rest);
    let mut words = text.lines().next().unwrap_or_default().split([' ', '/']);
    words.any(|word| matches!(word, "sh" | "bash" | "dash"))
}

pub(crate) fn perl(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.execute(job.command("perlcritic --quiet --stern").args(linted_files(job, &["*.pl"])?))
}

pub(crate) fn web(job: &mut Job<'_>) -> anyhow::Result<()> {
    const TOOLS: &str = "target/tools/web/node_modules/.bin";
    let scripts = linted_files(job, &[":(glob)ctl/web/*.js"])?;
    let styles = linted_files(job, &[":(glob)ctl/web/*.css"])?;
    job.execute(job.command(&format!("{TOOLS}/biome lint --error-on-warnings")).args(&scripts).args(styles))?;
    let mut tsc = job.command(&format!("{TOOLS}/tsc --allowJs --checkJs --noEmit --strict"));
    tsc.args(["--target", "es2023", "--module", "es2022", "--lib", "es2023,dom,dom.iterable"]);
    job.execute(tsc.args(scripts))
}

pub(crate) fn erlang(job: &mut Job<'_>) -> anyhow::Result<()> {
    const OUT: &str = "target/dialyzer";
    let modules = linted_files(job, &["node/*.erl", "ctl/*.erl", ":!*/tests/*"])?;
    let mut earlier = unlinted(job)?;
    earlier.retain(|file| file.ends_with(".erl"));
    job.run(&format!("rm -rf {OUT}/new {OUT}/earlier"))?;
    job.run(&format!("mkdir -p {OUT}/new {OUT}/earlier"))?;
    job.execute(job.command(&format!("erlc +debug_info -o {OUT}/earlier")).args(earlier))?;
    job.execute(
        job.command(&format!("erlc +debug_info -Werror +warn_missing_spec -o {OUT}/new")).args(modules),
    )?;
    if !job.run.root.join(OUT).join("otp.plt").exists() {
        let apps = "erts kernel stdlib sasl crypto public_key ssl";
        learn_types(job, &format!("--build_plt --output_plt {OUT}/otp.plt --apps {apps}"))?;
    }
    learn_types(job, &format!("--add_to_plt --plt {OUT}/otp.plt --output_plt {OUT}/all.plt {OUT}/earlier"))?;
    job.run(&format!("dialyzer --quiet --plt {OUT}/all.plt -Werror_handling -Wunknown {OUT}/new"))
}

fn learn_types(job: &Job<'_>, arguments: &str) -> anyhow::Result<()> {
    // Exit code 2 means warnings, here about code that is not checked.
    let code = job.exit_code(&mut job.command(&format!("dialyzer --quiet {arguments}")))?;
    ensure!(matches!(code, 0 | 2), "dialyzer exited with {code}");
    Ok(())
}

pub(crate) fn workflows(job: &mut Job<'_>) -> anyhow::Result<()> {
    if !has_program("actionlint") {
        return job
            .skip("actionlint", "it is not installed, and neither is micromamba, which would install it");
    }
    job.run("actionlint")?;
    job.run("actionlint deploy/examples/github-actions.yml")
}

pub(crate) fn dependencies(job: &mut Job<'_>) -> anyhow::Result<()> {
    job.run("cargo deny --all-features check licenses bans sources")
}

/// Fails on a vulnerability. A crate that has become unmaintained only warns, because it must not block a release.
pub(crate) fn advisories(job: &mut Job<'_>) -> anyhow::Result<()> {
    check_advisories(job, "--warn unmaintained")
}

/// Fails on any advisory that `deny.toml` does not ignore, and on an entry there that no longer applies.
pub(crate) fn unmaintained(job: &mut Job<'_>) -> anyhow::Result<()> {
    check_advisories(job, "--deny advisory-not-detected")
}

/// Not every machine can reach the database.
fn check_advisories(job: &mut Job<'_>, levels: &str) -> anyhow::Result<()> {
    let mut probe = job.command(&format!("timeout 60 git ls-remote {ADVISORIES} HEAD"));
    if job.exit_code(probe.env("GIT_TERMINAL_PROMPT", "0"))? == 0 {
        return job.run(&format!("cargo deny --all-features check {levels} advisories"));
    }
    if env::var("REQUIRE_ADVISORIES").is_ok_and(|value| value == "true") {
        bail!("cannot reach {ADVISORIES}, and REQUIRE_ADVISORIES is true");
    }
    job.skip("advisories", "their database is not reachable")
}

/// Type-checks relupctl and its tests for macOS.
pub(crate) fn macos(job: &mut Job<'_>) -> anyhow::Result<()> {
    const TARGET: &str = "aarch64-apple-darwin";
    job.run(&format!("rustup target add {TARGET}"))?;
    let mut check = job.command(&format!(
        "cargo check --locked -p relupctl --all-targets --target {TARGET} --target-dir target/macos"
    ));
    // Nothing is linked, so the C code of dependencies need not be compiled.
    check.env("CC_aarch64_apple_darwin", "true").env("AR_aarch64_apple_darwin", "true");
    job.execute(&mut check)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_script_is_known_by_its_first_line() {
        for script in ["#!/bin/sh\n", "#!/usr/bin/env bash\necho", "#!/bin/dash -e\n"] {
            assert!(starts_a_shell(script.as_bytes()), "{script}");
        }
        for other in ["#!/usr/bin/env escript\n/bin/sh", "sh\n", ""] {
            assert!(!starts_a_shell(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn each_warning_of_a_build_counts_once() {
        let warning =
            r#"{"reason":"compiler-message","message":{"level":"warning","rendered":"unused import"}}"#;
        let messages = [warning, r#"{"reason":"build-finished"}"#, warning].join("\n");
        assert_eq!(Vec::from_iter(warnings_in(&messages).unwrap()), ["unused import"]);
    }
}
