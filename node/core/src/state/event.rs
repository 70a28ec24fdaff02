//! The events that `relupctl events` shows, and the causes of node failures. No decision depends on events.

use super::app::Order;
use super::command::{Actor, Report, Spent};
use super::release::ReleaseId;
use super::rollout::{AbortMode, HaltReason, LeftOut, Phase, Stage};
use super::task::TaskEnd;
use crate::driver::{Condition, Method, Observation, Revision, RollbackStrategy};
use crate::format::{Format, Told};
use crate::ids::{AppName, BootNonce, NodeId, ReleaseVersion, RolloutId, TokenId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Consecutive.
    pub number: u64,
    /// From the proposer's clock.
    pub at: Timestamp,
    pub actor: Actor,
    pub app: Option<AppName>,
    pub node: Option<NodeId>,
    pub rollout: Option<RolloutId>,
    #[serde(rename = "text")]
    pub what: Told<Happened>,
}

/// What happened to the event's app, node or rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Happened {
    ReleasePushed {
        release: ReleaseId,
    },
    /// The cluster generated another relup for the release.
    RelupMade {
        release: ReleaseId,
    },
    ReleaseRemoved {
        release: ReleaseId,
        /// Removed because of its apps' `keep` limit, not by an operator.
        is_surplus: bool,
    },
    #[serde(rename = "mishap")]
    Incident(Incident),
    Visit(Visit),
    ConsoleRight {
        name: String,
        console: bool,
    },
    AppCreated,
    SpecChanged,
    /// The app's removal was requested.
    RemovalOrdered,
    /// The app was removed, from this node or from all nodes.
    AppGone,
    /// The app was ordered to run or to stop.
    RunningOrdered {
        running: bool,
    },
    SecretSet {
        name: String,
    },
    SecretRemoved {
        name: String,
    },
    TaskOrdered {
        name: String,
    },
    TaskEnded {
        name: String,
        end: TaskEnd,
    },
    /// An operator resolved a task with an unknown outcome.
    TaskSettled {
        name: String,
        again: bool,
    },
    QuarantineLifted {
        release: ReleaseId,
    },
    /// A node was ordered to repair one app, or all of its apps.
    RepairOrdered,
    /// A join token was created.
    TokenMade {
        token: TokenId,
        expires_at: Timestamp,
    },
    NodeJoined {
        name: String,
        address: SocketAddr,
    },
    CertificateRenewed {
        not_after: Timestamp,
    },
    NodeRemoved {
        name: String,
    },
    NodeRenamed {
        former: String,
        name: String,
    },
    DrainOrdered {
        until: Option<Timestamp>,
        keeps_apps: bool,
    },
    DrainEnded,
    OperatorAdded {
        name: String,
    },
    OperatorRevoked {
        name: String,
    },
    FormatRaised {
        from: Format,
        to: Format,
    },
    RolloutStarted {
        version: ReleaseVersion,
    },
    Paused,
    Resumed,
    Promoted,
    /// The canary was healthy, and the policy promotes automatically.
    PromotedByPolicy,
    Aborted {
        mode: AbortMode,
    },
    Halted {
        reason: HaltReason,
    },
    /// From this point the rollout only moves forward, unless a node fails.
    CommitDecided,
    Ended {
        outcome: Ending,
    },
    /// The rollout skips the node.
    LeftOut {
        reason: Told<LeftOut>,
    },
    /// The node may take its app down.
    TurnGiven,
    /// The node lost permission to take its app down.
    TurnTaken {
        why: Spent,
    },
    Ordered {
        order: Order,
    },
    Answered {
        answer: Answer,
    },
    /// The node rolled back on its own while it could not reach a leader; `back` is whether that succeeded.
    Orphaned {
        back: bool,
    },
}

/// An operator runs code in an app's VM. The code itself is never recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visit {
    /// False for a single expression.
    pub is_console: bool,
    /// `None` when the session starts.
    pub lasted: Option<Duration>,
}

/// A problem with an app on a node. The strings are quoted from that node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Incident {
    /// A failed check or step, or a crash.
    #[serde(rename = "ill")]
    Unhealthy { why: String },
    /// The VM wrote a crash dump.
    Dumped { name: String, slogan: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    Completed,
    Refused,
    Reverted,
    Held,
    NeedsOperator,
}

