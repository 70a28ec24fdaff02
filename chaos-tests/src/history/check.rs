//! Splits a history by register, and checks each one with the algorithm of Wing and Gong, as extended by Lowe.
//!
//! Linearizability is local, so each register can be checked alone. That keeps histories short, which matters because
//! the worst case is exponential in the number of unanswered commands. The cluster's own actions are not in the
//! history, so a legal transition that nobody requested goes unnoticed here.

use super::interpret::interpret;
use super::model::{CommandResult, Register, RegisterOperation, Registers};
use crate::calls::Call;
use relupd_sys::clock::Monotonic;
use std::collections::{BTreeMap, BTreeSet};
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};

/// An operation with its times. Without an answer it may take effect until the end.
#[derive(Clone, Debug)]
struct Timed {
    asked: Monotonic,
    answered: Option<Monotonic>,
    operation: RegisterOperation,
}

#[derive(Clone, Debug, Default)]
pub struct HistoryVerdict {
    pub operations: u64,
    /// Operations that may or may not have taken effect.
    pub unknown: u64,
    pub registers: u64,
    /// Registers whose answers no order explains.
    pub violations: Vec<String>,
}

#[must_use]
pub fn check(calls: &[Call]) -> HistoryVerdict {
    let mut verdict = HistoryVerdict::default();
    let (registers, lists) = by_register(calls);
    for (key, mut operations) in registers {
        let listed: Vec<Timed> = lists.iter().filter_map(|list| list.entry_for(&key)).collect();
        verdict.registers += 1;
        verdict.operations += (operations.len() + listed.len()) as u64;
        verdict.unknown += operations.iter().filter(|timed| timed.answered.is_none()).count() as u64;
        operations.extend(match key {
            Register::Operator(_) => drop_repeated_reads(&operations, listed),
            _ => listed,
        });
        if !WGLChecker::<Registers>::is_linearizable(History::from_actions(actions(&operations))) {
            verdict.violations.push(describe(&key, &operations));
        }
    }
    verdict
}

/// Sorts operations by register. Lists cover many registers at once, and are returned separately.
fn by_register(calls: &[Call]) -> (BTreeMap<Register, Vec<Timed>>, Vec<Timed>) {
    let mut registers: BTreeMap<Register, Vec<Timed>> = BTreeMap::new();
    let mut lists = Vec::new();
    for call in calls {
        for (key, operation) in interpret(call) {
            let is_known = !is_unknown(&operation);
            let timed = Timed {
                asked: call.asked,
                answered: call.answered.filter(|_| is_known),
                operation: operation.clone(),
            };
            match operation {
                RegisterOperation::SeeOperators(_) | RegisterOperation::SeeQuarantines(_) => {
                    lists.push(timed)
                }
                _ => registers.entry(key).or_default().push(timed),
            }
        }
    }
    for list in &lists {
        if let RegisterOperation::SeeQuarantines(found) = &list.operation {
            for (digest, _) in found {
                registers.entry(Register::Quarantine(digest.clone())).or_default();
            }
        }
    }
    (registers, lists)
}

impl Timed {
    /// A list's entry for one register.
    fn entry_for(&self, key: &Register) -> Option<Self> {
        let operation = match (&self.operation, key) {
            (RegisterOperation::SeeOperators(names), Register::Operator(name)) => {
                RegisterOperation::SeeOperator(names.contains(name))
            }
            (RegisterOperation::SeeQuarantines(found), Register::Quarantine(digest)) => {
                RegisterOperation::SeeQuarantine(
                    found.iter().find(|(other, _)| other == digest).map(|(_, rollout)| *rollout),
                )
            }
            _ => return None,
        };
        Some(Self { operation, ..*self })
    }
}

/// Reads that overlap no change, and have the same changes before them, see the same state: of those with the
/// same answer one is enough. A walk of hours reads thousands of operators thousands of times.
fn drop_repeated_reads(changes: &[Timed], mut reads: Vec<Timed>) -> Vec<Timed> {
    let mut begun: Vec<Monotonic> = changes.iter().map(|change| change.asked).collect();
    let mut ended: Vec<Monotonic> = changes.iter().filter_map(|change| change.answered).collect();
    begun.sort_unstable();
    ended.sort_unstable();
    let mut seen = BTreeSet::new();
    let is_new = |read: &Timed| {
        let ended_before = ended.partition_point(|at| *at < read.asked);
        let begun_before =
            read.answered.map_or(begun.len(), |answered| begun.partition_point(|at| *at <= answered));
        let says = matches!(read.operation, RegisterOperation::SeeOperator(true));
        begun_before != ended_before || seen.insert((ended_before, says))
    };
    reads.retain(is_new);
    reads
}

