//! The scripts and filters that decide which tests run: a mistake there would let a release pass untested.

#![allow(clippy::unwrap_used, reason = "helpers may fail the test")]

use regex::Regex;
use serde_json::Value;
use std::fs;
use std::process::Command;
use tempfile::TempDir;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Each step logs its name, reports one figure, and then runs `target/NAME.sh` if there is one.
const CHECK: &str = r#"
set -euo pipefail
steps=(first second docs)
out=target/check
. deploy/steps.sh
if [ -f target/seed ]; then SEED=$(<target/seed); fi
if [ -f target/overlap ]; then schedule() { meanwhile second; in_turn first docs; }; fi
write_figure() { echo "{\"figures\": [{\"name\": \"$1_seed\", \"value\": $seed}]}" >"target/$1.figure"; }
run_step() {
    echo "$1" >>target/ran
    with_figures "target/$1.figure" write_figure "$1"
    if [ -f "target/$1.sh" ]; then . "target/$1.sh"; fi
    true
}
run_steps "$@"
"#;

struct Repository(TempDir);

impl Repository {
    fn new() -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        repository.shell(&format!(
            "git init -q; mkdir -p deploy docs/examples target; cp '{ROOT}'/deploy/steps.sh deploy
             echo target >.gitignore; git add .
             git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -qm first"
        ));
        repository
    }

    fn shell(&self, script: &str) {
        assert!(Command::new("bash").args(["-ec", script]).current_dir(&self.0).status().unwrap().success());
    }

    #[track_caller]
    fn expect(&self, arguments: &[&str], code: i32, steps: &[&str]) {
        let ran = self.0.path().join("target/ran");
        fs::write(&ran, "").unwrap();
        let mut check = Command::new("bash");
        check.args(["-c", CHECK, "check"]).args(arguments).current_dir(&self.0).env_remove("SEED");
        let output = check.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let log = fs::read_to_string(ran).unwrap();
        let mut started = Vec::from_iter(log.lines());
        if self.0.path().join("target/overlap").exists() {
            started.sort_unstable();
        }
        assert_eq!(started, steps);
    }

    fn report(&self) -> Value {
        serde_json::from_slice(&fs::read(self.0.path().join("target/check/report.json")).unwrap()).unwrap()
    }
}

#[test]
fn results_survive_a_change_of_pages_but_not_of_sources() {
    let repository = Repository::new();
    repository.expect(&[], 0, &["first", "second", "docs"]);
    repository.expect(&[], 0, &[]);
    repository.shell("echo text | tee README.md >docs/page.md");
    repository.expect(&[], 0, &["docs"]);
    assert_eq!(repository.report()["passed"], true);
    repository.shell("touch docs/examples/app.toml");
    repository.expect(&["second"], 0, &["second"]);
    assert_eq!(repository.report()["passed"], false);
    repository.expect(&[], 0, &["first", "docs"]);
}

#[test]
fn a_step_fails_at_its_first_error_and_is_repeated_with_the_same_seed() {
    let repository = Repository::new();
    repository.shell("echo false >target/first.sh");
    repository.expect(&[], 1, &["first", "second", "docs"]);
    let failed = repository.report();
    assert_eq!(failed["passed"], false);
    repository.shell("rm target/first.sh");
    repository.expect(&[], 0, &["first"]);
    let repeated = &repository.report()["steps"][0];
    assert_eq!(repeated["attempts"], 2);
    assert_eq!(repeated["figures"][0]["value"], failed["seed"]);
}

#[test]
fn another_seed_repeats_the_steps_that_have_passed() {
    let repository = Repository::new();
    repository.shell("echo 7 >target/seed");
    repository.expect(&[], 0, &["first", "second", "docs"]);
    repository.expect(&[], 0, &[]);
    repository.shell("echo 8 >target/seed");
    repository.expect(&[], 0, &["first", "second", "docs"]);
}

#[test]
fn an_interrupted_run_stops_its_step_and_resumes_there() {
    let repository = Repository::new();
    repository.shell("echo 'kill $$; while true; do sleep 1; done' >target/second.sh");
    repository.expect(&[], 130, &["first", "second"]);
    assert_eq!(repository.report()["steps"][1]["result"], "interrupted");
    repository.shell("rm target/second.sh");
    repository.expect(&[], 0, &["second", "docs"]);
}

#[test]
fn a_run_waits_for_a_step_in_the_background_and_fails_with_it() {
    let repository = Repository::new();
    repository.shell(
        "touch target/overlap
         echo 'until grep -qs passed $out/docs.json; do sleep 0.1; done; at_low_priority false' >target/second.sh",
    );
    repository.expect(&[], 1, &["docs", "first", "second"]);
    assert_eq!(repository.report()["steps"][1]["result"], "failed");
    repository.shell("rm target/second.sh");
    repository.expect(&[], 0, &["second"]);
}

#[test]
fn an_interrupted_run_stops_its_work_at_a_low_priority() {
    let repository = Repository::new();
    repository.shell(
        r#"touch target/overlap
           echo 'at_low_priority sh -c "echo \$\$ >target/pid; exec sleep 600"' >target/second.sh
           echo 'until [ -s target/pid ]; do sleep 0.1; done; kill $$; sleep 600' >target/first.sh"#,
    );
    repository.expect(&[], 130, &["first", "second"]);
    repository.shell("test ! -e /proc/$(<target/pid)");
}

#[test]
fn a_run_does_not_pass_if_the_sources_change_meanwhile() {
    let repository = Repository::new();
    repository.shell("echo 'touch main.rs' >target/second.sh");
    repository.expect(&[], 1, &["first", "second", "docs"]);
    assert_eq!(repository.report()["passed"], false);
}

#[test]
fn an_unknown_step_is_refused_before_any_runs() {
    Repository::new().expect(&["first", "third"], 2, &[]);
}

/// nextest accepts a filter that matches nothing.
#[test]
fn every_journey_of_make_test_exists_and_is_not_ignored() {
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
