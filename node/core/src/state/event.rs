//! The events that `relupctl events` shows, and the causes of node failures. No decision depends on events.

use super::actor::Actor;
use super::app::Order;
use super::command::{Report, TurnLoss};
use super::node::LabelChanges;
use super::release::ReleaseId;
use super::rollout::{AbortMode, HaltReason, LeftOut, Phase, Stage};
use crate::driver::{Method, RollbackStrategy};
use crate::format::{FactOrText, Format};
use crate::ids::{AppName, NodeId, ReleaseVersion, RolloutId, TokenId};
use crate::state::app::https::HttpsEvent;
use crate::state::app::incident::{Incident, VmSession};
use crate::state::app::late_crash::RepeatedCrash;
use crate::state::app::schedule::Trouble;
use crate::state::app::site::SiteFailure;
use crate::state::app::spec_trial::SpecRestored;
use crate::state::authority::rotation::RotationStep;
use crate::state::release::Commit;
use crate::state::rollout::failure::Failure;
use crate::state::rollout::task::TaskEnd;
use crate::state::webhook::alert::{Alert, AlertStart};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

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
    pub what: FactOrText<EventDetail>,
}

/// What happened to the event's app, node or rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventDetail {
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
    #[serde(rename = "visit")]
    Session(VmSession),
    ConsoleRight {
        name: String,
        console: bool,
    },
    /// `None` ends the freeze.
    Freeze {
        reason: Option<String>,
    },
    /// The rollout was started regardless of freezes and deploy windows.
    Overridden {
        reason: String,
    },
    Alert(Alert),
    WebhookSet {
        name: String,
    },
    WebhookRemoved {
        name: String,
    },
    WebhookTested {
        name: String,
    },
    LateCrash {
        crash: RepeatedCrash,
        commit: Option<Box<Commit>>,
    },
    Maintenance {
        on: bool,
    },
    Https(HttpsEvent),
    /// New certificates of the app's listed names get a new key.
    ListedKeyCreated,
    /// Listed names are no longer served. `names` has the first few.
    DomainsDropped {
        names: Vec<String>,
        count: u64,
    },
    SiteFailing(Box<SiteFailure>),
    SiteRecovered {
        failing_since: Timestamp,
    },
    /// Takes the place of `Alert`.
    AlertRaised(Box<AlertStart>),
    AlertResolved(Alert),
    AppCreated,
    SpecChanged,
    /// A deploy has failed, and the spec before it is back.
    SpecRestored(SpecRestored),
    /// The app's removal was requested.
    RemovalOrdered,
    /// The app was removed, from this node or from all nodes.
    AppGone,
    /// The app was ordered to run or to stop.
    RunningOrdered {
        running: bool,
    },
    /// The leader has chosen these hosts for an app with `instances`.
    Placed {
        hosts: Vec<NodeId>,
    },
    LeaseExpired,
    /// An operator has started a run.
    ScheduleStarted {
        name: String,
    },
    ScheduleTrouble {
        name: String,
        trouble: Trouble,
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
    LabelsChanged {
        changes: LabelChanges,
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
    OperatorRenewed {
        name: String,
    },
    RotationStarted {
        is_urgent: bool,
    },
    RotationStep(RotationStep),
    RotationCompleted,
    FormatRaised {
        from: Format,
        to: Format,
    },
    RolloutStarted {
        version: ReleaseVersion,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        commit: Option<Box<Commit>>,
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
        reason: FactOrText<LeftOut>,
    },
    /// The node may take its app down.
    TurnGiven,
    /// The node lost permission to take its app down.
    TurnTaken {
        why: TurnLoss,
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
            Report::Prepared { method, .. } | Report::NeedsRestart { method, .. } => {
                Self::Prepared { method: *method }
            }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::BootNonce;
    use crate::state::rollout::Accident;
    use crate::state::rollout::Cause;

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
            reason: FactOrText::Fact(Cause::Quoted { words: "no".to_owned(), accident }),
        };
        let ended = |rebooted| Failure::VmDied {
            detail: FactOrText::Fact(Cause::VmEnded {
                boot: BootNonce("1".to_owned()),
                next: None,
                rebooted,
            }),
        };
        let unhealthy = Failure::Health { check: "http".to_owned(), reason: "500".to_owned() };
        for (failure, its_fault) in [
            (quoted(None), true),
            (quoted(Some(Accident::PortTaken)), false),
            (ended(false), true),
            (ended(true), false),
            (unhealthy, true),
            (Failure::Commit { reason: FactOrText::Text("no space".to_owned()) }, false),
        ] {
            assert_eq!(failure.may_be_caused_by_release(), its_fault, "{failure:?}");
        }
    }
}
