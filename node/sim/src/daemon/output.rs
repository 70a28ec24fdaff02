//! What a daemon passes to the simulated world.

use crate::host::OperationId;
use crate::promises::{self, Violation};
use bytes::Bytes;
use raft::eraftpb::Message;
use relupd_core::ids::{AppName, CommandId, RaftId};
use relupd_core::state::Outcome;
use relupd_core::state::app::schedule::Run;
use std::time::Duration;

/// Unique within one run of a daemon.
pub type CallId = u64;

/// A message from a daemon, or an event that the promises check.
#[derive(Debug)]
pub enum DaemonOutput {
    /// Sent once `after` has passed.
    Message { message: Box<Message>, after: Duration },
    /// A check inside the daemon failed.
    Broken(Violation),
    /// A request to the leader. Pass the reply to `Daemon::replied`.
    Forward { to: RaftId, request: Bytes, call: CallId, number: u32 },
    /// The answer to an operator's command.
    Operator { client: u64, answer: Result<Outcome, ()> },
    /// The answer to an operator's linearizable read.
    OperatorRead { client: u64, holds: bool },
    /// An agent starts an effect.
    Begins { operation: OperationId, effect: Box<promises::BegunEffect> },
    /// An installation has changed nothing, because the VM needs a restart.
    Declined { app: AppName },
    /// A task starts on this host.
    RunsTask { app: AppName, task: CommandId },
    /// A run of the app's schedule starts on this host.
    StartsRun { app: AppName, run: Box<Run> },
    /// An agent is about to report to the cluster.
    Reports(Box<promises::AgentReport>),
    /// A proposer learned the outcome of its command.
    Answered { command: CommandId, outcome: Outcome },
    /// A linearizable read returned at index `applied`. When it was requested, some node had applied `newest`.
    Read { applied: u64, newest: u64 },
}
