//! `relupctl rollout`.

use crate::connection::{Session, answer, present};
use crate::error::exit::Exit;
use crate::hosts::site_access;
use crate::output::human;
use crate::prompt::risk::Consent;
use crate::rollout::start::{Override, PlanRiskArgs, start};
use crate::rollout::watch;
use crate::scope::selectors::Selectors;
use crate::scope::{Scope, rollout_selector};
use crate::view::rollout::{rollout_text, rollouts_text, summary, why_text};
use clap::{Args, Subcommand, ValueEnum};
use relupd_proto::api::v1;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a rollout from a plan
    ///
    /// Pass the ID that `relupctl plan` printed, or the name of an app to start its newest plan. The plan is refused if
    /// anything it depends on has changed since it was created. The rollout continues even if you stop watching.
    #[command(
        after_long_help = "Examples:\n  relupctl rollout start p2 --watch\n  relupctl rollout start shop"
    )]
    Start {
        /// ID of the plan, or name of its app; a word such as p2 is always read as an ID
        plan: String,
        /// Watch the rollout until it finishes
        #[arg(long, short)]
        watch: bool,
        #[command(flatten)]
        exception: Override,
        #[command(flatten)]
        risks: PlanRiskArgs,
    },
    /// Watch a rollout until it finishes
    ///
    /// The exit code reports the outcome; see `relupctl --help`. Ctrl-C stops watching but does not stop the rollout.
    #[command(after_long_help = "Example:\n  relupctl rollout watch r7 --timeout 10m")]
    Watch(Selector),
    /// Explain what a rollout is waiting for
    ///
    /// Use this when a rollout seems stuck. Each line shows a node, how long the wait has lasted and when it times out.
    #[command(after_long_help = "Example:\n  relupctl rollout why")]
    Why(Selector),
    /// Pause a rollout after the nodes in progress
    ///
    /// Nodes in progress finish their upgrade, but no others start. A failure still triggers a rollback.
    #[command(after_long_help = "Example:\n  relupctl rollout pause shop")]
    Pause(Selector),
    /// Resume a paused rollout
    ///
    /// The rollout continues where `relupctl rollout pause` stopped it.
    #[command(after_long_help = "Example:\n  relupctl rollout resume shop")]
    Resume(Selector),
    /// Promote the canary and continue with the other nodes
    ///
    /// Only needed if the app's spec sets `promote = "manual"`. If you promote early, the promotion takes effect once
    /// the canary is healthy.
    #[command(after_long_help = "Example:\n  relupctl rollout promote shop")]
    Promote(Selector),
    /// Mark an interrupted task as done, or run it again
    ///
    /// Use this when `relupctl rollout why` reports that a task's outcome is unknown, for example because its node lost
    /// power. Before you decide, check what the task changed, such as the database.
    #[command(after_long_help = "Example:\n  relupctl rollout task r7 again")]
    Task {
        /// ID of the rollout, or name of its app
        rollout: String,
        /// What to do with the task
        decision: TaskDecision,
    },
    /// Abort a rollout and roll back the nodes it changed
    ///
    /// You can abort a rollout in any phase.
    #[command(after_long_help = "Example:\n  relupctl rollout abort shop")]
    Abort {
        #[command(flatten)]
        selector: Selector,
        /// Leave the nodes as they are instead of rolling back
        #[arg(long, conflicts_with = "revert")]
        hold: bool,
        /// Roll back the changed nodes (default)
        #[arg(long)]
        revert: bool,
    },
    /// List rollouts, newest first
    ///
    /// Shows the ID and outcome of each rollout. The cluster keeps the last 64.
    #[command(after_long_help = "Example:\n  relupctl rollout list shop")]
    List {
        /// List only the rollouts of this app
        app: Option<String>,
    },
    /// Show the details of a rollout
    ///
    /// Shows each node's progress, the reason for any failure and what to do next. For hot upgrades it also shows
    /// timings, such as how long processes were suspended.
    #[command(after_long_help = "Example:\n  relupctl rollout show r7")]
    Show(Selector),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TaskDecision {
    /// Mark the task as done and continue the rollout
    Done,
    /// Run the task again
    Again,
}

#[derive(Debug, Args)]
pub(crate) struct Selector {
    /// ID of the rollout (e.g. r7), or name of its app [default: the rollout in progress]
    rollout: Option<String>,
}

impl Command {
    /// Fails if the command is for another app than the options select.
    async fn restrict_to(&mut self, selectors: &Selectors<'_>, session: &Session) -> anyhow::Result<()> {
        let rollout = match self {
            Self::List { .. } => return Ok(()),
            Self::Start { plan, .. } => return rollout_selector::expect_plan(session, selectors, plan).await,
            Self::Task { rollout, .. } => rollout,
            Self::Watch(selector)
            | Self::Why(selector)
            | Self::Pause(selector)
            | Self::Resume(selector)
            | Self::Promote(selector)
            | Self::Abort { selector, .. }
            | Self::Show(selector) => selector.rollout.get_or_insert_default(),
        };
        *rollout = rollout_selector::select_rollout(session, selectors, rollout).await?;
        Ok(())
    }

