//! The text that format 1 stores. Every daemon writes it into its own copy of the state, and the copies must be
//! identical (S8), so these strings must never change. `crate::words` has the messages
//! for display.

use crate::driver::RollbackStrategy;
use crate::duration;
use crate::format::FactOrText;
use crate::state::actor::Actor;
use crate::state::app::Order;
use crate::state::apply::about::About;
use crate::state::command::TurnLoss;
use crate::state::event::{Answer, Ending, EventDetail};
use crate::state::rejection::{BadToken, SpecLock};
use crate::state::rollout::{AbortMode, Cause, Failure, HaltReason, LeftOut, Stage};
use std::time::Duration;

pub(in crate::state) fn event(about: &About<'_>, what: &EventDetail) -> String {
    let app = about.app.map(ToString::to_string).unwrap_or_default();
    let rollout = about.rollout.map(|rollout| rollout.to_string()).unwrap_or_default();
    match what {
        EventDetail::ReleasePushed { release } => format!("release {release} pushed"),
        EventDetail::RelupMade { release } => format!("release {release} has another relup"),
        EventDetail::AppCreated => format!("app {app} created"),
        EventDetail::SpecChanged => format!("spec of app {app} changed"),
        // These never occur in format 1.
        EventDetail::RemovalOrdered
        | EventDetail::SpecRestored(_)
        | EventDetail::AppGone
        | EventDetail::DrainOrdered { .. }
        | EventDetail::DrainEnded
        | EventDetail::LabelsChanged { .. }
        | EventDetail::ReleaseRemoved { .. }
        | EventDetail::Incident(_)
        | EventDetail::Session(_)
        | EventDetail::ConsoleRight { .. }
        | EventDetail::Freeze { .. }
        | EventDetail::Overridden { .. }
        | EventDetail::Alert(_)
        | EventDetail::AlertRaised(_)
        | EventDetail::AlertResolved(_)
        | EventDetail::LateCrash { .. }
        | EventDetail::Maintenance { .. }
        | EventDetail::Https(_)
        | EventDetail::ListedKeyCreated
        | EventDetail::DomainsDropped { .. }
        | EventDetail::SiteFailing(_)
        | EventDetail::SiteRecovered { .. }
        | EventDetail::OperatorRenewed { .. }
        | EventDetail::RotationStarted { .. }
        | EventDetail::RotationStep(_)
        | EventDetail::RotationCompleted
        | EventDetail::WebhookSet { .. }
        | EventDetail::WebhookRemoved { .. }
        | EventDetail::WebhookTested { .. }
        | EventDetail::Placed { .. }
        | EventDetail::LeaseExpired
        | EventDetail::ScheduleStarted { .. }
        | EventDetail::ScheduleTrouble { .. }
        | EventDetail::SecretSet { .. }
        | EventDetail::SecretRemoved { .. }
        | EventDetail::TaskOrdered { .. }
        | EventDetail::TaskEnded { .. }
        | EventDetail::TaskSettled { .. } => String::new(),
        EventDetail::RunningOrdered { running: true } => format!("app {app}: start ordered"),
        EventDetail::RunningOrdered { running: false } => format!("app {app}: stop ordered"),
        EventDetail::QuarantineLifted { release } => {
            format!(
                "quarantine of {} {} ({}) lifted",
                release.name,
                release.version,
                release.manifest.short()
            )
        }
        EventDetail::RepairOrdered => "repair ordered".to_owned(),
        EventDetail::TokenMade { token, expires_at } => {
            format!("join token {token} made, valid until {expires_at}")
        }
        EventDetail::NodeJoined { name, address } => format!("node {name} joined at {address}"),
        EventDetail::CertificateRenewed { not_after } => format!("certificate renewed until {not_after}"),
        EventDetail::NodeRenamed { former, name } => format!("node {former} is called {name} from now on"),
        EventDetail::NodeRemoved { name } => format!("node {name} removed; its certificates are revoked"),
        EventDetail::OperatorAdded { name } => format!("operator {name} added"),
        EventDetail::OperatorRevoked { name } => format!("operator {name} revoked"),
        EventDetail::FormatRaised { from, to } => format!("format raised from {from} to {to}"),
        EventDetail::RolloutStarted { version, .. } => {
            format!("rollout {rollout} of {app} to {version} started")
        }
        EventDetail::Paused => "paused".to_owned(),
        EventDetail::Resumed => "resumed".to_owned(),
        EventDetail::Promoted => "promoted".to_owned(),
        EventDetail::PromotedByPolicy => "canary healthy: promoted".to_owned(),
        EventDetail::Aborted { mode } => format!("aborted: {}", abort(*mode)),
        EventDetail::Halted { reason } => format!("halted: {}", halt(reason)),
        EventDetail::CommitDecided => "commit decided".to_owned(),
        EventDetail::Ended { outcome } => format!("rollout {rollout} {}", ending(*outcome)),
        EventDetail::LeftOut { reason } => format!("left out: {}", said(reason)),
        EventDetail::TurnGiven => "has its turn".to_owned(),
        EventDetail::TurnTaken { why: TurnLoss::Silent } => {
            "was not heard of again in its turn, and has to ask anew".to_owned()
        }
        EventDetail::TurnTaken { why: TurnLoss::NoProgress } => {
            "did not get on in its turn, and has to ask anew".to_owned()
        }
        EventDetail::Ordered { order } => format!("ordered to {}", verb(*order)),
        EventDetail::Answered { answer: given } => answer(given),
        EventDetail::Orphaned { back: true } => "was out of contact and took itself back".to_owned(),
        EventDetail::Orphaned { back: false } => "was out of contact and is stuck".to_owned(),
    }
}

