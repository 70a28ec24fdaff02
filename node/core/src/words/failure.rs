//! Describes failures, observations and actors.

use super::finding::finding;
use super::names::whole_seconds;
use crate::driver::{Condition, Observation, Revision, Running};
use crate::format::FactOrText;
use crate::message::escaped;
use crate::slots::{OldInstance, Role};
use crate::state::actor::Actor;
use crate::state::rollout::{Cause, Failure, Interruption};
use std::fmt::{self};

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

#[must_use]
pub fn failure(failure: &Failure) -> String {
    let why = |reason: &FactOrText<Cause>| reason.words(cause);
    match failure {
        Failure::Install { reason } => format!("installation failed: {}", why(reason)),
        Failure::Verify { reason } => format!("verification failed: {}", why(reason)),
        Failure::Health { check, reason } => format!("health check {check} failed: {reason}"),
        Failure::VmDied { detail } => format!("the VM died: {}", why(detail)),
        Failure::Commit { reason } => format!("could not make the release permanent: {}", why(reason)),
        Failure::Gate { finding: found } => escaped(&finding(found)),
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
            format!(
                "old code still in use after {} by {}",
                whole_seconds(*after),
                escaped(&processes.join("; "))
            )
        }
        Cause::VmEnded { boot, next, rebooted } => {
            let what = match (rebooted, next) {
                (true, _) => "the host rebooted",
                (false, Some(_)) => "it restarted",
                (false, None) => "it ended",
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
        Role::Draining => format!("{what} is finishing its requests in the other slot"),
        Role::Ending => format!("{what} is stopping in the other slot"),
    }
}

pub(crate) fn version(version: Option<&Revision>) -> String {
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