impl Ending {
    /// The outcome for a terminal phase; `None` while the rollout is running.
    #[must_use]
    pub const fn of(phase: &Phase) -> Option<Self> {
        Some(match phase {
            Phase::Preparing
            | Phase::Rolling
            | Phase::Committing { .. }
            | Phase::Halted { .. }
            | Phase::Reverting { .. } => return None,
            Phase::Completed => Self::Completed,
            Phase::Refused { .. } => Self::Refused,
            Phase::Reverted { .. } => Self::Reverted,
            Phase::Held { .. } => Self::Held,
            Phase::NeedsOperator { .. } => Self::NeedsOperator,
        })
    }
}

/// A `Report`, without the details that the node's step keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    CannotFetch { reason: String },
    Fetched,
    Prepared { method: Method },
    PrepareFailed,
    Stage { stage: Stage },
    Healthy,
    Failed { failure: Failure },
    ReadyToCommit,
    AskedTurn,
    Committed,
    Reverted { by: Option<RollbackStrategy> },
    RevertFailed,
}

impl From<&Report> for Answer {
    fn from(report: &Report) -> Self {
        match report {
            Report::CannotFetch { reason } => Self::CannotFetch { reason: reason.clone() },
            Report::Fetched => Self::Fetched,
            Report::Prepared { method, .. } => Self::Prepared { method: *method },
            Report::PrepareFailed { .. } => Self::PrepareFailed,
            Report::Stage { stage } => Self::Stage { stage: *stage },
            Report::Healthy { .. } => Self::Healthy,
            Report::Failed { failure } => Self::Failed { failure: failure.clone() },
            Report::ReadyToCommit { .. } => Self::ReadyToCommit,
            Report::AskTurn => Self::AskedTurn,
            Report::Committed => Self::Committed,
            Report::Reverted { by, .. } => Self::Reverted { by: *by },
            Report::RevertFailed { .. } => Self::RevertFailed,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    Install {
        reason: Told<Cause>,
    },
    /// The VM is not fully running `to`.
    Verify {
        reason: Told<Cause>,
    },
    /// A health check failed `unhealthy_after` times in a row.
    Health {
        check: String,
        reason: String,
    },
    /// The VM crashed, or is a different boot from the one whose health was checked.
    VmDied {
        detail: Told<Cause>,
    },
    /// Old code could not be drained, or the release not made permanent.
    Commit {
        reason: Told<Cause>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// A message quoted from the VM, the host or the driver.
    Quoted {
        words: String,
        accident: Option<Accident>,
    },
    /// The node's ledger was unreadable, so the installation may already have started.
    LedgerLost,
    /// The node does not run the version that the order starts from.
    Elsewhere {
        from: Option<Revision>,
        seen: Box<Observation>,
    },
    CutOff {
        to: Revision,
        by: Interruption,
        seen: Box<Observation>,
    },
    /// The installation finished, but another version is running. `seemed_well` means the driver reported success.
    NotRunning {
        to: Revision,
        seemed_well: bool,
        seen: Box<Observation>,
    },
    /// The new version was running, but modules or configuration of another version have been mixed in.
    Mixed {
        to: Revision,
        condition: Condition,
    },
    /// The new version was running, but has disappeared.
    TrialGone {
        to: Revision,
        seen: Box<Observation>,
    },
    /// Processes were suspended for longer than the policy allows. `longest` is `None` if it could not be measured.
    Suspended {
        longest: Option<Duration>,
        limit: Duration,
    },
    /// These processes still ran old code after the wait.
    OldCode {
        after: Duration,
        processes: Vec<String>,
    },
    /// The VM boot whose health was being checked has ended.
    #[serde(rename = "life-ended")]
    VmEnded {
        #[serde(rename = "life")]
        boot: BootNonce,
        next: Option<BootNonce>,
        rebooted: bool,
    },
    /// The VM that reported ready-to-commit is a different boot from the one that was healthy.
    #[serde(rename = "another-life")]
    AnotherVm,
    /// The app did not stay up after this many starts.
    #[serde(rename = "fell")]
    Crashed {
        to: Revision,
        starts: u32,
        accident: Option<Accident>,
    },
}

/// What interrupted an installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Interruption {
    VmDied,
    VmRestarted,
    HostRebooted,
}

/// Host problems that could affect any release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Accident {
    /// A port of the app is in use.
    PortTaken,
    /// Another Erlang node uses the app's node name.
    NameTaken,
    /// The host rebooted or an operation on it failed, e.g. due to a full disk or an unresponsive service manager.
    Host,
    /// A precondition failed, so nothing was started.
    NotBegun,
    /// The VM exited while booting, and the reason is only in the host's journal.
    Untold,
}

impl Accident {
    /// Recognizes error messages from the Erlang runtime.
    #[must_use]
    pub fn from_message(words: &str) -> Option<Self> {
        let has = |phrase: &str| words.contains(phrase);
        if has("seems to be in use by another Erlang node") {
            Some(Self::NameTaken)
        } else if has("eaddrinuse") || has("address already in use") || has("Address already in use") {
            Some(Self::PortTaken)
        } else {
            None
        }
    }
}

impl Failure {
    /// Whether the release, rather than the host, may have caused the failure.
    #[must_use]
    pub const fn may_be_caused_by_release(&self) -> bool {
        match self {
            Self::Health { .. } => true,
            // Lingering processes run the previous release's code, and a host that cannot make this release permanent
            // would fail with any other too.
            Self::Commit { .. } => false,
            Self::Install { reason: told }
            | Self::Verify { reason: told }
            | Self::VmDied { detail: told } => {
                match told {
                    // Recorded before the format was raised, so the cause is unknown.
                    Told::Text(_) => false,
                    Told::Fact(cause) => cause.may_be_caused_by_release(),
                }
            }
        }
    }
}

impl Cause {
    const fn may_be_caused_by_release(&self) -> bool {
        match self {
            Self::Quoted { accident, .. } | Self::Crashed { accident, .. } => accident.is_none(),
            Self::CutOff { by, .. } => !matches!(by, Interruption::HostRebooted),
            Self::VmEnded { rebooted, .. } => !*rebooted,
            // If the driver did not report success, the other version was installed outside this rollout.
            Self::NotRunning { seemed_well, .. } => *seemed_well,
            Self::AnotherVm => true,
            // Caused by modules loaded outside relupd, by a setting, or possibly by a reboot.
            Self::LedgerLost
            | Self::Elsewhere { .. }
            | Self::Mixed { .. }
            | Self::OldCode { .. }
            | Self::Suspended { .. }
            | Self::TrialGone { .. } => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_or_name_in_use_is_recognized_in_runtime_messages() {
        for (words, accident) in [
            (
                "Protocol 'inet_tcp': the name shop@vm seems to be in use by another Erlang node",
                Some(Accident::NameTaken),
            ),
            ("{error,{listen_error,http,eaddrinuse}}", Some(Accident::PortTaken)),
            ("Failed to start Ranch listener: address already in use", Some(Accident::PortTaken)),
            ("{badmatch,{error,enoent}}", None),
        ] {
            assert_eq!(Accident::from_message(words), accident, "{words}");
        }
    }

    #[test]
    fn a_release_is_not_blamed_for_host_problems() {
        let quoted = |accident| Failure::Install {
            reason: Told::Fact(Cause::Quoted { words: "no".to_owned(), accident }),
        };
        let ended = |rebooted| Failure::VmDied {
            detail: Told::Fact(Cause::VmEnded { boot: BootNonce("1".to_owned()), next: None, rebooted }),
        };
        let unhealthy = Failure::Health { check: "http".to_owned(), reason: "500".to_owned() };
        for (failure, its_fault) in [
            (quoted(None), true),
            (quoted(Some(Accident::PortTaken)), false),
            (ended(false), true),
            (ended(true), false),
            (unhealthy, true),
            (Failure::Commit { reason: Told::Text("no space".to_owned()) }, false),
        ] {
            assert_eq!(failure.may_be_caused_by_release(), its_fault, "{failure:?}");
        }
    }
}
