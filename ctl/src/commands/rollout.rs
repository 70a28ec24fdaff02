//! `relupctl rollout`.

use super::plan::{Grouped, checks_text, ending, node_name, purpose};
use super::watch;
use crate::connection::{Session, answer, present};
use crate::exit::Exit;
use crate::human;
use crate::output::{fields, table};
use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use relupd_proto::api::v1;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Carry out a plan
    ///
    /// Use it after `relupctl plan`, with the id that it has printed. A plan is refused if something that it rests on has
    /// changed since. The rollout goes on by itself, also when you stop watching.
    #[command(after_long_help = "Example:\n  relupctl rollout start p2 --watch")]
    Start {
        /// Id of the plan
        plan: String,
        /// Watch the rollout until it ends
        #[arg(long, short)]
        watch: bool,
    },
    /// Watch a rollout until it ends
    ///
    /// The exit code tells how it has ended: see `relupctl --help`. Ctrl-C ends the watching, not the rollout.
    #[command(after_long_help = "Example:\n  relupctl rollout watch r7 --timeout 10m")]
    Watch(Selector),
    /// Tell what a rollout waits for
    ///
    /// Use it when nothing seems to happen: each line names a node, for how long it was waited for, and until when at most.
    #[command(after_long_help = "Example:\n  relupctl rollout why")]
    Why(Selector),
    /// Let no further node begin
    ///
    /// Use it to look around before the rollout goes on. Nodes that are at work finish, and a failure still reverts.
    #[command(after_long_help = "Example:\n  relupctl rollout pause shop")]
    Pause(Selector),
    /// Let a paused rollout go on
    ///
    /// Use it after `relupctl rollout pause`.
    #[command(after_long_help = "Example:\n  relupctl rollout resume shop")]
    Resume(Selector),
    /// Accept the canary, so that the other nodes follow
    ///
    /// Needed only with `promote = "manual"` in the app's spec. Given early, it counts once the canary is healthy.
    #[command(after_long_help = "Example:\n  relupctl rollout promote shop")]
    Promote(Selector),
    /// Say what has become of a task whose end nobody knows
    ///
    /// Use it when `relupctl rollout why` asks for it, because the task's node lost power for example. Look first at what the
    /// task works on, such as the database.
    #[command(after_long_help = "Example:\n  relupctl rollout task r7 again")]
    Task {
        /// Id of the rollout, or name of its app
        rollout: String,
        /// What follows
        decision: TaskDecision,
    },
    /// End a rollout, and revert the nodes that it has touched
    ///
    /// Use it when the new version is not what you want, in whatever phase the rollout is.
    #[command(after_long_help = "Example:\n  relupctl rollout abort shop")]
    Abort {
        #[command(flatten)]
        selector: Selector,
        /// Leave every node as it is
        #[arg(long, conflicts_with = "revert")]
        hold: bool,
        /// Revert the touched nodes (the default)
        #[arg(long)]
        revert: bool,
    },
    /// List rollouts, newest first
    ///
    /// Use it to find a rollout's id, or to see how the last ones have ended. The cluster keeps the last 64.
    #[command(after_long_help = "Example:\n  relupctl rollout list shop")]
    List {
        /// List rollouts of this app only
        app: Option<String>,
    },
    /// Show a rollout, node by node
    ///
    /// Use it to see why a rollout has ended as it has, and what to do now. It also tells what a hot upgrade has cost.
    #[command(after_long_help = "Example:\n  relupctl rollout show r7")]
    Show(Selector),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TaskDecision {
    /// It has done its work, and the rollout goes on
    Done,
    /// It runs once more
    Again,
}

#[derive(Debug, Args)]
pub(crate) struct Selector {
    /// Id of the rollout (r7), or name of its app [default: the rollout that is under way]
    rollout: Option<String>,
}

