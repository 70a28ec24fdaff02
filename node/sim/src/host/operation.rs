//! The calls of a daemon to its host's driver, and the events that it receives.

use relupd_core::agent::action::RootPolicy;
use relupd_core::driver::{
    Check, Drained, DriverError, Liveness, Observation, Purge, Revision, RollbackStrategy, Transition,
};
use relupd_core::ids::{Digest, ReleaseVersion};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(pub u64);

/// A driver call, as data.
#[derive(Clone, Debug)]
pub enum Operation {
    Observe,
    /// `is_placed`, then `place`. The files are in the store already.
    Place {
        version: ReleaseVersion,
        manifest: Digest,
    },
    Preflight(Transition),
    Install(Transition),
    InstallTrial(Transition, Box<relupd_core::agent::ledger::Trial>),
    Verify(Transition),
    Drain(Transition, Purge),
    Commit(Transition),
    RollBack(Transition, RollbackStrategy),
    Repair(Option<Revision>),
    RepairByOverlap(Revision),
    HandOver,
    SwapSlots,
    DrainOld,
    EndOld,
    Start,
    /// `stop`, then `stay_stopped`.
    Stop,
    /// `stop`, then `start`.
    Restart,
    Retire(RootPolicy),
}

#[derive(Debug)]
pub enum OperationResult {
    Observed(Result<Observation, DriverError>),
    Checked(Result<Vec<Check>, DriverError>),
    Drained(Result<Drained, DriverError>),
    Done(Result<(), DriverError>),
}

/// An event that a daemon receives from its host.
#[derive(Debug)]
pub enum HostEvent {
    Ended { id: OperationId, result: OperationResult },
    Liveness(Liveness),
}