fn answer(answer: &Answer) -> String {
    match answer {
        Answer::CannotFetch { reason } => format!("cannot fetch the release yet: {reason}"),
        Answer::Fetched => "has the release".to_owned(),
        Answer::Prepared { method } => format!("prepared ({method})"),
        Answer::PrepareFailed => "cannot be upgraded".to_owned(),
        Answer::Stage { stage: Stage::Assigned } => "assigned".to_owned(),
        Answer::Stage { stage: Stage::Installing } => "installing".to_owned(),
        Answer::Stage { stage: Stage::Baking } => "baking".to_owned(),
        Answer::Healthy => "healthy".to_owned(),
        Answer::Failed { failure: what } => failure(what),
        Answer::ReadyToCommit => "ready to commit".to_owned(),
        Answer::AskedTurn => "asks for its turn".to_owned(),
        Answer::Committed => "made permanent".to_owned(),
        Answer::Reverted { by: Some(RollbackStrategy::RelupDown) } => "back by relup down".to_owned(),
        Answer::Reverted { by: Some(RollbackStrategy::Restart) } => "back by restart".to_owned(),
        Answer::Reverted { by: Some(RollbackStrategy::Overlap) } => "back by overlap".to_owned(),
        Answer::Reverted { by: Some(RollbackStrategy::Unplace) } => "back by unplace".to_owned(),
        Answer::Reverted { by: None | Some(RollbackStrategy::KeepInstance) } => "back".to_owned(),
        Answer::RevertFailed => "no way back was found".to_owned(),
    }
}

pub(in crate::state) fn failure(failure: &Failure) -> String {
    match failure {
        Failure::Install { reason } => format!("installation failed: {}", said(reason)),
        Failure::Verify { reason } => format!("verification failed: {}", said(reason)),
        Failure::Health { check, reason } => format!("health check {check} failed: {reason}"),
        Failure::VmDied { detail } => format!("the VM died: {}", said(detail)),
        Failure::Commit { reason } => format!("could not be made permanent: {}", said(reason)),
        // Format 1 has no gates.
        Failure::Gate { finding } => finding.gate().to_owned(),
    }
}

pub(in crate::state) fn another_vm(_: &Cause) -> String {
    "it lives another life than the one that was judged healthy".to_owned()
}

fn halt(reason: &HaltReason) -> String {
    match reason {
        HaltReason::NodeFailed { node, failure: what } => format!("node {node}: {}", failure(what)),
        HaltReason::NoProgress { node, after } => {
            format!("node {node} made no progress for {}", whole_seconds(*after))
        }
        HaltReason::Unreachable { node, after } => {
            format!("node {node} was out of reach for {}", whole_seconds(*after))
        }
        HaltReason::RolloutDeadline { after } => {
            format!("the rollout took longer than {}", whole_seconds(*after))
        }
        HaltReason::Orphaned { node } => format!("node {node} had lost contact and took itself back"),
        HaltReason::Aborted { by, how } => format!("aborted by {} ({})", by.words(actor), abort(*how)),
        // Format 1 stores the first as an abort, and lacks the others.
        HaltReason::NoNodesLeft
        | HaltReason::PeersFailed { .. }
        | HaltReason::StillFailing { .. }
        | HaltReason::TooFewHealthy(_) => String::new(),
    }
}

const fn abort(mode: AbortMode) -> &'static str {
    match mode {
        AbortMode::Hold => "hold",
        AbortMode::Revert => "revert",
    }
}

pub(in crate::state) fn actor(actor: &Actor) -> String {
    match actor {
        Actor::Operator(name) => name.clone(),
        Actor::Local { uid, .. } => format!("uid {uid} (local)"),
        Actor::Agent(_) => "agent".to_owned(),
        Actor::Reconciler(_) => "relupd".to_owned(),
    }
}

pub(in crate::state) fn bad_token(reason: &BadToken) -> String {
    match reason {
        BadToken::Unknown => "it is not known here: forged, of another cluster, or long expired",
        BadToken::Expired => "it has expired",
        BadToken::Used => "it has been used",
        BadToken::KnownHost => "the host's id is known already; empty its state directory and join again",
    }
    .to_owned()
}

pub(in crate::state) fn spec_lock(lock: &SpecLock) -> String {
    match lock {
        SpecLock::Installed => "while instances of it are installed".to_owned(),
    }
}

pub(in crate::state) fn left_out(reason: &LeftOut) -> String {
    match reason {
        LeftOut::Removed => "removed from the cluster".to_owned(),
        // This never occurs in format 1.
        LeftOut::Requested | LeftOut::NotPrepared | LeftOut::WithoutData => String::new(),
        // The leader proposes these as text.
        LeftOut::OutOfReach { .. } | LeftOut::Unhealthy | LeftOut::HealthUnknown => String::new(),
    }
}

const fn verb(order: Order) -> &'static str {
    match order {
        Order::Prepare => "prepare",
        Order::Upgrade => "upgrade",
        Order::Drain => "drain",
        Order::Commit => "make permanent",
        Order::Revert => "go back",
    }
}

const fn ending(outcome: Ending) -> &'static str {
    match outcome {
        Ending::Completed => "completed",
        Ending::Refused => "refused",
        Ending::Reverted => "reverted",
        Ending::Held => "held",
        Ending::NeedsOperator => "needs operator",
    }
}

/// Returns the text, or an empty string for a fact. In format 1 commands contain only text.
fn said<F>(told: &FactOrText<F>) -> &str {
    match told {
        FactOrText::Text(text) => text,
        FactOrText::Fact(_) => "",
    }
}

fn whole_seconds(duration: Duration) -> String {
    duration::format(Duration::from_secs(duration.as_secs()))
}
