//! A mistake in the runner would let a release pass untested, so these run real commands in a real repository.

use crate::job::Job;
use crate::level::Level::{self, Ci, Release};
use crate::results::read_json;
use crate::run::{Options, Run};
use crate::schedule;
use crate::step::Load::{self, Alone, Background, Busy};
use crate::step::{Root, Step};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

/// Each step logs its name, reports its seed as a figure, and then runs `target/NAME.sh` if there is one.
const SCRIPT: &str = r#"
name=${1##*/}
echo "$name" >>target/ran
echo "{\"figures\": [{\"name\": \"seed\", \"value\": $2}]}" >"$1/report.json"
if [ -f "target/$name.sh" ]; then . "target/$name.sh"; fi
"#;

fn script(job: &mut Job<'_>) -> anyhow::Result<()> {
    let mut command = job.command("sh -ec");
    command.args([SCRIPT, "sh", &job.directory, &job.seed.to_string()]);
    job.measure(&format!("{}/report.json", job.directory), &mut command)
}

const fn step(
    name: &'static str,
    levels: &'static [Level],
    needs: &'static [&'static str],
    load: Load,
) -> Step {
    Step { name, levels, needs, root: Root::No, load, command: script }
}

const TABLE: &[Step] = &[
    step("build", &[], &[], Busy),
    step("tests", &[Ci, Release], &["build"], Alone),
    step("sim", &[Release], &[], Background),
    step("scene", &[Release], &[], Busy),
    step("docs", &[Release], &[], Alone),
];

const ALL: &[&str] = &["build", "docs", "scene", "sim", "tests"];

struct Repository {
    directory: TempDir,
    level: Level,
    options: Options,
    interrupted: Arc<AtomicBool>,
}

impl Repository {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let repository =
            Self { directory, level: Release, options: Options::default(), interrupted: Arc::default() };
        repository.shell(
            "git init -q; mkdir -p docs/examples target; echo target >.gitignore; git add .
             git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -qm first",
        );
        repository
    }

    fn root(&self) -> &Path {
        self.directory.path()
    }

    fn shell(&self, script: &str) {
        assert!(
            Command::new("sh").args(["-ec", script]).current_dir(self.root()).status().unwrap().success()
        );
    }

    fn begin(&self) -> anyhow::Result<Run> {
        Run::begin(self.root().to_owned(), self.level, self.options.clone(), Arc::clone(&self.interrupted))
    }

    /// `started` is sorted by name.
    #[track_caller]
    fn expect(&self, names: &[&str], passes: bool, started: &[&str]) {
        let ran = self.root().join("target/ran");
        fs::write(&ran, "").unwrap();
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let named = schedule::find(TABLE, &names).unwrap();
        assert_eq!(super::run(&self.begin().unwrap(), TABLE, &named).unwrap(), passes);
        let log = fs::read_to_string(ran).unwrap();
        let mut lines = Vec::from_iter(log.lines());
        lines.sort_unstable();
        assert_eq!(lines, started);
    }

    fn report(&self) -> Value {
        read_json(&self.root().join("target/release-check/report.json")).unwrap()
    }

    fn result_of(&self, name: &str) -> Value {
        self.report()["steps"].as_array().unwrap().iter().find(|step| step["name"] == name).unwrap().clone()
    }
}

#[test]
fn results_survive_a_change_of_pages_but_not_of_sources() {
    let repository = Repository::new();
    repository.expect(&[], true, ALL);
    repository.expect(&[], true, &[]);
    repository.shell("echo text | tee README.md >docs/page.md");
    repository.expect(&[], true, &["docs"]);
    assert_eq!(repository.report()["passed"], true);
    repository.shell("touch docs/examples/app.toml");
    repository.expect(&["scene"], true, &["scene"]);
    assert_eq!(repository.report()["passed"], false);
    repository.expect(&[], true, &["build", "docs", "sim", "tests"]);
}

#[test]
fn a_failed_step_is_repeated_with_the_same_seed_and_its_failure_stays_in_the_report() {
    let repository = Repository::new();
    repository.shell("echo false >target/scene.sh");
    repository.expect(&[], false, ALL);
    let failed = repository.report();
    assert_eq!(failed["passed"], false);
    assert_eq!(repository.result_of("scene")["figures"][0]["value"], failed["seed"]);
    repository.shell("rm target/scene.sh");
    repository.expect(&[], true, &["scene"]);
    let repeated = repository.result_of("scene");
    assert_eq!(repeated["attempts"], 2);
    assert_eq!(repeated["failures"], 1);
    assert_eq!(repeated["figures"][0]["value"], failed["seed"]);
}

#[test]
fn a_failed_build_stops_only_the_steps_that_need_it() {
    let repository = Repository::new();
    repository.shell("echo false >target/build.sh");
    repository.expect(&[], false, &["build", "docs", "scene", "sim"]);
    assert_eq!(repository.result_of("tests")["result"], "not run");
}

