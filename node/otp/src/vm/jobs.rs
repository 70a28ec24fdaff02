//! Describes to the VM which jobs are in the way of a load, and has it wait for them (`relupd_jobs`).

use super::answers::as_text;
use super::inspection::{by_module, candidates, functions, map, names};
use super::{VmClient, malformed};
use crate::link::LinkError;
use relupd_analysis::{Candidate, Cause, Changes, JobLibrary, job_libraries};
use relupd_release::terms::Term;
use relupd_release::verdict::Accepted;
use std::time::Duration;

/// How the wait for the jobs has ended.
pub(crate) enum JobWait {
    /// No job was in the way, and nothing was paused.
    Idle,
    /// The queues are paused, and the load may end the jobs that are left.
    Paused,
    NeedsRestart(String),
    /// A job that must not be ended is still running.
    Blocked(String),
}

impl VmClient {
    pub(crate) async fn await_jobs(&self, description: Term, limit: Duration) -> Result<JobWait, LinkError> {
        let answer =
            self.link.request(Term::Tuple(vec![Term::atom("await_jobs"), description]), limit).await?;
        let parsed = match (answer.as_atom(), answer.as_tuple()) {
            (Some("idle"), _) => Some(JobWait::Idle),
            (Some("paused"), _) => Some(JobWait::Paused),
            (_, Some([kind, reason])) if kind.as_atom() == Some("blocked") => {
                as_text(reason).map(JobWait::Blocked)
            }
            (_, Some([_restart, reason])) => as_text(reason).map(JobWait::NeedsRestart),
            _ => None,
        };
        parsed.ok_or_else(|| malformed("await_jobs", &answer))
    }
}

/// The keys of `relupd_jobs:description()`. `None` if the app keeps its state, because its jobs then keep running too.
/// If the changed code `is_unused`, no job has a value from it.
pub(crate) fn description(
    changes: &Changes,
    accepted: &Accepted,
    is_unused: bool,
) -> Option<Vec<(&'static str, Term)>> {
    if !accepted.refuses_state || changes.is_shipped {
        return None;
    }
    let library = |JobLibrary { application, queues, describe, pause }: &JobLibrary| {
        let text = |text: &str| Term::Binary(text.into());
        map([
            ("application", Term::atom(application)),
            ("queues", text(queues)),
            ("describe", text(describe)),
            ("pause", text(pause)),
        ])
    };
    let loaded = changes.loads.iter().filter(|load| !load.is_rebuilt).map(|load| &load.module);
    let is_ruled_out = |one: &Candidate| is_unused && one.causes.iter().eq([&Cause::Code]);
    let holders = changes
        .holders
        .iter()
        .flatten()
        .filter(|one| !is_ruled_out(one) && !changes.is_accepted(one, accepted));
    Some(vec![
        ("libraries", Term::List(job_libraries().iter().map(library).collect())),
        ("changed", names(loaded.chain(&changes.removes).filter(|module| !accepted.is_safe(module)))),
        ("holders", candidates(holders)),
        ("bystanders", functions(&changes.bystanders)),
        ("work", by_module(&changes.work(accepted).unwrap_or_default().functions)),
    ])
}
