//! `relupctl schedule`.

use crate::connection::{Session, answer, present};
use crate::error::exit::Exit;
use crate::output::{self, OutputFormat, human, printable};
use crate::scope::time_limit;
use crate::view::schedule::{output_text, runs_text, schedules_text};
use clap::{Args, Subcommand};
use relupd_core::{Message, bail};
use relupd_proto::api::v1;
use serde::Serialize;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct ScheduleArgs {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List schedules with their last and next runs
    ///
    /// Also shows what has gone wrong with them. `relupctl schedule` alone does the same.
    #[command(after_long_help = "Example:\n  relupctl schedule list shop")]
    List {
        /// Name of the app [default: all]
        app: Option<String>,
    },
    /// Show a schedule's recent runs, and the output of one
    ///
    /// The cluster keeps the last five runs and the last failed one, each with the end of its output.
    #[command(after_long_help = "Example:\n  relupctl schedule show shop nightly-report")]
    Show {
        /// Name of the app
        app: String,
        /// Name of the schedule
        name: String,
        /// Show the output of this run [default: the newest]
        #[arg(long, value_name = "ID")]
        run: Option<String>,
    },
    /// Start a run of a schedule now
    ///
    /// Prints its output until it ends, and fails if it does. The run continues if you interrupt relupctl, and the
    /// schedule's own times are not affected.
    #[command(after_long_help = "Example:\n  relupctl schedule run shop nightly-report")]
    Run {
        /// Name of the app
        app: String,
        /// Name of the schedule
        name: String,
        /// Return once the run is ordered
        #[arg(long)]
        detach: bool,
    },
}

impl ScheduleArgs {
    pub(crate) const fn starts_run(&self) -> bool {
        matches!(self.command, Some(Command::Run { .. }))
    }
}

/// A schedule's runs, and the output of one of them.
#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    schedule: v1::Schedule,
    #[serde(skip_serializing_if = "Option::is_none")]
    selected: Option<v1::GetRunResponse>,
}

pub(crate) async fn run(args: ScheduleArgs, session: &Session) -> anyhow::Result<Exit> {
    match args.command.unwrap_or(Command::List { app: None }) {
        Command::List { app } => {
            let schedules = list(session, app.unwrap_or_default()).await?;
            session.format.print(&schedules, |schedules| schedules_text(schedules, human::now()))?;
            warn(session, &schedules);
        }
        Command::Show { app, name, run } => show(session, app, name, run).await?,
        Command::Run { app, name, detach } => start(session, app, name, detach).await?,
    }
    Ok(Exit::Done)
}

async fn list(session: &Session, app: String) -> anyhow::Result<Vec<v1::Schedule>> {
    Ok(answer(session.schedules().list_schedules(v1::ListSchedulesRequest { app }).await)?.schedules)
}

fn warn(session: &Session, schedules: &[v1::Schedule]) {
    for trouble in schedules.iter().flat_map(|schedule| &schedule.troubles) {
        session.format.note(Message::from_line(trouble).context("warning"));
    }
}

async fn show(session: &Session, app: String, name: String, id: Option<String>) -> anyhow::Result<()> {
    let schedule = list(session, app.clone()).await?.into_iter().find(|schedule| schedule.name == name);
    let mut selected = None;
    // The daemon also explains a name that it does not know.
    if id.is_some() || schedule.as_ref().is_none_or(|schedule| !schedule.runs.is_empty()) {
        let request = v1::GetRunRequest { app, schedule: name, id: id.unwrap_or_default() };
        selected = Some(answer(session.schedules().get_run(request).await)?);
    }
    let shown = Shown { schedule: schedule.unwrap_or_default(), selected };
    session.format.print(&shown, |Shown { schedule, selected }| {
        let output = selected.as_ref().map(output_text).unwrap_or_default();
        runs_text(schedule, human::now()) + &human::prefixed("\n\n", &output)
    })
}

async fn start(session: &Session, app: String, name: String, detach: bool) -> anyhow::Result<()> {
    let request = v1::StartRunRequest { app: app.clone(), schedule: name.clone() };
    let run = present(time_limit::call(session, session.schedules().start_run(request)).await?.run)?;
    let ordered = format!("run {} of schedule {name} ordered on {}", run.id, run.node_name);
    if detach {
        return session.format.print(&run, |_| ordered.clone());
    }
    session.format.note(ordered);
    let request = v1::GetRunRequest { app, schedule: name.clone(), id: run.id };
    let ended = match session.timeout {
        Some(limit) => time_limit::within(limit, follow(session, &request)).await?,
        None => follow(session, &request).await?,
    };
    let run = present(ended.run.clone())?;
    if run.result() != v1::RunResult::Succeeded {
        bail!("the run of schedule {name} on {} did not succeed: {}", run.node_name, run.failure);
    }
    let took = human::took(run.started_at.as_ref(), run.ended_at.as_ref(), human::now());
    session.format.print(&ended, |_| format!("the run succeeded in {took}"))
}

/// Prints the run's output until it ends.
async fn follow(session: &Session, request: &v1::GetRunRequest) -> anyhow::Result<v1::GetRunResponse> {
    let mut printed = 0;
    loop {
        let seen = time_limit::call(session, session.schedules().get_run(request.clone())).await?;
        if seen.dropped > printed {
            session.format.note(format!("{} of output left out", human::size(seen.dropped - printed)));
        }
        let new =
            seen.output.get(usize::try_from(printed.saturating_sub(seen.dropped))?..).unwrap_or_default();
        if !new.is_empty() && session.format == OutputFormat::Table {
            output::line(&printable(new.strip_suffix('\n').unwrap_or(new)))?;
        }
        printed = seen.dropped + seen.output.len() as u64;
        if seen.run.as_ref().is_none_or(|run| run.ended_at.is_some()) {
            return Ok(seen);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