const fn is_unknown(operation: &RegisterOperation) -> bool {
    matches!(
        operation,
        RegisterOperation::Add(CommandResult::Unknown)
            | RegisterOperation::Revoke(CommandResult::Unknown)
            | RegisterOperation::Start(CommandResult::Unknown, _)
            | RegisterOperation::Pause(CommandResult::Unknown)
            | RegisterOperation::Resume(CommandResult::Unknown)
            | RegisterOperation::Abort(CommandResult::Unknown)
            | RegisterOperation::Lift(CommandResult::Unknown, _)
    )
}

/// Calls and responses in the order of time. At the same instant the call comes first: that allows more
/// orders, never fewer.
fn actions(operations: &[Timed]) -> Vec<(usize, Action<RegisterOperation>)> {
    let mut events = Vec::new();
    for (process, timed) in operations.iter().enumerate() {
        let end = (timed.answered.is_none(), timed.answered, 1);
        events.push(((false, Some(timed.asked), 0), process, Action::Call(timed.operation.clone())));
        events.push((end, process, Action::Response(timed.operation.clone())));
    }
    events.sort_by_key(|(at, process, _)| (*at, *process));
    events.into_iter().map(|(_, process, action)| (process, action)).collect()
}

fn describe(key: &Register, operations: &[Timed]) -> String {
    let mut operations: Vec<&Timed> = operations.iter().collect();
    operations.sort_by_key(|timed| timed.asked);
    let begin = operations.first().map(|timed| timed.asked);
    let seconds = |at: Monotonic| begin.map_or(0.0, |begin| at.since(begin).as_secs_f64());
    let lines: BTreeSet<String> = operations
        .iter()
        .map(|timed| {
            let answered =
                timed.answered.map_or_else(|| "never".to_owned(), |at| format!("{:8.3}", seconds(at)));
            format!("  {:8.3} - {answered} {:?}", seconds(timed.asked), timed.operation)
        })
        .collect();
    format!("{key:?} is not linearizable:\n{}", lines.into_iter().collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::CommandOutput;
    use crate::history::model::Seen;
    use std::time::Duration;

    fn call(asked: u64, answered: u64, arguments: &[&str], code: i32, stdout: &str, stderr: &str) -> Call {
        let at = |ms| Monotonic::from_start(Duration::from_millis(ms));
        Call {
            asked: at(asked),
            answered: Some(at(answered)),
            at: "n1".to_owned(),
            arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
            ended: Some(CommandOutput { code, stdout: stdout.to_owned(), stderr: stderr.to_owned() }),
        }
    }

    fn add(asked: u64, answered: u64, is_done: bool) -> Call {
        let refusal = r#"{"error":{"code":"rejected","message":"there is an operator ada"}}"#;
        let (code, output) = if is_done { (0, "") } else { (1, refusal) };
        call(asked, answered, &["operator", "add", "ada", "--role", "viewer"], code, "", output)
    }

    fn list(asked: u64, answered: u64, names: &[&str]) -> Call {
        let names: Vec<_> = names.iter().map(|name| serde_json::json!({ "name": name })).collect();
        let told = serde_json::Value::from(names).to_string();
        call(asked, answered, &["operator", "list", "--output", "json"], 0, &told, "")
    }

    #[test]
    fn a_history_that_one_order_explains_is_accepted() {
        // The list was asked before the operator existed, and may still name it.
        let calls = [add(10, 50, true), list(5, 60, &["ada"]), add(55, 70, false), list(80, 90, &["ada"])];
        let verdict = check(&calls);
        assert_eq!(verdict.violations, Vec::<String>::new());
        assert_eq!((verdict.registers, verdict.operations), (1, 4));
    }

    #[test]
    fn a_read_that_misses_what_was_acknowledged_before_it_is_refused() {
        let verdict = check(&[add(10, 20, true), list(30, 40, &[])]);
        assert_eq!(verdict.violations.len(), 1, "{verdict:?}");
    }

    #[test]
    fn a_compare_and_set_with_two_winners_is_refused() {
        assert_eq!(check(&[add(10, 50, true), add(20, 40, true)]).violations.len(), 1);
        assert_eq!(check(&[add(10, 50, true), add(20, 40, false)]).violations.len(), 0);
    }

    #[test]
    fn a_command_without_an_answer_may_take_effect_but_not_come_and_go() {
        let lost = call(10, 20, &["operator", "add", "ada"], 1, "", r#"{"error":{"code":"no-quorum"}}"#);
        let with = |lists: &[Call]| check(&[std::slice::from_ref(&lost), lists].concat()).violations.len();
        assert_eq!(with(&[list(30, 40, &[])]), 0);
        assert_eq!(with(&[list(30, 40, &["ada"])]), 0);
        assert_eq!(with(&[list(30, 40, &[]), list(50, 60, &["ada"])]), 0, "it took effect late");
        assert_eq!(with(&[list(30, 40, &["ada"]), list(50, 60, &[])]), 1);
    }

    #[test]
    fn reads_between_the_same_changes_are_checked_once_but_all_are_counted() {
        let reads = |from: u64, names: &[&str]| {
            (0..2000).map(|at| list(from + 2 * at, from + 2 * at + 1, names)).collect::<Vec<_>>()
        };
        let calls = [reads(0, &[]), vec![add(5000, 5010, true)], reads(6000, &["ada"])].concat();
        let verdict = check(&calls);
        assert_eq!((verdict.violations.len(), verdict.operations), (0, 4001));
        let one_is_wrong = [calls, vec![list(20_000, 20_001, &[])]].concat();
        assert_eq!(check(&one_is_wrong).violations.len(), 1);
    }

    #[test]
    fn reads_that_overlap_a_change_or_differ_are_kept() {
        let changes = [timed(100, 200, RegisterOperation::Add(CommandResult::Done))];
        let read = |asked, answered, there| timed(asked, answered, RegisterOperation::SeeOperator(there));
        let before = [read(0, 10, false), read(20, 30, false), read(40, 50, true)];
        let met = [read(150, 160, true), read(90, 210, false), read(190, 250, true)];
        let after = [read(300, 310, true), read(320, 330, true)];
        let kept = |reads: &[Timed]| drop_repeated_reads(&changes, reads.to_vec()).len();
        assert_eq!((kept(&before), kept(&met), kept(&after)), (2, 3, 1));
        assert_eq!(kept(&[&before[..], &met, &after].concat()), 6);
    }

    fn timed(asked: u64, answered: u64, operation: RegisterOperation) -> Timed {
        let at = |ms| Monotonic::from_start(Duration::from_millis(ms));
        Timed { asked: at(asked), answered: Some(at(answered)), operation }
    }

    fn holds(operations: &[Timed]) -> bool {
        WGLChecker::<Registers>::is_linearizable(History::from_actions(actions(operations)))
    }

    fn seen(revision: u64, phase: &str, paused: bool) -> RegisterOperation {
        RegisterOperation::SeeRollout(Seen { revision: Some(revision), phase: phase.to_owned(), paused })
    }

    #[test]
    fn a_rollout_that_is_seen_to_go_back_in_time_is_refused() {
        assert!(holds(&[
            timed(0, 10, seen(3, "rolling", false)),
            timed(20, 30, seen(5, "reverting", false))
        ]));
        assert!(!holds(&[timed(0, 10, seen(5, "rolling", false)), timed(20, 30, seen(4, "rolling", false))]));
        assert!(holds(&[timed(0, 25, seen(5, "rolling", false)), timed(20, 30, seen(4, "rolling", false))]));
        assert!(!holds(&[timed(0, 10, seen(5, "held", false)), timed(20, 30, seen(6, "completed", false))]));
    }

    #[test]
    fn an_acknowledged_order_is_seen_by_later_reads() {
        let paused = timed(0, 10, RegisterOperation::Pause(CommandResult::Done));
        assert!(holds(&[paused.clone(), timed(20, 30, seen(5, "rolling", true))]));
        assert!(!holds(&[paused, timed(20, 30, seen(5, "rolling", false))]));
        let aborted = timed(0, 10, RegisterOperation::Abort(CommandResult::Done));
        assert!(holds(&[aborted.clone(), timed(20, 30, seen(5, "reverting", false))]));
        assert!(!holds(&[aborted, timed(20, 30, seen(5, "completed", false))]));
    }

    #[test]
    fn a_rollback_may_be_stopped_but_not_reversed() {
        let (reverting, stopped) =
            (seen(26, "reverting", false), RegisterOperation::Abort(CommandResult::Done));
        let history =
            |last| [timed(0, 10, reverting.clone()), timed(20, 30, stopped.clone()), timed(40, 50, last)];
        assert!(holds(&history(seen(27, "halted", false))));
        assert!(holds(&history(seen(28, "held", false))));
        assert!(!holds(&history(seen(27, "rolling", false))));
    }

    #[test]
    fn a_plan_is_started_once() {
        let first = timed(0, 10, RegisterOperation::Start(CommandResult::Done, Some(7)));
        assert!(!holds(&[
            first.clone(),
            timed(20, 30, RegisterOperation::Start(CommandResult::Done, Some(8)))
        ]));
        assert!(!holds(&[first, timed(20, 30, RegisterOperation::SeeStarted(8))]));
    }

    #[test]
    fn a_lifted_quarantine_returns_only_by_another_rollout() {
        let lifted = timed(10, 20, RegisterOperation::Lift(CommandResult::Done, Some(7)));
        assert!(holds(&[lifted.clone(), timed(30, 40, RegisterOperation::SeeQuarantine(Some(8)))]));
        assert!(!holds(&[lifted, timed(30, 40, RegisterOperation::SeeQuarantine(Some(7)))]));
    }
}
