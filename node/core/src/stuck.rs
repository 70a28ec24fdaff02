//! Collects the evidence that an instance is stuck, and not overloaded or waiting for its database.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A single slow message must not count, so the process has to stand still in this many inspections in a row.
const INSPECTIONS: u32 = 3;

/// A process that has a caller waiting, has taken no message during an inspection, and waits for no socket or pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedProcess {
    /// Its registered name or its pid.
    pub name: String,
    pub messages: u64,
}

impl fmt::Display for BlockedProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.strip_prefix("Elixir.").unwrap_or(&self.name);
        write!(f, "process {name} is stuck, with {} messages waiting", self.messages)
    }
}

/// Follows one VM.
#[derive(Debug, Default)]
pub struct StuckWatch {
    suspects: Vec<Suspect>,
}

#[derive(Debug)]
struct Suspect {
    latest: BlockedProcess,
    first_messages: u64,
    inspections: u32,
}

impl StuckWatch {
    /// Takes the result of an inspection. Returns a process whose mailbox has grown while it stood still.
    pub fn observe(&mut self, blocked: Vec<BlockedProcess>) -> Option<BlockedProcess> {
        let earlier = std::mem::take(&mut self.suspects);
        for latest in blocked {
            let known = earlier
                .iter()
                .find(|known| known.latest.name == latest.name && known.latest.messages <= latest.messages);
            self.suspects.push(Suspect {
                first_messages: known.map_or(latest.messages, |known| known.first_messages),
                inspections: known.map_or(1, |known| known.inspections.saturating_add(1)),
                latest,
            });
        }
        let is_stuck = |suspect: &&Suspect| {
            suspect.inspections >= INSPECTIONS && suspect.latest.messages > suspect.first_messages
        };
        self.suspects.iter().find(is_stuck).map(|suspect| suspect.latest.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each inspection has the length of the mailbox if the process was blocked.
    fn is_stuck(inspections: &[Option<u64>]) -> bool {
        let mut watch = StuckWatch::default();
        let results = inspections.iter().map(|messages| {
            let blocked = messages.map(|messages| BlockedProcess { name: "cart".to_owned(), messages });
            watch.observe(Vec::from_iter(blocked))
        });
        Vec::from_iter(results).pop().flatten().is_some()
    }

    #[test]
    fn a_process_is_stuck_only_if_its_mailbox_grows_through_three_inspections() {
        assert!(is_stuck(&[Some(5), Some(5), Some(9)]));
        assert!(!is_stuck(&[Some(5), Some(9)]));
        assert!(!is_stuck(&[Some(5), Some(5), Some(5)]));
        assert!(!is_stuck(&[Some(5), Some(4), Some(9)]));
        assert!(!is_stuck(&[Some(5), None, Some(7), Some(9)]));
    }
}
