//! Watches a rollout until it finishes. The rollout runs independently: the watch reconnects after a lost connection,
//! and Ctrl-C stops only the watch.

mod lines;
mod live;

use super::recent::Recent;
use crate::connection::{Session, present};
use crate::error::describe;
use crate::error::exit::{Exit, ServerError};
use crate::hosts::site_access;
use crate::output::{self, OutputFormat, human};
use crate::view::rollout::{rollout_text, success_text, summary};
use lines::Lines;
use live::Live;
use relupd_core::message;
use relupd_proto::api::v1;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

/// The delay between reconnection attempts.
const RETRY_EVERY: Duration = Duration::from_millis(500);

/// The limit on consecutive attempts. They take a minute, which is longer than a daemon restart.
const RETRIES: u32 = 120;

/// `rollout` is a rollout ID, an app name, or empty for the rollout in progress.
pub(crate) async fn run(session: Session, rollout: String) -> anyhow::Result<Exit> {
    run_after(session, rollout, Background::default()).await
}

/// What the command that started the rollout adds to the watch.
#[derive(Default)]
pub(crate) struct Background {
    /// The reasons for a restart that the plan has already shown.
    pub(crate) shown_reasons: Vec<String>,
    /// Whether the rollout brings another spec than the app had.
    pub(crate) changes_spec: bool,
}

pub(crate) async fn run_after(
    mut session: Session,
    rollout: String,
    background: Background,
) -> anyhow::Result<Exit> {
    let (format, limit) = (session.format, session.timeout.unwrap_or(Duration::MAX));
    let mut watch = Watch { view: View::new(format, session.verbose), rollout, background, ended: None };
    let why = tokio::select! {
        ended = watch.until_terminal(&mut session) => {
            let exit = ended?;
            watch.finish(&session, exit).await;
            return Ok(exit);
        }
        interrupted = tokio::signal::ctrl_c() => interrupted.map(|()| "stopped watching".to_owned())?,
        () = tokio::time::sleep(limit) => format!("stopped watching after {}", human::span(limit)),
    };
    watch.view.clear();
    let id = watch.rollout;
    format.note(message!(
        "{why}; the rollout continues"; hint: "run `relupctl rollout watch {id}` or `relupctl rollout abort {id}`"
    ));
    Ok(Exit::InProgress)
}

struct Watch {
    view: View,
    /// The user's selector, replaced by the ID after the first response so that the watch stays on the same rollout.
    rollout: String,
    background: Background,
    ended: Option<v1::Rollout>,
}

