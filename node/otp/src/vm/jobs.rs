//! Has the VM wait for the jobs that are in the way of a load (`relupd_jobs`).

use super::answers::as_text;
use super::{VmClient, malformed};
use crate::link::LinkError;
use relupd_release::terms::Term;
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
