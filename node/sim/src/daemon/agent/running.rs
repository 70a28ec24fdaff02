//! The task that an agent is waiting for, and how it ends.

use crate::daemon::output::CallId;
use crate::host::{OperationId, OperationResult};
use relupd_core::agent::action::{Action, Attempt};
use relupd_core::agent::ledger::LedgerEntry;
use relupd_core::agent::outcome::{Ended, PlaceError};
use relupd_core::state::release::ReleaseId;
use relupd_sys::clock::Monotonic;
use std::time::Duration;

#[derive(Debug)]
pub(super) enum RunningTask {
    Confirm {
        call: CallId,
    },
    Write {
        entry: LedgerEntry,
        until: Monotonic,
    },
    /// The release is fetched before it is placed.
    Fetch {
        release: ReleaseId,
        until: Monotonic,
    },
    Operation {
        id: OperationId,
        began: Monotonic,
        action: Action,
    },
    Call {
        call: CallId,
        action: Action,
    },
}

impl RunningTask {
    pub(super) const fn call(&self) -> Option<CallId> {
        match self {
            Self::Confirm { call } | Self::Call { call, .. } => Some(*call),
            Self::Write { .. } | Self::Fetch { .. } | Self::Operation { .. } => None,
        }
    }

    pub(super) fn attempt(&self) -> Option<Attempt> {
        match self {
            Self::Fetch { release, .. } => Some(Attempt::Place { release: release.clone() }),
            Self::Operation { action: Action::Attempt(attempt), .. } => Some(attempt.clone()),
            _ => None,
        }
    }

    /// When the task started, if it is an effect.
    pub(super) const fn effect_began(&self) -> Option<Monotonic> {
        match self {
            Self::Operation { action: Action::Effect(_), began, .. } => Some(*began),
            _ => None,
        }
    }

    /// When the task completes, if it only takes time.
    pub(super) const fn until(&self) -> Option<Monotonic> {
        match self {
            Self::Write { until, .. } | Self::Fetch { until, .. } => Some(*until),
            Self::Confirm { .. } | Self::Operation { .. } | Self::Call { .. } => None,
        }
    }
}

/// The evidence that an effect is based on, recorded for the promises before it starts.
#[derive(Debug, Default)]
pub(super) struct EffectEvidence {
    /// True time at which the confirming linearizable read was requested.
    pub(super) read: Option<Duration>,
    /// The ledger before the effect was recorded in it, and how long contact had been lost at that time.
    pub(super) noted: Option<(LedgerEntry, Duration)>,
}

pub(super) fn ended(action: &Action, result: OperationResult) -> Ended {
    match (action, result) {
        (_, OperationResult::Observed(seen)) => Ended::Observed(seen),
        (_, OperationResult::Checked(checks)) => Ended::Checked(checks),
        (_, OperationResult::Drained(drained)) => Ended::Drained(drained),
        // The simulator does not measure how long processes are suspended.
        (Action::Attempt(Attempt::Verify { .. }), OperationResult::Done(proved)) => {
            Ended::Proved(proved.map(|()| None))
        }
        (Action::Attempt(Attempt::Place { .. }), OperationResult::Done(placed)) => {
            Ended::Placed(placed.map_err(PlaceError::Driver))
        }
        (_, OperationResult::Done(done)) => Ended::Done(done),
    }
}
