//! The live terminal view: a line for the rollout, one per node, and what the rollout is waiting for.

use super::lines::{Tasks, Warnings, phase_line, step_text};
use crate::output::{one_line, printable};
use crate::view::rollout::with_crash;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use relupd_proto::api::v1;
use std::collections::BTreeMap;
use std::time::Duration;

const REDRAW: Duration = Duration::from_millis(120);

/// The template for a node that is at work, which is the only one that is animated.
const BUSY: &str = "  {spinner:.cyan} {msg} {elapsed:.dim}";

pub(super) struct Live {
    lines: MultiProgress,
    head: ProgressBar,
    nodes: BTreeMap<String, NodeLine>,
    waiting: ProgressBar,
    tasks: Tasks,
    warnings: Warnings,
}

/// A node's line. Its timer starts when this watch first sees the step.
struct NodeLine {
    bar: ProgressBar,
    text: String,
}

impl Live {
    pub(super) fn new() -> Self {
        let lines = MultiProgress::new();
        let head = lines.add(ProgressBar::no_length().with_style(style("{spinner} {msg} ({elapsed})")));
        head.enable_steady_tick(REDRAW);
        let waiting = lines.add(ProgressBar::no_length().with_style(style("{msg}")));
        Self {
            lines,
            head,
            nodes: BTreeMap::new(),
            waiting,
            tasks: Tasks::default(),
            warnings: Warnings::default(),
        }
    }

    pub(super) fn show(&mut self, change: &v1::WatchRolloutResponse) {
        let Some(rollout) = &change.rollout else { return };
        for line in self.tasks.updates(rollout).into_iter().chain(self.warnings.updates(rollout)) {
            self.note(&one_line(&line));
        }
        if let Some(summary) = &rollout.summary {
            self.head.set_message(with_crash(summary, &one_line(&phase_line(summary))));
        }
        let width = rollout.nodes.iter().map(|node| node.node_name.len()).max().unwrap_or_default();
        for node in &rollout.nodes {
            self.show_node(node, width);
        }
        let waiting: Vec<String> = change
            .waiting_for
            .iter()
            .map(|condition| format!("  waiting for: {}", one_line(&condition.text)))
            .collect();
        self.waiting.set_message(waiting.join("\n"));
    }

    fn show_node(&mut self, node: &v1::NodeProgress, width: usize) {
        let lines = &self.lines;
        let line = self.nodes.entry(node.node_id.clone()).or_insert_with(|| {
            let bar = lines.insert_before(&self.waiting, ProgressBar::no_length());
            NodeLine { bar, text: String::new() }
        });
        let text = one_line(&step_text(node));
        if line.text == text {
            return;
        }
        line.text.clone_from(&text);
        line.bar.set_style(style(template(node.step())));
        line.bar.reset_elapsed();
        line.bar.set_message(format!("{:<width$}  {text}", node.node_name));
        if template(node.step()) == BUSY {
            line.bar.enable_steady_tick(REDRAW);
        } else {
            line.bar.disable_steady_tick();
            line.bar.tick();
        }
    }

    pub(super) fn note(&self, text: &str) {
        // If this write fails, reporting the error would fail too.
        let _ = self.lines.println(printable(text));
    }

    pub(super) fn clear(&self) {
        let _ = self.lines.clear();
    }
}

fn style(template: &str) -> ProgressStyle {
    // A test checks that every template parses. If one does not, a plain spinner is better than a panic.
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner())
}

const fn template(step: v1::NodeStep) -> &'static str {
    match step {
        v1::NodeStep::Preparing
        | v1::NodeStep::Assigned
        | v1::NodeStep::Installing
        | v1::NodeStep::Baking
        | v1::NodeStep::Draining
        | v1::NodeStep::Committing
        | v1::NodeStep::Reverting => BUSY,
        v1::NodeStep::PrepareFailed | v1::NodeStep::Failed | v1::NodeStep::RevertFailed => "  ✗ {msg:.red}",
        v1::NodeStep::Healthy | v1::NodeStep::ReadyToCommit | v1::NodeStep::Committed => "  ✓ {msg:.green}",
        v1::NodeStep::Reverted => "  ↩ {msg:.yellow}",
        v1::NodeStep::Unspecified
        | v1::NodeStep::Planned
        | v1::NodeStep::Prepared
        | v1::NodeStep::Skipped => "  · {msg:.dim}",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_template_parses() {
        for number in 0..=17 {
            let step = v1::NodeStep::try_from(number).unwrap();
            assert!(ProgressStyle::with_template(template(step)).is_ok(), "{step:?}");
        }
    }
}
