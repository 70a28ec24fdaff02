//! Text for events, failures and observations.

use super::rollout::{halt_reason, left_out};
use super::{Names, whole_seconds};
use crate::driver::{Condition, Observation, Revision, RollbackStrategy, Running};
use crate::format::Told;
use crate::slots::{OldInstance, Role};
use crate::state::app::Order;
use crate::state::command::{Actor, Spent};
use crate::state::event::{Answer, Ending, Event, Happened, Incident, Visit};
use crate::state::rollout::{AbortMode, Cause, Failure, Interruption, Stage};
use crate::state::task::TaskEnd;
use std::fmt::{self};

/// The text of an event. Its app, node and rollout are displayed separately.
#[must_use]
pub fn event(event: &Event, names: &dyn Names) -> String {
    event.what.words(|what| happened(event, what, names))
}

fn happened(event: &Event, what: &Happened, names: &dyn Names) -> String {
    let app = event.app.as_ref().map(ToString::to_string).unwrap_or_default();
    let rollout = event.rollout.map(|rollout| rollout.to_string()).unwrap_or_default();
    match what {
        Happened::ReleasePushed { release } => format!("release {release} pushed"),
        Happened::RelupMade { release } => format!("relup generated for release {release}"),
        Happened::ReleaseRemoved { release, is_surplus: false } => format!("release {release} removed"),
        Happened::ReleaseRemoved { release, is_surplus: true } => {
            format!("release {release} removed by the `keep` limit")
        }
        Happened::Incident(Incident::Unhealthy { why }) => format!("app {app}: {why}"),
        Happened::Incident(Incident::Dumped { name, slogan }) => {
            format!("app {app} wrote crash dump {name}: {slogan}")
        }
        Happened::Visit(Visit { is_console, lasted }) => {
            let what = if *is_console { "console" } else { "rpc" };
            let all = if event.node.is_none() { " on all nodes" } else { "" };
            let how = lasted
                .map_or_else(|| "started".to_owned(), |time| format!("ended after {}", whole_seconds(time)));
            format!("{what} in app {app}{all} {how}")
        }
        Happened::ConsoleRight { name, console: true } => format!("operator {name} gained console access"),
        Happened::ConsoleRight { name, console: false } => format!("operator {name} lost console access"),
        Happened::AppCreated => format!("app {app} created"),
        Happened::SpecChanged => format!("spec of app {app} changed"),
        Happened::RemovalOrdered => format!("app {app}: removal requested"),
        Happened::AppGone => format!("app {app} removed"),
        Happened::RunningOrdered { running } => {
            format!("app {app}: {} requested", if *running { "start" } else { "stop" })
        }
        Happened::SecretSet { name } => format!("secret {name} of app {app} set"),
        Happened::SecretRemoved { name } => format!("secret {name} of app {app} removed"),
        Happened::TaskOrdered { name } => format!("ordered to run task {name}"),
        Happened::TaskEnded { name, end } => format!("task {name}: {}", task_end(end)),
        Happened::TaskSettled { name, again: true } => format!("task {name} marked to run again"),
        Happened::TaskSettled { name, again: false } => format!("task {name} marked as done"),
        Happened::QuarantineLifted { release } => format!("quarantine of {release} lifted"),
        Happened::RepairOrdered => "repair requested".to_owned(),
        Happened::TokenMade { token, expires_at } => {
            format!("join token {token} created, valid until {expires_at}")
        }
        Happened::NodeJoined { name, address } => format!("node {name} joined at {address}"),
        Happened::CertificateRenewed { not_after } => format!("certificate renewed, valid until {not_after}"),
        Happened::NodeRenamed { former, name } => format!("node {former} renamed to {name}"),
        Happened::NodeRemoved { name } => format!("node {name} removed; its certificates are revoked"),
        Happened::DrainOrdered { until, keeps_apps } => {
            let apps = if *keeps_apps { "; its apps keep running" } else { "" };
            match until {
                Some(until) => format!("drained until {until}{apps}"),
                None => format!("drained until further notice{apps}"),
            }
        }
        Happened::DrainEnded => "drain ended".to_owned(),
        Happened::OperatorAdded { name } => format!("operator {name} added"),
        Happened::OperatorRevoked { name } => format!("operator {name} revoked"),
        Happened::FormatRaised { from, to } => format!("format raised from {from} to {to}"),
        Happened::RolloutStarted { version } => format!("rollout {rollout} of {app} to {version} started"),
        Happened::Paused => "paused".to_owned(),
        Happened::Resumed => "resumed".to_owned(),
        Happened::Promoted => "promoted".to_owned(),
        Happened::PromotedByPolicy => "canary healthy, promoted automatically".to_owned(),
        Happened::Aborted { mode: AbortMode::Hold } => "aborted; nodes are left as they are".to_owned(),
        Happened::Aborted { mode: AbortMode::Revert } => "aborted; rolling back changed nodes".to_owned(),
        Happened::Halted { reason } => format!("halted: {}", halt_reason(reason, names)),
        Happened::CommitDecided => "commit decided".to_owned(),
        Happened::Ended { outcome } => format!("rollout {rollout} {}", ending(*outcome)),
        Happened::LeftOut { reason } => format!("skipped: {}", reason.words(left_out)),
        Happened::TurnGiven => "was given its turn".to_owned(),
        Happened::TurnTaken { why: Spent::Silent } => "lost its turn: unreachable".to_owned(),
        Happened::TurnTaken { why: Spent::NoProgress } => "lost its turn: no progress".to_owned(),
        Happened::Ordered { order } => format!("ordered to {}", order.verb()),
        Happened::Answered { answer: given } => answer(given),
        Happened::Orphaned { back: true } => "lost contact with the leader and rolled back".to_owned(),
        Happened::Orphaned { back: false } => "lost contact with the leader; rollback failed".to_owned(),
    }
}