impl Command {
    pub(crate) const fn is_watching(&self) -> bool {
        match self {
            Self::Watch(_) | Self::Start { watch: true, .. } => true,
            Self::Start { watch: false, .. }
            | Self::Why(_)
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

pub(crate) async fn run(command: Command, session: Session) -> anyhow::Result<Exit> {
    let mut client = session.rollouts();
    match command {
        Command::Start { plan, watch } => return start(session, plan, watch).await,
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
            let id = print_change(&session, paused, "is paused: nodes at work finish, and no other begins")?;
            session.format.hint(&format!("let it go on with `relupctl rollout resume {id}`"));
        }
        Command::Resume(Selector { rollout }) => {
            let request = v1::ResumeRolloutRequest { rollout: rollout.unwrap_or_default() };
            let resumed = answer(client.resume_rollout(request).await)?.rollout;
            print_change(&session, resumed, "goes on")?;
        }
        Command::Promote(Selector { rollout }) => {
            let request = v1::PromoteRolloutRequest { rollout: rollout.unwrap_or_default() };
            let promoted = answer(client.promote_rollout(request).await)?.rollout;
            print_change(
                &session,
                promoted,
                "is promoted: the other nodes follow once the canary is healthy",
            )?;
        }
        Command::Task { rollout, decision } => {
            let again = decision == TaskDecision::Again;
            let settled = answer(client.settle_task(v1::SettleTaskRequest { rollout, again }).await)?.rollout;
            print_change(
                &session,
                settled,
                if again { "runs the task again" } else { "goes on: the task counts as done" },
            )?;
        }
        Command::Abort { selector: Selector { rollout }, hold, revert: _ } => {
            let mode = if hold { v1::AbortMode::Hold } else { v1::AbortMode::Revert };
            let request = v1::AbortRolloutRequest { rollout: rollout.unwrap_or_default(), mode: mode.into() };
            let aborted = answer(client.abort_rollout(request).await)?.rollout;
            let what = if hold {
                "is aborted, and every node stays as it is"
            } else {
                "is aborted, and touched nodes revert"
            };
            let id = print_change(&session, aborted, what)?;
            session.format.hint(&format!("see where each node is with `relupctl rollout show {id}`"));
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

/// Starts a plan, and with `watch` waits until the rollout has ended.
pub(super) async fn start(session: Session, plan_id: String, watch: bool) -> anyhow::Result<Exit> {
    let request = v1::StartRolloutRequest { plan_id };
    let started = present(answer(session.rollouts().start_rollout(request).await)?.rollout)?;
    let id = summary(&started)?.id.clone();
    if watch {
        return watch::run(session, id).await;
    }
    session.format.print(&started, |_| format!("rollout {id} has started"))?;
    session.format.hint(&format!("watch it with `relupctl rollout watch {id}`"));
    Ok(Exit::Done)
}

/// The summary, which every answer has.
pub(super) fn summary(rollout: &v1::Rollout) -> anyhow::Result<&v1::RolloutSummary> {
    present(rollout.summary.as_ref())
}

/// Prints what has become of the rollout, and returns its id.
fn print_change(session: &Session, rollout: Option<v1::Rollout>, what: &str) -> anyhow::Result<String> {
    let rollout = present(rollout)?;
    let id = summary(&rollout)?.id.clone();
    session.format.print(&rollout, |_| format!("rollout {id} {what}"))?;
    Ok(id)
}

/// A table of rollouts, and below it why those ended that have not completed.
pub(super) fn rollouts_text(rollouts: &[v1::RolloutSummary], now: Timestamp) -> String {
    if rollouts.is_empty() {
        return "no rollout yet: make a plan with `relupctl plan APP VERSION`".to_owned();
    }
    let mut table = table(&["rollout", "app", "to", "phase", "nodes", "started", "took"]);
    for rollout in rollouts {
        let paused = if rollout.paused_by.is_empty() { "" } else { ", paused" };
        table.add_row([
            rollout.id.clone(),
            rollout.app.clone(),
            rollout.version.clone(),
            format!("{}{paused}", human::label(rollout.phase())),
            format!("{} of {}", rollout.nodes_done, rollout.nodes_total),
            human::ago(rollout.started_at.as_ref(), now),
            human::took(rollout.started_at.as_ref(), rollout.ended_at.as_ref(), now),
        ]);
    }
    let reasons = rollouts.iter().filter(|rollout| !rollout.reason.is_empty());
    let reasons: Vec<String> =
        reasons.map(|rollout| format!("- {}: {}", rollout.id, rollout.reason)).collect();
    if reasons.is_empty() { table.text() } else { format!("{}\n\n{}", table.text(), reasons.join("\n")) }
}

/// `rollout r2 is rolling, paused by ada`
pub(super) fn phase_text(rollout: &v1::RolloutSummary) -> String {
    let phase = match rollout.phase() {
        v1::Phase::NeedsOperator => "needs an operator".to_owned(),
        phase => format!("is {}", human::label(phase)),
    };
    let paused = if rollout.paused_by.is_empty() {
        String::new()
    } else {
        format!(", paused by {}", rollout.paused_by)
    };
    format!("rollout {} {phase}{paused}", rollout.id)
}

/// `rollout r2 is rolling: shop to 0.2.0, 1 of 3 nodes done after 12s`
fn headline(rollout: &v1::RolloutSummary, now: Timestamp) -> String {
    let took = human::took(rollout.started_at.as_ref(), rollout.ended_at.as_ref(), now);
    let nodes = human::count(rollout.nodes_total as usize, "node");
    let progress = match Exit::of_phase(rollout.phase()) {
        None => format!(", {} of {nodes} done after {took}", rollout.nodes_done),
        Some(_) if rollout.nodes_total == 0 => format!(", ended after {took}"),
        Some(_) => format!(" on {nodes}, ended after {took}"),
    };
    let purpose = purpose(rollout.goal(), &rollout.app, &rollout.version);
    format!("{}: {purpose}{progress}", phase_text(rollout))
}

/// The reason of the phase with its name, if there is one.
fn reason(rollout: &v1::RolloutSummary) -> Option<(&'static str, String)> {
    let name = if rollout.phase() == v1::Phase::Committing { "state" } else { "why" };
    (!rollout.reason.is_empty()).then(|| (name, rollout.reason.clone()))
}

/// The answer first, then each node, then what to do.
pub(super) fn rollout_text(rollout: &v1::Rollout, now: Timestamp, verbose: bool) -> String {
    let mut parts = Vec::new();
    // The remedies of a refused rollout name each check that has failed, with its reason: once is enough.
    let is_refused = rollout.summary.as_ref().is_some_and(|summary| summary.phase() == v1::Phase::Refused);
    let remedies_tell_all = is_refused && !rollout.remedies.is_empty() && !verbose;
    if let Some(summary) = &rollout.summary {
        let started = format!(
            "{} by {}, from plan {}",
            human::clock_time(summary.started_at.as_ref()),
            summary.started_by,
            rollout.plan_id
        );
        let reason = reason(summary).filter(|_| !remedies_tell_all);
        let facts: Vec<_> = reason.into_iter().chain([("started", started)]).collect();
        parts.push(format!("{}\n{}", headline(summary, now), fields(&facts)));
    }
    parts.extend(rollout.tasks.iter().map(|task| task_text(task, verbose)));
    if !rollout.nodes.is_empty() {
        parts.push(progress_text(&rollout.nodes));
    }
    parts.extend(rollout.summary.as_ref().and_then(|summary| leaving_text(summary, &rollout.leaving)));
    parts.extend(cost_table(&rollout.nodes));
    let checks = rollout.nodes.iter().map(|node| (node.node_name.as_str(), node.checks.as_slice()));
    if let Some(text) = checks_text(checks, verbose).filter(|_| !remedies_tell_all) {
        parts.push(format!("checks:\n{text}"));
    }
    if !rollout.remedies.is_empty() {
        parts.push(remedies_text(&rollout.remedies));
    }
    parts.join("\n\n")
}

/// How a task has ended. If that was not well, also what it has printed.
fn task_text(task: &v1::TaskRun, verbose: bool) -> String {
    if task.state() == v1::TaskState::Done && !verbose {
        return task_state(task);
    }
    let lines: String = task.output.lines().map(|line| format!("\n  {line}")).collect();
    let before = match task.output_dropped {
        0 => String::new(),
        dropped => format!("\n  ({dropped} bytes before this are in {} on {})", task.log, task.node_name),
    };
    format!("{}{before}{lines}", task_state(task))
}

/// `task migrate on web-1: failed: it ended with exit status: 1`
pub(super) fn task_state(task: &v1::TaskRun) -> String {
    let state = human::label(task.state());
    let reason = if task.reason.is_empty() { String::new() } else { format!(": {}", task.reason) };
    format!("task {} on {}: {state}{reason}", task.name, task.node_name)
}

/// Where the rollout takes the app away. Only one that completes does so.
fn leaving_text(rollout: &v1::RolloutSummary, leaving: &[String]) -> Option<String> {
    let ending = ending(&rollout.app, leaving);
    match Exit::of_phase(rollout.phase()) {
        _ if leaving.is_empty() => None,
        None => Some(format!("once every node is done, {ending}")),
        Some(Exit::Done) => Some(ending),
        Some(_) => None,
    }
}

/// The step of each node, with longer details below the table.
fn progress_text(nodes: &[v1::NodeProgress]) -> String {
    let mut table = table(&["node", "from", "method", "step"]);
    let mut details = Grouped::default();
    for node in nodes {
        let mut step = human::label(node.step());
        let detail = match node.step() {
            // `by relup down`
            v1::NodeStep::Reverted => {
                step = format!("{step} {}", node.detail).trim_end().to_owned();
                ""
            }
            // It is made of the checks, which are shown by themselves.
            v1::NodeStep::Prepared | v1::NodeStep::PrepareFailed if !node.checks.is_empty() => "",
            _ => node.detail.as_str(),
        };
        table.add_row([
            node_name(&node.node_name, node.canary),
            human::or_dash(&node.from),
            human::label(node.method()),
            step,
        ]);
        if !detail.is_empty() {
            details.add(detail.to_owned(), &node.node_name);
        }
    }
    match details.text() {
        Some(details) => format!("{}\n\n{details}", table.text()),
        None => table.text(),
    }
}

/// What hot upgrades have cost, on the nodes where that was measured.
fn cost_table(nodes: &[v1::NodeProgress]) -> Option<String> {
    let measured: Vec<(&str, &v1::Measured)> =
        nodes.iter().filter_map(|node| Some((node.node_name.as_str(), node.measured.as_ref()?))).collect();
    if measured.is_empty() {
        return None;
    }
    let mut table =
        table(&["node", "upgraded in", "suspended", "longest", "code_change", "longest", "queue"]);
    for (node, measured) in measured {
        let processes = if measured.suspended == 1 { "process" } else { "processes" };
        table.add_row([
            node.to_owned(),
            human::micros(measured.took_us),
            format!("{} {processes}", measured.suspended),
            human::micros(measured.longest_suspend_us),
            format!("{} in {}", measured.code_changes, human::micros(measured.code_change_us)),
            human::micros(measured.longest_code_change_us),
            measured.longest_queue.to_string(),
        ]);
    }
    Some(table.text())
}

fn remedies_text(remedies: &[v1::Remedy]) -> String {
    let line = |remedy: &v1::Remedy| {
        let at = if remedy.node_name.is_empty() { String::new() } else { format!("{}: ", remedy.node_name) };
        format!("- {at}{}\n  {}", remedy.reason, remedy.remedy)
    };
    let lines: Vec<String> = remedies.iter().map(line).collect();
    format!("what to do:\n{}", lines.join("\n"))
}

fn why_text(explained: &v1::ExplainRolloutResponse, now: Timestamp) -> String {
    let rollout = explained.rollout.as_ref();
    let summary = rollout.and_then(|rollout| rollout.summary.as_ref());
    let mut lines: Vec<String> = summary.iter().map(|summary| headline(summary, now)).collect();
    lines.extend(summary.and_then(reason).map(|(name, reason)| format!("{name}: {reason}")));
    if explained.waiting_for.is_empty() {
        lines.push(match summary.filter(|summary| Exit::of_phase(summary.phase()).is_some()) {
            Some(summary) => {
                format!(
                    "it has ended, and waits for nothing; see each node with `relupctl rollout show {}`",
                    summary.id
                )
            }
            None => "it waits for nothing".to_owned(),
        });
    } else {
        lines.push("it waits for:".to_owned());
        lines.extend(explained.waiting_for.iter().map(|condition| format!("- {}", condition.text)));
    }
    lines.extend(explained.troubles.iter().map(|met| format!("{} last met: {}", met.node_name, met.text)));
    let remedies = rollout.map(|rollout| rollout.remedies.as_slice()).unwrap_or_default();
    if !remedies.is_empty() {
        lines.push(remedies_text(remedies));
    }
    lines.join("\n")
}
