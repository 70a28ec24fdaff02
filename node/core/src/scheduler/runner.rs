//! Decides what a host does about a run that it was ordered to start.
//!
//! The host claims the run with a number that exists only in its daemon's memory, and starts it only if the state
//! shows that number. So neither a restarted daemon nor another host can start it a second time.

use crate::agent::task::Trace;
use crate::state::app::schedule::Run;
use crate::state::rollout::task::TaskEnd;
use std::time::Duration;

/// How long a started run may take to leave a trace, even across a restart of the daemon.
const TRACED_WITHIN: Duration = Duration::from_secs(5);
/// A run enforces its own time limit. If it is still running this much later, that process has been killed.
const STOPS_WITHIN: Duration = Duration::from_secs(15);

/// One daemon's part in one run. Times are uptimes of its host.
#[derive(Debug)]
pub struct Runner {
    /// Each claim is this plus the millisecond at which it was proposed. An attempt that has timed out may still be
    /// applied, and the time limit must count from before that.
    base: u64,
    /// When this daemon first saw the run or, once it has started the run, when it proposed the claim.
    since: Duration,
    started_at: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum RunStep {
    /// Propose this claim.
    Claim(u64),
    /// Start the command, which must end by this time.
    Start {
        deadline: Duration,
    },
    /// Report its output, and look again later.
    Watch,
    Stop,
    Report(TaskEnd),
}

impl Runner {
    /// `base` must be random.
    #[must_use]
    pub const fn new(base: u64, uptime: Duration) -> Self {
        Self { base, since: uptime, started_at: None }
    }

    /// The step that brings the run to its start. `None` once it may have started; continue with [`Self::follow`].
    pub fn begin(&mut self, run: &Run, uptime: Duration) -> Option<RunStep> {
        let Some(claim) = run.claim else {
            return Some(RunStep::Claim(self.base.wrapping_add(u64::try_from(uptime.as_millis()).ok()?)));
        };
        let proposed_at = Duration::from_millis(claim.wrapping_sub(self.base));
        let is_own = proposed_at <= uptime;
        if !is_own || self.started_at.is_some() {
            return None;
        }
        (self.since, self.started_at) = (proposed_at, Some(uptime));
        Some(RunStep::Start { deadline: proposed_at + run.timeout })
    }

    /// `is_wanted` is false while the app is being removed.
    pub fn follow(&self, run: &Run, trace: &Trace, is_wanted: bool, uptime: Duration) -> RunStep {
        match trace {
            Trace::Ended { end } => RunStep::Report(end.clone()),
            Trace::Running if is_wanted && uptime < self.since + run.timeout + STOPS_WITHIN => RunStep::Watch,
            Trace::Running => RunStep::Stop,
            Trace::None if uptime < self.started_at.unwrap_or(self.since) + TRACED_WITHIN => RunStep::Watch,
            Trace::None => RunStep::Report(TaskEnd::Unknown),
        }
    }
}
