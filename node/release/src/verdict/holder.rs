//! The places in a VM that can hold an outdated value.

use super::words::count;
use crate::function::source_name;
use serde::{Deserialize, Serialize};

/// Where a value is stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Holder {
    /// The state of generic servers with this callback module.
    State(String),
    /// The state or the dictionary of other processes.
    Process,
    /// Like `Process`, if the VM reports the module that started the processes.
    ProcessOf(String),
    /// The ETS table with this name.
    Table(String),
    /// The DETS table with this name.
    Dets(String),
    Environment,
    /// OTP's timer server, whose jobs cannot be inspected.
    Timer,
    PersistentTerm,
    /// The persistent term with this key, in which everything but atoms is replaced with `_`.
    PersistentKey(String),
}

/// The holder in words. `number` is how many processes it has.
#[must_use]
pub fn holder_name(holder: &Holder, number: u64) -> String {
    let processes = count(number, "process", "processes");
    match holder {
        Holder::State(module) => format!("the state of {processes} of {}", source_name(module)),
        Holder::Process => format!("the state or dictionary of {processes}"),
        Holder::ProcessOf(module) => {
            format!("the state or dictionary of {processes} of {}", source_name(module))
        }
        Holder::Table(name) => format!("ETS table {}", source_name(name)),
        Holder::Dets(name) => format!("DETS table {}", source_name(name)),
        Holder::Environment => "the application environment".to_owned(),
        Holder::Timer => "a job of the timer server".to_owned(),
        Holder::PersistentTerm => "a persistent term".to_owned(),
        Holder::PersistentKey(key) => format!("persistent term {key}"),
    }
}

/// `212 processes hold WHAT`, or else the first other holder. `None` if there is no holder.
pub(super) fn held(holders: &[(Holder, u64)], what: &str) -> Option<String> {
    let in_processes = holders
        .iter()
        .filter(|(holder, _)| matches!(holder, Holder::State(_) | Holder::Process | Holder::ProcessOf(_)));
    match in_processes.map(|(_, number)| number).sum::<u64>() {
        0 => holders.first().map(|(holder, number)| format!("{} holds {what}", holder_name(holder, *number))),
        some => Some(format!("{} {what}", count(some, "process holds", "processes hold"))),
    }
}
