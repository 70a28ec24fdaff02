//! Translates a call of relupctl into operations on registers.

use super::model::{CommandResult, Register, RegisterOperation, Seen};
use crate::calls::{Call, CommandOutput};
use crate::ctl::{PlanJson, RolloutJson, SummaryJson};
use serde_json::Value;

/// Error codes of commands that the cluster has decided against.
const REFUSALS: [&str; 5] = ["rejected", "risk", "not-found", "invalid", "forbidden"];

/// Returns the operations that a call stands for: none for commands that are not modelled, and for queries without an
/// answer.
pub(super) fn interpret(call: &Call) -> Vec<(Register, RegisterOperation)> {
    let words = words(&call.arguments);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let result = command_result(call.ended.as_ref());
    let stdout = call.ended.as_ref().filter(|ended| ended.code == 0).map(|ended| ended.stdout.as_str());
    match words[..] {
        ["operator", "add", name, ..] => {
            vec![(Register::Operator(name.to_owned()), RegisterOperation::Add(result))]
        }
        ["operator", "revoke", name] => {
            vec![(Register::Operator(name.to_owned()), RegisterOperation::Revoke(result))]
        }
        ["operator", "list"] => stdout.and_then(operators).into_iter().collect(),
        ["plan", ..] => stdout.and_then(plan).into_iter().collect(),
        ["rollout", "start", plan] => start(plan, result, stdout),
        ["rollback", ..] | ["app", "restart", ..] => plan_and_start(result, stdout),
        ["rollout", "show", _] => stdout.and_then(rollout).map(|rollout| see(&rollout)).unwrap_or_default(),
        ["rollout", "list", ..] => stdout.map(list).unwrap_or_default(),
        ["rollout", "pause", ..] => order(&words, result, stdout, RegisterOperation::Pause),
        ["rollout", "resume", ..] => order(&words, result, stdout, RegisterOperation::Resume),
        ["rollout", "abort", ..] => order(&words, result, stdout, RegisterOperation::Abort),
        ["quarantine", "lift", digest] => {
            let of = stdout.and_then(json).and_then(|lifted| number(lifted["rollout"].as_str()?));
            vec![(Register::Quarantine(digest.to_owned()), RegisterOperation::Lift(result, of))]
        }
        ["quarantine", "list"] => stdout.and_then(quarantines).into_iter().collect(),
        _ => vec![],
    }
}

/// Drops the options, which do not change what is asked.
fn words(arguments: &[String]) -> Vec<String> {
    let mut words = Vec::new();
    let mut arguments = arguments.iter();
    while let Some(word) = arguments.next() {
        if ["--timeout", "--output", "--role", "--out"].contains(&word.as_str()) {
            arguments.next();
        } else if !word.starts_with("--") {
            words.push(word.clone());
        }
    }
    words
}

fn command_result(ended: Option<&CommandOutput>) -> CommandResult {
    let Some(ended) = ended else { return CommandResult::Unknown };
    if ended.code == 0 {
        return CommandResult::Done;
    }
    let code = json(&ended.stderr).and_then(|said| said["error"]["code"].as_str().map(str::to_owned));
    if code.is_some_and(|code| REFUSALS.contains(&code.as_str())) {
        CommandResult::Refused
    } else {
        CommandResult::Unknown
    }
}

fn json(text: &str) -> Option<Value> {
    serde_json::from_str(text.trim()).ok()
}

/// `r7` is 7.
fn number(id: &str) -> Option<u64> {
    id.get(1..)?.parse().ok()
}

fn operators(stdout: &str) -> Option<(Register, RegisterOperation)> {
    let names =
        json(stdout)?.as_array()?.iter().filter_map(|one| Some(one["name"].as_str()?.to_owned())).collect();
    Some((Register::Operator(String::new()), RegisterOperation::SeeOperators(names)))
}