impl Watch {
    /// The rollout has ended, so Ctrl-C no longer changes the exit code.
    async fn finish(&self, session: &Session, exit: Exit) {
        self.view.clear();
        let Some(rollout) = &self.ended else { return };
        tokio::select! {
            () = self.report(session, rollout, exit) => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    }

    async fn report(&self, session: &Session, rollout: &v1::Rollout, exit: Exit) {
        super::migrations::report_after_rollback(session, rollout).await;
        let keeps_spec =
            self.background.changes_spec && rollout.spec_restored() == v1::SpecRestored::Unspecified;
        if matches!(exit, Exit::Refused | Exit::Halted) && keeps_spec {
            session.format.note(message!(
                "note: the cluster keeps the new spec; fix it or undo it, and deploy again";
                hint: "from format 16 on, a failed deploy restores the previous spec; see `relupctl cluster status`"
            ));
        }
        if rollout.spec_restored() == v1::SpecRestored::ExceptProtection
            && let Some(summary) = &rollout.summary
            && let Err(error) = site_access::confirm(session, &summary.app).await
        {
            session.format.note(describe(&error).context("error"));
        }
        if exit != Exit::Done
            && let Some(summary) = &rollout.summary
            && let Some(recent) = Recent::after(session, &summary.app, rollout).await
        {
            session.format.note(recent.serving());
        }
    }

    /// The rollout without the reasons for a restart that the operator has already read.
    fn without_shown_reasons(&self, rollout: &v1::Rollout) -> v1::Rollout {
        let is_shown = |check: &v1::Check| {
            check.result() == v1::CheckResult::NotHot && self.background.shown_reasons.contains(&check.reason)
        };
        let mut rollout = rollout.clone();
        rollout.nodes.iter_mut().for_each(|node| node.checks.retain(|check| !is_shown(check)));
        rollout
    }

    async fn until_terminal(&mut self, session: &mut Session) -> anyhow::Result<Exit> {
        let mut failures = 0;
        loop {
            let status = match self.stream(session, &mut failures).await? {
                Ok(exit) => return Ok(exit),
                Err(status) => status,
            };
            failures += 1;
            if !ServerError::is_transient(&status) || failures > RETRIES {
                return Err(ServerError::from(status).into());
            }
            if failures == 1 {
                self.view.note("connection lost, reconnecting; the rollout continues");
            }
            tokio::time::sleep(RETRY_EVERY).await;
            // If this fails, the next attempt on the old connection reports the error.
            let _ = session.reconnect().await;
        }
    }

    /// Shows changes until the rollout is terminal, or the stream breaks.
    async fn stream(
        &mut self,
        session: &Session,
        failures: &mut u32,
    ) -> anyhow::Result<Result<Exit, tonic::Status>> {
        let request = v1::WatchRolloutRequest { rollout: self.rollout.clone() };
        let mut changes = match session.rollouts().watch_rollout(request).await {
            Ok(changes) => changes.into_inner(),
            Err(status) => return Ok(Err(status)),
        };
        loop {
            let change = match changes.message().await {
                Ok(Some(change)) => change,
                Ok(None) => return Ok(Err(tonic::Status::unavailable("the daemon closed the stream"))),
                Err(status) => return Ok(Err(status)),
            };
            *failures = 0;
            let rollout = present(change.rollout.as_ref())?;
            self.rollout.clone_from(&summary(rollout)?.id);
            self.view.show(&change)?;
            if let Some(exit) = Exit::of_phase(summary(rollout)?.phase()) {
                self.view.end(&self.without_shown_reasons(rollout), session)?;
                self.ended = Some(rollout.clone());
                return Ok(Ok(exit));
            }
        }
    }
}

enum View {
    /// On a terminal: one line for each node, redrawn.
    Live(Live),
    /// In a pipe or a log: one line for each change.
    Lines(Lines),
    /// For scripts: every change as a complete JSON value.
    Json,
}

impl View {
    fn new(format: OutputFormat, verbose: bool) -> Self {
        match format {
            OutputFormat::Json => Self::Json,
            OutputFormat::Table if io::stderr().is_terminal() && io::stdout().is_terminal() => {
                Self::Live(Live::new())
            }
            OutputFormat::Table => Self::Lines(Lines::new(verbose)),
        }
    }

    fn show(&mut self, change: &v1::WatchRolloutResponse) -> anyhow::Result<()> {
        match self {
            Self::Live(live) => live.show(change),
            Self::Lines(lines) => lines.print(change, human::now())?,
            Self::Json => OutputFormat::Json.print_next(change, |_| String::new())?,
        }
        Ok(())
    }

    fn note(&self, text: &str) {
        match self {
            Self::Live(live) => live.note(text),
            Self::Lines(_) | Self::Json => eprintln!("{}", output::printable(text)),
        }
    }

    /// Removes the lines that would be redrawn.
    fn clear(&self) {
        if let Self::Live(live) = self {
            live.clear();
        }
    }