#[test]
fn another_seed_repeats_the_samples_that_have_passed() {
    let mut repository = Repository::new();
    repository.options.seed = Some(7);
    repository.expect(&[], true, ALL);
    repository.expect(&[], true, &[]);
    repository.options.seed = Some(8);
    repository.expect(&[], true, &["docs", "scene", "sim"]);
}

#[test]
fn a_release_relies_on_ci_only_if_that_left_nothing_out() {
    for (skips, tests, started) in
        [(false, None, &["docs", "scene", "sim"][..]), (true, None, ALL), (false, Some("one_test"), ALL)]
    {
        let mut repository = Repository::new();
        if skips {
            repository.shell("echo 'echo SKIPPED hosts: no root' >target/tests.sh");
        }
        repository.level = Ci;
        repository.options.tests.extend(tests.map(str::to_owned));
        repository.expect(&[], true, &["build", "tests"]);
        repository.level = Release;
        repository.options.tests.clear();
        repository.expect(&[], !skips, started);
    }
}

#[test]
fn a_skip_is_reported_and_fails_a_run_that_allows_none() {
    let mut repository = Repository::new();
    repository.shell("echo 'echo \"  SKIPPED: bandwidth\"' >target/scene.sh");
    repository.expect(&["scene"], true, &["scene"]);
    assert_eq!(repository.result_of("scene")["skipped"][0], "bandwidth");
    repository.options.no_skips = true;
    repository.expect(&["scene"], false, &["scene"]);
}

#[test]
fn a_run_waits_for_a_step_in_the_background_and_fails_with_it() {
    let repository = Repository::new();
    repository.shell("echo 'until grep -qs passed target/release-check/scene.json; do sleep 0.1; done; false' >target/sim.sh");
    repository.expect(&[], false, ALL);
    assert_eq!(repository.result_of("sim")["result"], "failed");
    repository.shell("rm target/sim.sh");
    repository.expect(&[], true, &["sim"]);
}

#[test]
fn an_interrupted_run_stops_the_children_of_its_steps_and_resumes_there() {
    let repository = Repository::new();
    repository.shell(r#"echo 'sleep 600 & echo $! >target/$name.new; mv target/$name.new target/$name.pid; wait' | tee target/sim.sh >target/scene.sh"#);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !["sim", "scene"]
                .iter()
                .all(|name| repository.root().join(format!("target/{name}.pid")).exists())
            {
                thread::sleep(Duration::from_millis(10));
            }
            repository.interrupted.store(true, Ordering::Relaxed);
        });
        repository.expect(&[], false, &["build", "scene", "sim", "tests"]);
    });
    assert_eq!(repository.result_of("scene")["result"], "interrupted");
    repository.shell("for pid in $(cat target/*.pid); do while grep -qs '^State:.[RSD]' /proc/$pid/status; do sleep 0.1; done; done");

    repository.shell("rm target/sim.sh target/scene.sh");
    repository.interrupted.store(false, Ordering::Relaxed);
    repository.expect(&[], true, &["docs", "scene", "sim"]);
    assert_eq!(repository.result_of("scene")["failures"], 0);
}

#[test]
fn a_run_does_not_pass_if_the_sources_change_meanwhile() {
    let repository = Repository::new();
    repository.shell("echo 'touch main.rs' >target/scene.sh");
    repository.expect(&[], false, ALL);
    assert_eq!(repository.report()["passed"], false);
}

#[test]
fn a_second_run_in_the_same_checkout_is_refused() {
    let repository = Repository::new();
    let _first = repository.begin().unwrap();
    assert!(repository.begin().unwrap_err().to_string().starts_with("another check is running"));
}

#[test]
fn the_report_lists_a_named_step_that_is_not_part_of_the_level() {
    let mut repository = Repository::new();
    repository.level = Ci;
    repository.expect(&["scene"], true, &["scene"]);
    let report: Value = read_json(&repository.root().join("target/ci/report.json")).unwrap();
    let names = Vec::from_iter(report["steps"].as_array().unwrap().iter().map(|step| &step["name"]));
    assert_eq!(names, ["build", "tests", "scene"]);
}

#[test]
fn the_command_that_repeats_a_step_keeps_the_options_that_narrowed_it() {
    let released = Options { released: Some("0.4.0".to_owned()), ..Options::default() };
    assert_eq!(
        super::command_to_repeat(Level::Bench, &released, "deploy", 7),
        "make bench STEPS=deploy SEED=7 RELEASED=0.4.0"
    );
    let tests = Options { tests: vec!["one".to_owned(), "other".to_owned()], ..Options::default() };
    assert_eq!(
        super::command_to_repeat(Level::Check, &tests, "tests", 7),
        "make check STEPS=tests TESTS='one other'"
    );
}

#[test]
fn whole_suites_do_not_overlap() {
    let table = [step("scene", &[], &[], Load::Waiting)];
    let load = |level| super::with_needs(level, &table, &[&table[0]])[0].load;
    assert_eq!([load(Release), load(Level::All)], [Load::Waiting, Busy]);
}