fn quarantines(stdout: &str) -> Option<(Register, RegisterOperation)> {
    let list = json(stdout)?;
    let one = |one: &Value| Some((one["digest"].as_str()?.to_owned(), number(one["rollout"].as_str()?)?));
    let all = list.as_array()?.iter().filter_map(one).collect();
    Some((Register::Quarantine(String::new()), RegisterOperation::SeeQuarantines(all)))
}

fn plan(stdout: &str) -> Option<(Register, RegisterOperation)> {
    let plan: PlanJson = serde_json::from_str(stdout).ok()?;
    Some((Register::Plan(format!("made {}", plan.id)), RegisterOperation::Make))
}

fn rollout(stdout: &str) -> Option<RolloutJson> {
    serde_json::from_str(stdout).ok()
}

fn start(plan: &str, result: CommandResult, stdout: Option<&str>) -> Vec<(Register, RegisterOperation)> {
    let started = stdout.and_then(rollout);
    let id = started.as_ref().and_then(|rollout| number(&rollout.summary.id));
    let mut operations = vec![(Register::Plan(plan.to_owned()), RegisterOperation::Start(result, id))];
    if let (Some(rollout), Some(id)) = (started, id) {
        operations.push((Register::App(rollout.summary.app.clone()), RegisterOperation::Begin(id)));
        operations.push((Register::Rollout(rollout.summary.id.clone()), see_now(&rollout)));
    }
    operations
}

/// Commands that start the plan that they make. Its id is known only from the answer.
fn plan_and_start(result: CommandResult, stdout: Option<&str>) -> Vec<(Register, RegisterOperation)> {
    let started = stdout.and_then(rollout);
    started.map(|rollout| start(&rollout.plan_id, result, stdout)).unwrap_or_default()
}

fn seen(summary: &SummaryJson, revision: Option<u64>) -> Seen {
    Seen { revision, phase: summary.phase.clone(), paused: !summary.paused_by.is_empty() }
}

fn see_now(rollout: &RolloutJson) -> RegisterOperation {
    RegisterOperation::SeeRollout(seen(&rollout.summary, Some(rollout.revision)))
}

fn see(rollout: &RolloutJson) -> Vec<(Register, RegisterOperation)> {
    let mut operations = see_summary(&rollout.summary, Some(rollout.revision));
    if let Some(id) = number(&rollout.summary.id) {
        operations.push((Register::Plan(rollout.plan_id.clone()), RegisterOperation::SeeStarted(id)));
    }
    operations
}

fn see_summary(summary: &SummaryJson, revision: Option<u64>) -> Vec<(Register, RegisterOperation)> {
    let key = Register::Rollout(summary.id.clone());
    let mut operations = vec![(key, RegisterOperation::SeeRollout(seen(summary, revision)))];
    if let Some(id) = number(&summary.id).filter(|_| !summary.is_over()) {
        operations.push((Register::App(summary.app.clone()), RegisterOperation::SeeOnItsWay(id)));
    }
    operations
}

fn list(stdout: &str) -> Vec<(Register, RegisterOperation)> {
    let summaries: Vec<SummaryJson> = serde_json::from_str(stdout).unwrap_or_default();
    summaries.iter().flat_map(|summary| see_summary(summary, None)).collect()
}

/// The answer names the rollout, otherwise only the command line may. The state in an answer was read after
/// the order took effect, perhaps after later changes.
fn order(
    words: &[&str],
    result: CommandResult,
    stdout: Option<&str>,
    operation: impl Fn(CommandResult) -> RegisterOperation,
) -> Vec<(Register, RegisterOperation)> {
    let rollout = stdout.and_then(rollout);
    let named = words.get(2).map(|id| (*id).to_owned());
    let Some(id) = rollout.as_ref().map(|rollout| rollout.summary.id.clone()).or(named) else {
        return vec![];
    };
    let ordered = (Register::Rollout(id.clone()), operation(result));
    let seen = rollout.map(|rollout| (Register::Rollout(id), see_now(&rollout)));
    [ordered].into_iter().chain(seen).collect()
}
