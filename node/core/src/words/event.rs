//! Text for events, failures and observations.

use super::alert;
use super::failure::failure;
use super::names::{Names, list, whole_seconds};
use super::rollout::{halt_reason, left_out};
use super::schedule::schedule_trouble;
use crate::driver::RollbackStrategy;
use crate::message::escaped;
use crate::state::app::Order;
use crate::state::app::https::HttpsEvent;
use crate::state::app::incident::{Incident, VmSession};
use crate::state::app::late_crash::RepeatedCrash;
use crate::state::app::spec_trial::SpecRestored;
use crate::state::authority::rotation::RotationStep;
use crate::state::command::TurnLoss;
use crate::state::event::{Answer, Ending, Event, EventDetail};
use crate::state::release::Commit;
use crate::state::rollout::task::TaskEnd;
use crate::state::rollout::{AbortMode, Stage};

/// The text of an event. Its app, node and rollout are displayed separately.
#[must_use]
pub fn event(event: &Event, names: &dyn Names) -> String {
    event.what.words(|what| happened(event, what, names))
}

fn happened(event: &Event, what: &EventDetail, names: &dyn Names) -> String {
    let app = event.app.as_ref().map(ToString::to_string).unwrap_or_default();
    let rollout = event.rollout.map(|rollout| rollout.to_string()).unwrap_or_default();
    match what {
        EventDetail::ReleasePushed { release } => format!("release {release} pushed"),
        EventDetail::RelupMade { release } => format!("relup generated for release {release}"),
        EventDetail::ReleaseRemoved { release, is_surplus: false } => format!("release {release} removed"),
        EventDetail::ReleaseRemoved { release, is_surplus: true } => {
            format!("release {release} removed by the `keep` limit")
        }
        EventDetail::Incident(Incident::Unhealthy { why }) => format!("app {app}: {why}"),
        EventDetail::Incident(Incident::Dumped { name, slogan }) => {
            format!("app {app} wrote crash dump {name}: {}", escaped(slogan))
        }
        EventDetail::Incident(Incident::Replaced { why }) => {
            format!("replacing an instance of app {app}: {}", escaped(why))
        }
        EventDetail::Incident(Incident::NotReplaced { attempts }) => {
            let node = event.node.map(|node| names.of(node)).unwrap_or_default();
            format!(
                "app {app} still fails on {node} after {attempts} replacements, so relupd has stopped replacing it"
            )
        }
        EventDetail::Session(VmSession { is_console, is_run, lasted }) => {
            let what = match (is_console, is_run) {
                (true, _) => "console",
                (false, true) => "one-off command",
                (false, false) => "rpc",
            };
            let all = if event.node.is_none() { " on all nodes" } else { "" };
            let how = lasted
                .map_or_else(|| "started".to_owned(), |time| format!("ended after {}", whole_seconds(time)));
            format!("{what} in app {app}{all} {how}")
        }
        EventDetail::ConsoleRight { name, console: true } => format!("operator {name} gained console access"),
        EventDetail::ConsoleRight { name, console: false } => format!("operator {name} lost console access"),
        EventDetail::Freeze { reason: Some(reason) } => format!("app {app} frozen: {reason}"),
        EventDetail::Freeze { reason: None } => format!("app {app} unfrozen"),
        EventDetail::Maintenance { on: true } => format!("maintenance of app {app} turned on"),
        EventDetail::Maintenance { on: false } => format!("maintenance of app {app} turned off"),
        EventDetail::Https(what) => https(what),
        EventDetail::ListedKeyCreated => "key for the certificates of listed domains created".to_owned(),
        EventDetail::DomainsDropped { names, count } => match count.saturating_sub(names.len() as u64) {
            0 => format!("listed domains dropped: {}", names.join(", ")),
            more => format!("listed domains dropped: {}, and {more} more", names.join(", ")),
        },
        EventDetail::SiteFailing(failure) => super::site::failing(&app, failure, names),
        EventDetail::SiteRecovered { failing_since } => {
            format!(
                "app {app} has recovered from the failures that began at {}",
                failing_since.strftime("%F %T UTC")
            )
        }
        EventDetail::Overridden { reason } => format!("any freeze or deploy window was overridden: {reason}"),
        EventDetail::Alert(raised) => alert::raised(raised, None, names),
        EventDetail::AlertRaised(start) => alert::raised(&start.alert, Some(start), names),
        EventDetail::AlertResolved(ended) => alert::resolved(ended, names),
        EventDetail::LateCrash { crash, commit: of } => {
            let node = event.node.map(|node| names.of(node)).unwrap_or_default();
            late_crash(&app, crash, of.as_deref(), &node)
        }
        EventDetail::WebhookSet { name } => format!("webhook {name} set"),
        EventDetail::WebhookRemoved { name } => format!("webhook {name} removed"),
        EventDetail::WebhookTested { name } => format!("test of webhook {name}"),
        EventDetail::AppCreated => format!("app {app} created"),
        EventDetail::SpecChanged => format!("spec of app {app} changed"),
        EventDetail::SpecRestored(SpecRestored::Whole) => format!("previous spec of app {app} restored"),
        EventDetail::SpecRestored(SpecRestored::ExceptProtection) => {
            format!("previous spec of app {app} restored; its site stays private")
        }
        EventDetail::RemovalOrdered => format!("app {app}: removal requested"),
        EventDetail::AppGone => format!("app {app} removed"),
        EventDetail::RunningOrdered { running } => {
            format!("app {app}: {} requested", if *running { "start" } else { "stop" })
        }
        EventDetail::Placed { hosts } => format!("app {app} placed on {}", list(names, hosts)),
        EventDetail::LeaseExpired => {
            format!("the lease of app {app} has expired, so its instance has stopped")
        }
        EventDetail::ScheduleStarted { name } => format!("schedule {name} of app {app}: run requested"),
        EventDetail::ScheduleTrouble { name, trouble } => schedule_trouble(&app, name, trouble),
        EventDetail::SecretSet { name } => format!("secret {name} of app {app} set"),
        EventDetail::SecretRemoved { name } => format!("secret {name} of app {app} removed"),
        EventDetail::TaskOrdered { name } => format!("starting task {name}"),
        EventDetail::TaskEnded { name, end } => format!("task {name}: {}", task_end(end)),
        EventDetail::TaskSettled { name, again: true } => format!("task {name} marked to run again"),
        EventDetail::TaskSettled { name, again: false } => format!("task {name} marked as done"),
        EventDetail::QuarantineLifted { release } => format!("quarantine of {release} lifted"),
        EventDetail::RepairOrdered => "repair requested".to_owned(),
        EventDetail::TokenMade { token, expires_at } => {
            format!("join token {token} created, valid until {expires_at}")
        }
        EventDetail::NodeJoined { name, address } => format!("node {name} joined at {address}"),
        EventDetail::CertificateRenewed { not_after } => {
            format!("certificate renewed, valid until {not_after}")
        }
        EventDetail::NodeRenamed { former, name } => format!("node {former} renamed to {name}"),
        EventDetail::LabelsChanged { changes } => {
            let changes = changes.iter().map(|(key, value)| match value {
                Some(value) => format!("{key}={value}"),
                None => format!("{key} removed"),
            });
            format!("labels changed: {}", escaped(&Vec::from_iter(changes).join(", ")))
        }
        EventDetail::NodeRemoved { name } => format!("node {name} removed; its certificates are revoked"),
        EventDetail::DrainOrdered { until, keeps_apps } => {
            let apps = if *keeps_apps { "; its apps keep running" } else { "" };
            match until {
                Some(until) => format!("drained until {until}{apps}"),
                None => format!("drained until further notice{apps}"),
            }
        }
        EventDetail::DrainEnded => "drain ended".to_owned(),
        EventDetail::OperatorAdded { name } => format!("operator {name} added"),
        EventDetail::OperatorRevoked { name } => format!("operator {name} revoked"),
        EventDetail::OperatorRenewed { name } => format!("certificate of operator {name} renewed"),
        EventDetail::RotationStarted { is_urgent: false } => "CA rotation started".to_owned(),
        EventDetail::RotationStarted { is_urgent: true } => {
            "CA rotation started; the old CA is no longer trusted".to_owned()
        }
        EventDetail::RotationStep(step) => format!("CA rotation: {}", rotation_step(*step)),
        EventDetail::RotationCompleted => "CA rotation completed".to_owned(),
        EventDetail::FormatRaised { from, to } => format!("format raised from {from} to {to}"),
        EventDetail::RolloutStarted { version, commit: of } => {
            let of = of.as_deref().map(|of| format!(": {}", commit(of))).unwrap_or_default();
            format!("rollout {rollout} of {app} to {version} started{of}")
        }
        EventDetail::Paused => "paused".to_owned(),
        EventDetail::Resumed => "resumed".to_owned(),
        EventDetail::Promoted => "promoted".to_owned(),
        EventDetail::PromotedByPolicy => "canary healthy, promoted automatically".to_owned(),
        EventDetail::Aborted { mode: AbortMode::Hold } => "aborted; nodes are left as they are".to_owned(),
        EventDetail::Aborted { mode: AbortMode::Revert } => "aborted; rolling back changed nodes".to_owned(),
        EventDetail::Halted { reason } => format!("halted: {}", halt_reason(reason, names)),
        EventDetail::CommitDecided => "all nodes have passed, so the release stays".to_owned(),
        EventDetail::Ended { outcome } => format!("rollout {rollout} {}", ending(*outcome)),
        EventDetail::LeftOut { reason } => format!("skipped: {}", reason.words(left_out)),
        EventDetail::TurnGiven => "may restart the app now".to_owned(),
        EventDetail::TurnTaken { why: TurnLoss::Silent } => {
            "may no longer restart the app: unreachable".to_owned()
        }
        EventDetail::TurnTaken { why: TurnLoss::NoProgress } => {
            "may no longer restart the app: no progress".to_owned()
        }
        EventDetail::Ordered { order } => ordered(*order).to_owned(),
        EventDetail::Answered { answer: given } => answer(given),
        EventDetail::Orphaned { back: true } => "lost contact with the leader and rolled back".to_owned(),
        EventDetail::Orphaned { back: false } => "lost contact with the leader; rollback failed".to_owned(),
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

pub(super) fn late_crash(app: &str, crash: &RepeatedCrash, of: Option<&Commit>, node: &str) -> String {
    let RepeatedCrash { version, signature, count, since, first_run_of } = crash;
    let of = of.map(|of| format!(" ({})", commit(of))).unwrap_or_default();
    let since = match since {
        Some(rollout) => format!("rollout {rollout}"),
        None => format!("the deploy of {version}{of}"),
    };
    let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
    let cause =
        first_run_of.as_ref().map(|function| format!(", just after the changed {function} first ran"));
    let cause = cause.unwrap_or_default();
    escaped(&format!("app {app} has a new crash since {since}: {signature}, {times} on {node}{cause}"))
}

fn https(event: &HttpsEvent) -> String {
    let day = |at: &jiff::Timestamp| at.strftime("%F").to_string();
    match event {
        HttpsEvent::AccountCreated => "key of the ACME account created".to_owned(),
        HttpsEvent::Requested { domain } => format!("ordering a certificate for {domain}"),
        HttpsEvent::Issued { domain, not_after } => {
            format!("certificate for {domain} issued, valid until {}", day(not_after))
        }
        HttpsEvent::Failed { domain, reason } => format!("cannot get a certificate for {domain}: {reason}"),
        HttpsEvent::OwnSet { not_after } => format!("certificate set, valid until {}", day(not_after)),
        HttpsEvent::OwnRemoved => "certificate removed".to_owned(),
        HttpsEvent::RenewalRequested => "renewal of certificates requested".to_owned(),
    }
}

const fn ordered(order: Order) -> &'static str {
    match order {
        Order::Prepare => "fetching and checking the release",
        Order::Upgrade => "starting the upgrade",
        Order::Drain => "waiting for old code to finish",
        Order::Commit => "making the release permanent",
        Order::Revert => "rolling back",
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
        Answer::ReadyToCommit => "runs no old code".to_owned(),
        Answer::AskedTurn => "waiting to restart the app".to_owned(),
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
        Ending::Reverted => "rolled back",
        Ending::Held => "held",
        Ending::NeedsOperator => "needs an operator",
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

/// `9f2c1ab "Show the stock" by Ada, with uncommitted changes`
#[must_use]
pub fn commit(Commit { id, subject, author, is_dirty }: &Commit) -> String {
    let dirty = if *is_dirty { ", with uncommitted changes" } else { "" };
    escaped(&format!("{id:.7} \"{subject}\" by {author}{dirty}"))
}

#[must_use]
pub const fn rotation_step(step: RotationStep) -> &'static str {
    match step {
        RotationStep::Rekeying => "replacing the nodes' sealing keys",
        RotationStep::Trusting => "distributing the new CA",
        RotationStep::Operators => "renewing operators' certificates",
        RotationStep::Renewing => "renewing nodes' certificates and secrets",
        RotationStep::Retiring => "retiring the old CA",
    }
}
