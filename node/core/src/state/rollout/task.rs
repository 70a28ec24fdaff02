//! Rollout tasks. An app has at most one running task, across all of its rollouts.

use crate::ids::{AppName, CommandId, NodeId, RolloutId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The last run of a task in a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRun {
    /// The command that ordered the run. Unlike a counter it is never reused, even after restoring a backup.
    pub id: CommandId,
    /// As in the rollout's spec.
    pub name: String,
    pub node: NodeId,
    pub at: Timestamp,
    /// `None`: ordered, and possibly running.
    pub end: Option<TaskEnd>,
    /// The tail of the task's output.
    pub output: Output,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskEnd {
    Done,
    Failed {
        reason: String,
    },
    /// The rollout ended first.
    NotBegun,
    /// The task was interrupted at an unknown point, and is not running.
    Unknown,
    /// The host has left the cluster, so it is unknown whether the task finished or is still running.
    NodeRemoved,
    /// An operator chose to run it again.
    ToRepeat,
}

impl TaskEnd {
    /// Whether the outcome is unknown, so that an operator can resolve it.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self, Self::Unknown | Self::NodeRemoved)
    }
}

/// An order to a node to run a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOrder {
    /// As in [`TaskRun`].
    pub id: CommandId,
    pub rollout: RolloutId,
    pub node: NodeId,
    /// The node's instance must not run until the task has ended, even if the rollout has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_offline: bool,
}

/// Sent by the node that runs the task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    pub node: NodeId,
    pub app: AppName,
    pub id: CommandId,
    pub printed: Printed,
    pub end: Option<TaskEnd>,
}

/// A chunk of a task's output. Offsets refer to the task's log on its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Printed {
    pub from: u64,
    /// The number of bytes after `from` that were skipped, because too much arrived at once.
    pub skipped: u64,
    pub text: String,
    /// The offset of the next chunk.
    pub next: u64,
}

/// The tail of a task's output so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// The number of bytes before `kept`.
    pub dropped: u64,
    pub kept: String,
    /// The offset of the next chunk.
    pub next: u64,
}

/// The number of bytes kept per run. The full output is on the node.
const KEPT: usize = 16 << 10;

impl Output {
    /// Appends a chunk unless it is a duplicate. Drops the oldest lines if the output is too long.
    pub fn push(&mut self, printed: &Printed) {
        if printed.from != self.next {
            return;
        }
        self.next = printed.next;
        if printed.skipped > 0 {
            self.dropped += self.kept.len() as u64 + printed.skipped;
            self.kept.clear();
        }
        self.kept.push_str(&printed.text);
        let Some(excess) = self.kept.len().checked_sub(KEPT).filter(|excess| *excess > 0) else { return };
        let after_line = self.kept.as_bytes()[excess..].iter().position(|byte| *byte == b'\n');
        let line = after_line.map(|at| excess + at + 1).filter(|line| *line < self.kept.len());
        let cut = self.kept.ceil_char_boundary(line.unwrap_or(excess));
        self.kept.drain(..cut);
        self.dropped += cut as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends the next chunk.
    fn push(output: &mut Output, skipped: u64, text: &str) {
        let from = output.next;
        let next = from + skipped + text.len() as u64;
        output.push(&Printed { from, skipped, text: text.to_owned(), next });
    }

    #[test]
    fn a_chunk_is_added_once_and_skipped_bytes_are_counted() {
        let mut output = Output::default();
        let first = Printed { from: 0, skipped: 0, text: "one\n".to_owned(), next: 4 };
        output.push(&first);
        output.push(&first);
        assert_eq!((output.kept.as_str(), output.dropped), ("one\n", 0));
        push(&mut output, 100, "two\n");
        assert_eq!((output.kept.as_str(), output.dropped, output.next), ("two\n", 104, 108));
    }

    #[test]
    fn an_output_keeps_its_newest_lines() {
        let mut output = Output::default();
        let line = "\u{fc}ber alles\n";
        for _ in 0..KEPT {
            push(&mut output, 0, line);
        }
        assert!(output.kept.starts_with(line) && output.kept.ends_with(line));
        assert!((KEPT - line.len()..=KEPT).contains(&output.kept.len()));
        assert_eq!(output.dropped + output.kept.len() as u64, (KEPT * line.len()) as u64);
        push(&mut output, 0, &format!("{}\n", "\u{fc}".repeat(KEPT)));
        assert!(output.kept.len() <= KEPT && output.kept.starts_with('\u{fc}'), "a long line is not lost");
    }
}