#[must_use]
pub fn task_end(end: &TaskEnd) -> String {
    match end {
        TaskEnd::Done => "done".to_owned(),
        TaskEnd::Failed { reason } => format!("failed: {reason}"),
        TaskEnd::NotBegun => "not started because the rollout had ended".to_owned(),
        TaskEnd::Unknown => "interrupted; the result is unknown".to_owned(),
        TaskEnd::NodeRemoved => "its node left the cluster and may still be running it".to_owned(),
        TaskEnd::ToRepeat => "marked to run again".to_owned(),
    }
}

fn answer(answer: &Answer) -> String {
    match answer {
        Answer::CannotFetch { reason } => format!("cannot fetch the release, retrying: {reason}"),
        Answer::Fetched => "fetched the release".to_owned(),
        Answer::Prepared { method } => format!("prepared ({method})"),
        Answer::PrepareFailed => "cannot be upgraded".to_owned(),
        Answer::Stage { stage } => stage.verb().to_owned(),
        Answer::Healthy => "healthy".to_owned(),
        Answer::Failed { failure: what } => failure(what),
        Answer::ReadyToCommit => "ready to commit".to_owned(),
        Answer::AskedTurn => "requested its turn".to_owned(),
        Answer::Committed => "made the release permanent".to_owned(),
        Answer::Reverted { by: Some(RollbackStrategy::Unplace) } => {
            "rolled back by removing the release".to_owned()
        }
        Answer::Reverted { by: Some(strategy) } => format!("rolled back by {strategy}"),
        Answer::Reverted { by: None } => "rolled back".to_owned(),
        Answer::RevertFailed => "rollback failed".to_owned(),
    }
}

const fn ending(outcome: Ending) -> &'static str {
    match outcome {
        Ending::Completed => "completed",
        Ending::Refused => "refused",
        Ending::Reverted => "reverted",
        Ending::Held => "held",
        Ending::NeedsOperator => "needs an operator",
    }
}

#[must_use]
pub fn actor(actor: &Actor) -> String {
    match actor {
        Actor::Operator(name) => name.clone(),
        Actor::Local { uid, .. } => format!("uid {uid} (local)"),
        Actor::Agent(_) => "agent".to_owned(),
        Actor::Reconciler(_) => "relupd".to_owned(),
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&actor(self))
    }
}

impl Stage {
    #[must_use]
    pub const fn verb(self) -> &'static str {
        match self {
            Self::Assigned => "assigned",
            Self::Installing => "installing",
            Self::Baking => "baking",
        }
    }
}

impl Order {
    /// Completes "ordered to ...".
    #[must_use]
    pub const fn verb(self) -> &'static str {
        match self {
            Self::Prepare => "prepare",
            Self::Upgrade => "upgrade",
            Self::Drain => "drain",
            Self::Commit => "commit",
            Self::Revert => "roll back",
        }
    }
}

#[must_use]
pub fn failure(failure: &Failure) -> String {
    let why = |reason: &Told<Cause>| reason.words(cause);
    match failure {
        Failure::Install { reason } => format!("installation failed: {}", why(reason)),
        Failure::Verify { reason } => format!("verification failed: {}", why(reason)),
        Failure::Health { check, reason } => format!("health check {check} failed: {reason}"),
        Failure::VmDied { detail } => format!("the VM died: {}", why(detail)),
        Failure::Commit { reason } => format!("could not make the release permanent: {}", why(reason)),
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&failure(self))
    }
}

