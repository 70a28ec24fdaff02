//! Records the requests of clients and the cluster's answers during faults, and checks that one order of all operations
//! explains every answer.

mod check;
mod model;

pub use check::{HistoryVerdict, check};
pub use model::{CommandResult, Register, RegisterOperation, Seen};

use crate::ctl::{CommandOutput, PlanJson, RolloutJson, SummaryJson};
use crate::report::{Figure, Show};
use anyhow::Context as _;
use relupd_sys::clock::Monotonic;
use serde_json::Value;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use tokio::sync::mpsc;

#[derive(Clone, Debug)]
pub struct Call {
    /// Before anything was sent.
    pub asked: Monotonic,
    /// None if no answer came.
    pub answered: Option<Monotonic>,
    /// Socket of the daemon.
    pub at: String,
    pub arguments: Vec<String>,
    /// None if no answer came.
    pub ended: Option<CommandOutput>,
}

/// Records nothing by default.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Option<mpsc::UnboundedSender<Call>>);

impl Recorder {
    #[must_use]
    pub fn new() -> (Self, History) {
        let (sender, calls) = mpsc::unbounded_channel();
        (Self(Some(sender)), History { calls })
    }

    pub(crate) fn record(&self, call: impl FnOnce() -> Call) {
        if let Some(sender) = &self.0 {
            // A dropped history wants no more calls.
            let _gone = sender.send(call());
        }
    }
}

/// Calls, in the order in which they ended.
#[derive(Debug)]
pub struct History {
    calls: mpsc::UnboundedReceiver<Call>,
}

impl History {
    pub fn take(&mut self) -> Vec<Call> {
        std::iter::from_fn(|| self.calls.try_recv().ok()).collect()
    }
}

/// Checks calls and prints the result. The figures' names end with `of`.
pub fn figures(calls: &[Call], of: &str, show: Show) -> Vec<Figure> {
    let verdict = check(calls);
    for violation in &verdict.violations {
        show.say(&format!("  ✗ {violation}"));
    }
    show.confirmed(&format!(
        "one order of all operations explains {} answers on {} registers; {} commands had no answer",
        verdict.operations, verdict.registers, verdict.unknown
    ));
    vec![
        Figure::some(&format!("history_operations{of}"), verdict.operations),
        Figure::counted(&format!("history_operations_unknown{of}"), verdict.unknown),
        Figure::exactly(&format!("history_violations{of}"), verdict.violations.len() as u64, 0),
    ]
}

/// Writes one call a line, with the operations that it stands for.
pub fn write(calls: &[Call], path: &Path) -> anyhow::Result<()> {
    let file = std::fs::File::create(path).with_context(|| format!("cannot create {}", path.display()))?;
    let mut file = BufWriter::new(file);
    let begin = calls.iter().map(|call| call.asked).min();
    for call in calls {
        let ms = |at: Option<Monotonic>| Some(at?.since(begin?).as_secs_f64() * 1000.0);
        let line = serde_json::json!({
            "asked_ms": ms(Some(call.asked)),
            "answered_ms": ms(call.answered),
            "at": call.at,
            "arguments": call.arguments,
            "code": call.ended.as_ref().map(|ended| ended.code),
            "said": call.ended.as_ref().map(|ended| ended.stderr.trim().to_owned()),
            "operations": interpret(call).iter().map(|operation| format!("{operation:?}")).collect::<Vec<_>>(),
        });
        writeln!(file, "{line}")?;
    }
    file.flush().context("cannot write the history")
}

/// Error codes of commands that the cluster has decided against.
const REFUSALS: [&str; 4] = ["rejected", "not-found", "invalid", "forbidden"];

/// Returns the operations that a call stands for: none for commands that are not modelled, and for queries without an
/// answer.
#[must_use]
pub fn interpret(call: &Call) -> Vec<(Register, RegisterOperation)> {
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
