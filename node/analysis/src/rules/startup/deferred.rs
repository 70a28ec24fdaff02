//! Finds the start-up work that a server does after `init/1` has returned.

use super::boot::BootChange;
use super::causes::Causes;
use super::change::StartupChange;
use super::roots::StartupCalls;
use crate::beam::{Bodies, Interface};
use crate::rules::comparison::Comparison;
use relupd_release::function::{FunctionId, source_name};
use std::collections::BTreeSet;
use std::slice;

/// The changes to work that `init/1` leaves to a message. It may run after the record of the boot has ended, so no record
/// clears it.
pub(super) fn find(
    comparison: Comparison<'_>,
    calls: &StartupCalls<'_>,
    causes: &Causes,
    boot: &mut [BootChange],
) -> Vec<StartupChange> {
    let mut changes = Vec::new();
    for &symbol in &calls.repeated {
        let callback = comparison.from.function(symbol);
        if !callback.is("handle_info", 2) && !callback.is("handle_cast", 2) {
            continue;
        }
        let server = &callback.module;
        // If the record shows that such code ran, and no other start leads to it, this server has run it.
        for index in causes.evidence_of(&calls.changed_below([symbol])) {
            if boot[index].starters.is_empty() {
                boot[index].starters.processes.insert(server.clone());
            }
        }
        for tag in tags_sent_only_at_start(server, comparison.from.bodies(server)) {
            for function in changed_in_clause(comparison, calls, &callback, tag) {
                let Some(cause) = causes.get(&function) else { continue };
                let description = format!(
                    "{}, and {} only runs it for the message {tag}, which init/1 sends",
                    cause.description,
                    source_name(server)
                );
                let change =
                    cause.missed_by(comparison.from, server, description, slice::from_ref(&function));
                changes.push(StartupChange { evidence: BTreeSet::new(), path: Vec::new(), ..change });
            }
        }
    }
    changes
}

/// Notes in `boot` the servers that name an export of another module, and so may call it through a variable.
pub(super) fn add_dynamic_callers(
    comparison: Comparison<'_>,
    calls: &StartupCalls<'_>,
    causes: &Causes,
    boot: &mut [BootChange],
) {
    let program = comparison.from;
    let works_after_init =
        |module: &Interface| module.exports_name("handle_info") || module.exports_name("handle_continue");
    let servers = Vec::from_iter(program.interfaces().filter(|(_, interface)| works_after_init(interface)));
    for &symbol in &calls.repeated {
        let FunctionId { name, arity, .. } = program.function(symbol);
        for &(server, interface) in &servers {
            if !interface.mentions(&name) || interface.exports(&name, arity) {
                continue;
            }
            if program.bodies(server).all().any(|body| body.atoms.contains(&name)) {
                for index in causes.evidence_of(&calls.changed_below([symbol])) {
                    boot[index].dynamic_callers.insert(server.to_owned());
                }
            }
        }
    }
}

/// The changed functions that a callback runs for the message with this tag. That includes the callback itself, if its
/// code for this message has changed.
fn changed_in_clause(
    comparison: Comparison<'_>,
    calls: &StartupCalls<'_>,
    callback: &FunctionId,
    tag: &str,
) -> BTreeSet<FunctionId> {
    let key = (callback.clone(), tag.to_owned());
    let Some(old) = comparison.from.bodies(&callback.module).clauses.get(&key) else {
        return BTreeSet::new();
    };
    let mut changed = calls.changed_below(old.callees.iter().map(|callee| comparison.from.symbol(callee)));
    if let Some(module) = comparison.loaded.iter().find(|module| module.name == callback.module)
        && module.after.clauses.get(&key).is_none_or(|new| new.digest != old.digest)
    {
        changed.insert(callback.clone());
    }
    changed
}

/// The tags of the messages that only a server's start sends, or also their own clauses when they retry.
fn tags_sent_only_at_start<'b>(server: &str, bodies: &'b Bodies) -> BTreeSet<&'b str> {
    let starts = [FunctionId::new(server, "init", 1), FunctionId::new(server, "handle_continue", 2)];
    let is_handler =
        |function: &&FunctionId| function.name.starts_with("handle_") && !starts.contains(function);
    let run_at_start = bodies.with_callees(&starts);
    let run_later = bodies.with_callees(bodies.functions.keys().filter(is_handler));
    let mut sent_at_start = BTreeSet::new();
    let mut sent_later = BTreeSet::new();
    for (function, body) in &bodies.functions {
        let tags = body.effects.sent.iter().map(|message| message.tag.as_str());
        if run_at_start.contains(function) {
            sent_at_start.extend(tags.clone());
        }
        if run_later.contains(function) || !run_at_start.contains(function) {
            sent_later.extend(tags);
        }
    }
    let is_retried =
        |tag: &str| bodies.clauses.iter().any(|((_, handled), clause)| handled == tag && clause.can_retry);
    sent_at_start.retain(|tag| !sent_later.contains(tag) || is_retried(tag));
    sent_at_start
}