    /// Whether it watches a rollout, or may ask a question.
    pub(crate) const fn may_wait(&self) -> bool {
        match self {
            Self::Watch(_) | Self::Start { .. } => true,
            Self::Why(_)
            | Self::Pause(_)
            | Self::Resume(_)
            | Self::Promote(_)
            | Self::Task { .. }
            | Self::Abort { .. }
            | Self::List { .. }
            | Self::Show(_) => false,
        }
    }
}

pub(crate) async fn run(mut command: Command, scope: &Scope) -> anyhow::Result<Exit> {
    let session = scope.connect().await?;
    if let Some(selectors) = scope.selectors() {
        command.restrict_to(&selectors, &session).await?;
    }
    let mut client = session.rollouts();
    match command {
        Command::Start { plan, watch, exception, risks } => {
            let consent = risks.offered_in(Consent::new(session.format, false));
            // If the plan cannot be read, starting it gives the better error.
            let app = if watch { rollout_selector::app_of_plan(&session, &plan).await.ok() } else { None };
            let Some(app) = app else { return start(session, plan, watch, exception, consent).await };
            let rules_before = site_access::rules_of(&session, &app).await;
            let exit = start(session.clone(), plan, watch, exception, consent).await?;
            if exit == Exit::Done {
                site_access::confirm_plan(&session, &app, rules_before.as_ref()).await?;
            }
            return Ok(exit);
        }
        Command::Watch(Selector { rollout }) => {
            return watch::run(session, rollout.unwrap_or_default()).await;
        }
        Command::Why(Selector { rollout }) => {
            let request = v1::ExplainRolloutRequest { rollout: rollout.unwrap_or_default() };
            let explained = answer(client.explain_rollout(request).await)?;
            session.format.print(&explained, |explained| why_text(explained, human::now()))?;
        }
        Command::Pause(Selector { rollout }) => {
            let request = v1::PauseRolloutRequest { rollout: rollout.unwrap_or_default() };
            let paused = answer(client.pause_rollout(request).await)?.rollout;
            let id = print_change(&session, paused, "is paused: nodes in progress will still finish")?;
            session.format.note(format!("resume it with `relupctl rollout resume {id}`"));
        }
        Command::Resume(Selector { rollout }) => {
            let request = v1::ResumeRolloutRequest { rollout: rollout.unwrap_or_default() };
            let resumed = answer(client.resume_rollout(request).await)?.rollout;
            print_change(&session, resumed, "resumed")?;
        }
        Command::Promote(Selector { rollout }) => {
            let request = v1::PromoteRolloutRequest { rollout: rollout.unwrap_or_default() };
            let promoted = answer(client.promote_rollout(request).await)?.rollout;
            print_change(&session, promoted, "promoted: it continues once the canary is healthy")?;
        }
        Command::Task { rollout, decision } => {
            let again = decision == TaskDecision::Again;
            let settled = answer(client.settle_task(v1::SettleTaskRequest { rollout, again }).await)?.rollout;
            print_change(
                &session,
                settled,
                if again { "will rerun the task" } else { "continues: task marked as done" },
            )?;
        }
        Command::Abort { selector: Selector { rollout }, hold, revert: _ } => {
            let mode = if hold { v1::AbortMode::Hold } else { v1::AbortMode::Revert };
            let request = v1::AbortRolloutRequest { rollout: rollout.unwrap_or_default(), mode: mode.into() };
            let aborted = answer(client.abort_rollout(request).await)?.rollout;
            let what = if hold {
                "aborted: nodes are left as they are"
            } else {
                "aborted: changed nodes will roll back"
            };
            let id = print_change(&session, aborted, what)?;
            session.format.note(format!("check the nodes with `relupctl rollout show {id}`"));
        }
        Command::List { app } => {
            let request = v1::ListRolloutsRequest { app: app.unwrap_or_default() };
            let list = answer(client.list_rollouts(request).await)?;
            session.format.print(&list.rollouts, |all| rollouts_text(all, human::now()))?;
        }
        Command::Show(Selector { rollout }) => {
            let request = v1::GetRolloutRequest { rollout: rollout.unwrap_or_default() };
            let found = present(answer(client.get_rollout(request).await)?.rollout)?;
            session.format.print(&found, |rollout| rollout_text(rollout, human::now(), session.verbose))?;
        }
    }
    Ok(Exit::Done)
}

/// Confirms a change to the rollout and returns its ID.
fn print_change(session: &Session, rollout: Option<v1::Rollout>, what: &str) -> anyhow::Result<String> {
    let rollout = present(rollout)?;
    let id = summary(&rollout)?.id.clone();
    session.format.print(&rollout, |_| format!("rollout {id} {what}"))?;
    Ok(id)
}
