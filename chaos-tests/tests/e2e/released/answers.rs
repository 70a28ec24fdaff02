//! Compares what relupctl prints today with what a released version printed for the same disks.

use super::PATIENCE;
use super::disks::FOLDER;
use chaos_tests::ctl::Ctl;
use chaos_tests::wait;
use serde_json::Value;
use std::fs;

/// Fields that may differ: the answering daemon, the leader, and nodes last heard of.
const CHANGES: [&str; 4] = ["daemon_version", "leader", "liveness", "liveness_since"];

/// One JSON value, or one a line.
fn parsed(text: &str) -> Vec<Value> {
    let values: Result<_, _> = serde_json::Deserializer::from_str(text).into_iter().collect();
    let mut values: Vec<Value> = values.unwrap();
    values.iter_mut().for_each(forget_changes);
    values
}

fn forget_changes(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !CHANGES.contains(&name.as_str()));
            fields.values_mut().for_each(forget_changes);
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

/// The recorded answer and the current one. New events may have come since.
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
