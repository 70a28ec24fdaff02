//! Compares the output of relupctl with what a released version printed for the same disks.

use super::PATIENCE;
use super::disks::FOLDER;
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use serde_json::Value;
use std::fs;

/// Fields that may differ: the responding daemon, the leader, liveness, and when an instance reached its state after the boot.
const CHANGES: [&str; 5] = ["daemon_version", "leader", "liveness", "liveness_since", "state_since"];

/// The events whose wording has changed, in that order. Since 0.2.0 they are stored as values, and printed in today's words.
const REWORDED: &[(&str, &str)] = &[
    ("ordered to run the task migrate", "ordered to run task migrate"),
    ("ordered to revert", "ordered to roll back"),
    ("has its turn", "was given its turn"),
    ("reverted by relup down", "rolled back by relup down"),
    ("drained until an operator ends it", "drained until further notice"),
    ("ordered to run task", "starting task"),
    ("commit decided", "all nodes have passed, so the release stays"),
    ("was given its turn", "may restart the app now"),
    ("requested its turn", "waiting to restart the app"),
    ("ready to commit", "runs no old code"),
    ("ordered to prepare", "fetching and checking the release"),
    ("ordered to upgrade", "starting the upgrade"),
    ("ordered to drain", "waiting for old code to finish"),
    ("ordered to commit", "making the release permanent"),
    ("ordered to roll back", "rolling back"),
    (" reverted\"", " rolled back\""),
];

/// Applies [`REWORDED`] to the unpacked recording. Not for 0.1.0, which stored the text of its events.
pub(super) fn reword_recorded_events() {
    let file = format!("{FOLDER}/three/expected-events.json");
    let recorded = fs::read_to_string(&file).unwrap();
    fs::write(file, REWORDED.iter().fold(recorded, |text, (old, new)| text.replace(old, new))).unwrap();
}

fn edit_recorded_spec(edit: impl FnOnce(&Value) -> String) {
    let file = format!("{FOLDER}/three/expected-app-show-shop.json");
    let mut app: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    let spec = Value::from(edit(&app));
    if let Some(editable) = app.get_mut("editable_spec") {
        editable.clone_from(&spec);
    }
    app["spec"] = spec;
    fs::write(file, app.to_string()).unwrap();
}

/// The `spec` that 0.4.0 printed set keys that the user had not set.
pub(super) fn correct_recorded_spec() {
    edit_recorded_spec(|app| app["editable_spec"].as_str().unwrap().to_owned());
}

/// A raise from format 12 or older writes the gates' old defaults into the spec.
pub(super) fn add_old_gates_to_recorded_spec() {
    edit_recorded_spec(|app| {
        let mut spec: toml::Table = app["spec"].as_str().unwrap().parse().unwrap();
        let gates = toml::toml! {
            crashes = "fail"
            errors = "warn"
            http_5xx = "warn"
            latency = "warn"
            memory = "warn"
            min_requests = 0
        };
        spec["upgrade"].as_table_mut().unwrap().entry("gates").or_insert(gates.into());
        spec.to_string()
    });
}

/// A backup has no release files, so a restored cluster has no derived relups either.
pub(super) fn forget_recorded_relups() {
    let file = format!("{FOLDER}/three/expected-release-list.json");
    let mut releases: Vec<Value> = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    for versions in releases.iter_mut().filter_map(|release| release.get_mut("derived_from")) {
        *versions = Value::Array(Vec::new());
    }
    fs::write(file, Value::Array(releases).to_string()).unwrap();
}

/// One JSON value, or one per line.
fn parsed(text: &str) -> Vec<Value> {
    let values: Result<_, _> = serde_json::Deserializer::from_str(text).into_iter().collect();
    let mut values: Vec<Value> = values.unwrap();
    values.iter_mut().for_each(forget_changes);
    values
}

/// The spec in today's spelling, with its keys sorted.
pub(super) fn normalized(spec: &str) -> String {
    let sorted: Value = toml::from_str(&relupd_core::spec::respell(spec)).unwrap();
    sorted.to_string()
}

fn forget_changes(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !CHANGES.contains(&name.as_str()));
            fields.values_mut().for_each(forget_changes);
            for name in ["spec", "editable_spec"] {
                if let Some(Value::String(spec)) = fields.get_mut(name) {
                    *spec = normalized(spec);
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(forget_changes),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Drops the fields that the released version did not have.
fn forget_new_fields(now: &mut Value, before: &Value) {
    match (now, before) {
        (Value::Object(now), Value::Object(before)) => {
            now.retain(|name, _| before.contains_key(name));
            now.iter_mut().for_each(|(name, value)| forget_new_fields(value, &before[name]));
        }
        (Value::Array(now), Value::Array(before)) => {
            now.iter_mut().zip(before).for_each(|(now, before)| forget_new_fields(now, before));
        }
        _ => {}
    }
}

/// Waits until every answer equals the recorded one. A restarted daemon needs some health checks before it
/// reports the app's health.
pub(super) async fn expect_recorded_answers(ctl: &Ctl, questions: &[&str]) {
    for question in questions {
        let file = format!("{FOLDER}/three/expected-{}.json", question.replace("--", "").replace(' ', "-"));
        let expected = parsed(&fs::read_to_string(file).unwrap());
        let mut last = None;
        let same = wait::until("the answer equals the recorded one", PATIENCE, async || {
            let (before, now) = answer(ctl, question, expected.clone()).await?;
            let is_same = before == now;
            last = Some((before, now));
            Ok(is_same.then_some(()))
        });
        if let Err(error) = same.await {
            let (before, now) = last.expect("no answer yet");
            assert_eq!(before, now, "relupctl {question}: {error}");
        }
    }
}

/// The recorded answer and the current one. New events may have been added since.
async fn answer(
    ctl: &Ctl,
    question: &str,
    mut before: Vec<Value>,
) -> anyhow::Result<(Vec<Value>, Vec<Value>)> {
    let words: Vec<&str> = question.split(' ').chain(["--output", "json"]).collect();
    let mut now = parsed(&ctl.run(&words).await?.stdout);
    if question == "events" {
        // Each new event has pushed out the oldest one.
        let last = before.last().map(|event| event["number"].as_u64());
        now.retain(|event| Some(event["number"].as_u64()) <= last);
        anyhow::ensure!(now.len() > before.len() / 2, "events were lost");
        before.drain(..before.len() - now.len());
    }
    now.iter_mut().zip(&before).for_each(|(now, before)| forget_new_fields(now, before));
    Ok((before, now))
}