pub(super) fn cause(cause: &Cause) -> String {
    match cause {
        Cause::Quoted { words, accident: _ } => words.clone(),
        Cause::LedgerLost => {
            "the node's ledger was unreadable, so the installation may already have started".to_owned()
        }
        Cause::Elsewhere { from, seen: found } => {
            format!("expected to upgrade from {}, but {}", version(from.as_ref()), seen(found))
        }
        Cause::CutOff { to, by, seen: found } => {
            let what = match by {
                Interruption::VmDied => "the VM died",
                Interruption::VmRestarted => "the VM restarted",
                Interruption::HostRebooted => "the host rebooted",
            };
            format!("{what} during the installation of {to}: {}", seen(found))
        }
        Cause::NotRunning { to, seemed_well: true, seen: found } => {
            format!("the installation of {to} reported success, but {}", seen(found))
        }
        Cause::NotRunning { to, seemed_well: false, seen: found } => {
            format!("{to} was installed, but {}", seen(found))
        }
        Cause::Mixed { to, condition } => {
            format!("{to} was running, but has become inconsistent: {}", torn(condition).unwrap_or_default())
        }
        Cause::TrialGone { to, seen: found } => format!("the trial of {to} was lost: {}", seen(found)),
        Cause::Suspended { longest: Some(longest), limit } => {
            format!("a process was suspended for {longest:?}, longer than `max_suspend` ({limit:?})")
        }
        Cause::Suspended { longest: None, limit } => format!(
            "`max_suspend` is {limit:?}, but suspensions could not be measured: another tracer is attached to \
             the release handler, or an older relupd started the app"
        ),
        Cause::OldCode { after, processes } => {
            format!("old code still in use after {} by {}", whole_seconds(*after), processes.join("; "))
        }
        Cause::VmEnded { boot, next, rebooted } => {
            let what = match (rebooted, next) {
                (true, _) => "the host rebooted",
                (false, Some(_)) => "it restarted",
                (false, None) => "it exited",
            };
            let next = next.as_ref().map(|next| format!(", then {next}")).unwrap_or_default();
            format!("{what} (boot nonce {boot}{next})")
        }
        Cause::AnotherVm => "it restarted after passing its health checks".to_owned(),
        Cause::Crashed { to, starts, accident: _ } => format!("{to} did not stay up after {starts} starts"),
    }
}

/// Describes an observation. Agents also store this text in check results and in failed rollback attempts.
#[must_use]
pub fn seen(seen: &Observation) -> String {
    let running = match &seen.running {
        Running::Down => "nothing is running".to_owned(),
        Running::Up { version, boot_nonce } => format!("{version} is running (boot nonce {boot_nonce})"),
        Running::Unknown { reason } => format!("the running version is unknown: {reason}"),
    };
    let torn = torn(&seen.condition).map_or_else(String::new, |detail| format!(", {detail}"));
    let old_instance =
        seen.old_instance.as_deref().map_or_else(String::new, |other| format!(", {}", old_instance(other)));
    format!("{running}, {} is permanent{torn}{old_instance}", version(seen.permanent.as_ref()))
}

/// Describes the instance in the other slot.
#[must_use]
pub fn old_instance(old_instance: &OldInstance) -> String {
    let what = old_instance.revision.as_ref().map_or_else(|| "an instance".to_owned(), ToString::to_string);
    match old_instance.role {
        Role::Serving => format!("{what} is serving in the other slot"),
        Role::Draining => format!("{what} is draining connections in the other slot"),
        Role::Ending => format!("{what} is stopping in the other slot"),
    }
}

fn version(version: Option<&Revision>) -> String {
    version.map_or_else(|| "nothing".to_owned(), ToString::to_string)
}

/// Describes the inconsistency, if there is one. Agents also store this text in check results.
#[must_use]
pub fn torn(condition: &Condition) -> Option<String> {
    match condition {
        Condition::Absent
        | Condition::Clean
        | Condition::Trial
        | Condition::Stopped
        | Condition::Debris { .. } => None,
        Condition::HalfEnvironment { detail } => Some(format!("mismatched app environment: {detail}")),
        Condition::TornPointers { detail } => Some(format!("inconsistent version pointers: {detail}")),
        Condition::HandlerLies { detail } => Some(format!("release handler mismatch: {detail}")),
        Condition::MixedCode { detail } => Some(format!("mixed code: {detail}")),
        Condition::Unknown { reason } => Some(format!("unknown: {reason}")),
    }
}
