//! Events for people (`relupctl events`), and why nodes fail. No decision uses events.

use crate::driver::{Condition, Method, Observation, Revision, RollbackStrategy};
use crate::format::{Format, Told};
use crate::ids::{AppName, BootNonce, NodeId, ReleaseVersion, RolloutId, TokenId};
use crate::state::app::Order;
use crate::state::command::{Actor, Report, Spent};
use crate::state::release::ReleaseId;
use crate::state::rollout::{AbortMode, HaltReason, LeftOut, Phase, Stage};
use crate::state::task::TaskEnd;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Rises without gaps.
    pub number: u64,
    /// By the proposer's clock.
    pub at: Timestamp,
    pub actor: Actor,
    pub app: Option<AppName>,
    pub node: Option<NodeId>,
    pub rollout: Option<RolloutId>,
    #[serde(rename = "text")]
    pub what: Told<Happened>,
}

/// What happened to the app, node or rollout of the event.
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
        /// By the `keep` of its apps, not by an operator.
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
    /// The app was ordered to end for good.
    RemovalOrdered,
    /// The app has ended for good: on this node, or everywhere.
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
    /// An operator decided about a task whose end is unknown.
    TaskSettled {
        name: String,
        again: bool,
    },
    QuarantineLifted {
        release: ReleaseId,
    },
    /// A node was ordered to repair one app, or all of its apps.
    RepairOrdered,
    /// A join token was made.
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
    /// From here on the rollout only goes forward, unless a verdict fails.
    CommitDecided,
    Ended {
        outcome: Ending,
    },
    /// The node takes no part in the rollout.
    LeftOut {
        reason: Told<LeftOut>,
    },
    /// The node may take its app down.
    TurnGiven,
    /// The node may no longer take its app down.
    TurnTaken {
        why: Spent,
    },
    Ordered {
        order: Order,
    },
    Answered {
        answer: Answer,
    },
    /// The node reverted by itself while it had no contact; `back` says whether it succeeded.
    Orphaned {
        back: bool,
    },
}

/// Somebody runs code in an app's VM. Which code is recorded nowhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visit {
    /// Else it is one expression.
    pub is_console: bool,
    /// `None` at its beginning.
    pub lasted: Option<Duration>,
}

/// What went wrong with an app on a node. The texts are quoted from there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Incident {
    /// A failed check or step, or a fall.
    #[serde(rename = "ill")]
    Unhealthy { why: String },
    /// Its VM has written a crash dump.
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
    /// The end that belongs to a phase; `None` while the rollout runs.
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
    /// The VM does not run `to` entirely.
    Verify {
        reason: Told<Cause>,
    },
    /// A health check failed `unhealthy_after` times in a row.
    Health {
        check: String,
        reason: String,
    },
    /// The VM died, or is another boot than the one that was judged.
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
    /// In the words of the VM, the host or the driver.
    Quoted {
        words: String,
        accident: Option<Accident>,
    },
    /// The node's ledger was unreadable, so the installation may have begun before.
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
    /// The installation ended, but another version runs. `seemed_well`: the driver reported success.
    NotRunning {
        to: Revision,
        seemed_well: bool,
        seen: Box<Observation>,
    },
    /// The new version ran, and now modules or configuration of another one are mixed in.
    Mixed {
        to: Revision,
        condition: Condition,
    },
    /// The new version ran, and is gone.
    TrialGone {
        to: Revision,
        seen: Box<Observation>,
    },
    /// Processes were suspended for longer than the policy allows. `longest: None`: it could not be measured.
    Suspended {
        longest: Option<Duration>,
        limit: Duration,
    },
    /// These processes still ran old code after the wait.
    OldCode {
        after: Duration,
        processes: Vec<String>,
    },
    /// The VM boot under judgement has ended.
    #[serde(rename = "life-ended")]
    VmEnded {
        #[serde(rename = "life")]
        boot: BootNonce,
        next: Option<BootNonce>,
        rebooted: bool,
    },
    /// The VM that reported ready-to-commit is another boot than the one judged healthy.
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

/// Problems of a host that can hit any release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Accident {
    /// A port of the app is in use.
    PortTaken,
    /// Another Erlang node uses the app's node name.
    NameTaken,
    /// The host rebooted or refused something, e.g. because of a full disk or a silent service manager.
    Host,
    /// A precondition failed, so nothing began.
    NotBegun,
    /// The VM ended during its boot, and only the host's journal knows why.
    Untold,
}

impl Accident {
    /// Recognizes messages of the Erlang runtime.
    #[must_use]
    pub fn from_message(words: &str) -> Option<Self> {
        let says = |phrase: &str| words.contains(phrase);
        if says("seems to be in use by another Erlang node") {
            Some(Self::NameTaken)
        } else if says("eaddrinuse") || says("address already in use") || says("Address already in use") {
            Some(Self::PortTaken)
        } else {
            None
        }
    }
}

impl Failure {
    /// Whether the release may have caused it, and not the host.
    #[must_use]
    pub const fn may_be_caused_by_release(&self) -> bool {
        match self {
            Self::Health { .. } => true,
            // Lingering processes run the code of the release before, and a host that cannot make this
            // release permanent could do so with none.
            Self::Commit { .. } => false,
            Self::Install { reason: told }
            | Self::Verify { reason: told }
            | Self::VmDied { detail: told } => {
                match told {
                    // From before the format was raised; the cause is unknown.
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
            // If the driver did not report success and another version runs, somebody installed that one.
            Self::NotRunning { seemed_well, .. } => *seemed_well,
            Self::AnotherVm => true,
            // Caused by modules that somebody else loaded, by a setting, or possibly by a reboot.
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
    fn a_release_is_blamed_only_for_what_another_would_have_survived() {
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