    /// Shows the final state of the rollout.
    fn end(&self, rollout: &v1::Rollout, session: &Session) -> anyhow::Result<()> {
        self.clear();
        // Task output has already been streamed.
        let mut ended = rollout.clone();
        ended.tasks.iter_mut().for_each(|task| (task.output, task.output_dropped) = (String::new(), 0));
        let brief = if session.verbose { None } else { success_text(&ended, human::now()) };
        let text = brief.unwrap_or_else(|| rollout_text(&ended, human::now(), session.verbose));
        match self {
            Self::Live(_) => session.format.print(rollout, |_| text),
            Self::Lines(_) => session.format.print(rollout, |_| format!("\n{text}")),
            Self::Json => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::lines::Tasks;
    use super::*;

    fn change(phase: v1::Phase, steps: &[(&str, v1::NodeStep)]) -> v1::WatchRolloutResponse {
        let node = |(name, step): &(&str, v1::NodeStep)| v1::NodeProgress {
            node_id: (*name).to_owned(),
            node_name: (*name).to_owned(),
            step: (*step).into(),
            ..Default::default()
        };
        let summary = v1::RolloutSummary { id: "r1".to_owned(), phase: phase.into(), ..Default::default() };
        let rollout = v1::Rollout {
            summary: Some(summary),
            nodes: steps.iter().map(node).collect(),
            ..Default::default()
        };
        v1::WatchRolloutResponse { rollout: Some(rollout), waiting_for: Vec::new() }
    }

    #[test]
    fn only_changes_are_printed() {
        use v1::NodeStep::{Assigned, Baking, Planned};
        let mut lines = Lines::default();
        let first = change(v1::Phase::Rolling, &[("beam1", Assigned), ("beam2", Planned)]);
        assert_eq!(lines.changes(&first), ["beam1: assigned", "rollout r1 is rolling"]);
        assert!(lines.changes(&first).is_empty());
        let second = change(v1::Phase::Rolling, &[("beam1", Baking), ("beam2", Planned)]);
        assert_eq!(lines.changes(&second), ["beam1: baking"]);
    }

    #[test]
    fn a_good_rollout_prints_only_its_progress() {
        use v1::NodeStep::{Assigned, Baking, Committed, Draining, Preparing};
        use v1::Phase::{self, Committing, Completed, Rolling};
        let mut lines = Lines::new(false);
        let steps = [
            (Phase::Preparing, Preparing),
            (Rolling, Assigned),
            (Rolling, Baking),
            (Committing, Draining),
            (Completed, Committed),
        ];
        let printed = steps.map(|(phase, step)| lines.changes(&change(phase, &[("beam1", step)])));
        assert_eq!(printed.concat(), ["rollout r1 is preparing", "beam1: baking"]);
    }

    #[test]
    fn the_output_of_a_task_is_printed_line_by_line_as_it_comes() {
        let mut tasks = Tasks::default();
        let mut updates = |state: v1::TaskState, output: &str, output_dropped| {
            let task = v1::TaskRun {
                name: "migrate".to_owned(),
                node_name: "web-1".to_owned(),
                state: state.into(),
                output: output.to_owned(),
                output_dropped,
                ..Default::default()
            };
            tasks.updates(&v1::Rollout { tasks: vec![task], ..Default::default() })
        };
        assert_eq!(
            updates(v1::TaskState::Running, "one\n", 0),
            ["task migrate on web-1: running", "migrate: one"]
        );
        assert!(updates(v1::TaskState::Running, "one\n", 0).is_empty());
        assert_eq!(updates(v1::TaskState::Running, "two\n", 4), ["migrate: two"]);
        assert_eq!(
            updates(v1::TaskState::Done, "two\nthree\n", 4),
            ["migrate: three", "task migrate on web-1: done"]
        );
    }

    #[test]
    fn a_reason_is_printed_once() {
        let because = |phase| {
            let mut change = change(phase, &[]);
            if let Some(summary) = change.rollout.as_mut().and_then(|rollout| rollout.summary.as_mut()) {
                summary.reason = "beam1: unhealthy".to_owned();
            }
            change
        };
        let mut lines = Lines::default();
        assert_eq!(lines.changes(&because(v1::Phase::Halted)), ["rollout r1 is halted: beam1: unhealthy"]);
        assert_eq!(lines.changes(&because(v1::Phase::Reverting)), ["rollout r1 is rolling back"]);
    }
}
