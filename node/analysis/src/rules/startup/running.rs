//! Finds the changes that a process has missed just by running: it may be in a state or wait for a timer
//! that the new code does not expect.

use crate::beam::{Bodies, FunctionId, Interface, Message, source_name};
use crate::diff::modules::ChangedModule;
use crate::rules::startup::change::StartupChange;
use std::collections::BTreeSet;

/// A state machine with one function per state may be in a state that no longer exists.
pub(crate) fn removed_state(interface: &Interface, module: &ChangedModule<'_>) -> Option<StartupChange> {
    let mut states = interface.exported().filter(|_| interface.mentions("state_functions"));
    let state = states.find(|one| one.arity == 3 && !module.after.functions.contains_key(one))?;
    Some(StartupChange::of_processes(module.name, format!("the state function {state} was removed")))
}

/// A VM cannot list its timers, so any process of the module may have one.
pub(crate) fn removed_timer(module: &ChangedModule<'_>) -> Option<StartupChange> {
    let timers = |bodies: &Bodies| -> BTreeSet<_> {
        bodies.functions.values().flat_map(|body| body.effects.timers.iter().cloned()).collect()
    };
    let (before, after) = (timers(&module.before), timers(&module.after));
    let lost = before.difference(&after).flatten().next().cloned();
    let message = lost.or_else(|| unhandled(module).filter(|_| before.contains(&None)))?;
    let description = format!(
        "{} no longer uses the message {message}, which a timer may still send",
        source_name(module.name)
    );
    Some(StartupChange::of_processes(module.name, description))
}

/// A tagged tuple that only the old `handle_info/2` matches, or an atom of its own that the module has lost.
fn unhandled(module: &ChangedModule<'_>) -> Option<Message> {
    let callback = FunctionId::new(module.name, "handle_info", 2);
    let (old, new) = (module.before.functions.get(&callback)?, module.after.functions.get(&callback)?);
    let tuple = old.tagged_tuples.difference(&new.tagged_tuples).next().cloned();
    let known = module.after.atoms();
    let atom = || old.atoms.iter().find(|atom| !known.contains(atom)).map(|atom| (atom.clone(), 0));
    tuple.or_else(atom).map(|(tag, size)| Message { tag, size })
}

/// The messages that only `init/1` sends, or their own clauses when they retry. Those clauses finish the start of a process.
pub(crate) fn deferred_by_init<'b>(module: &str, bodies: &'b Bodies) -> BTreeSet<&'b str> {
    let init = FunctionId::new(module, "init", 1);
    let handlers = Vec::from_iter(
        bodies
            .functions
            .keys()
            .filter(|one| one.name.starts_with("handle_") && !one.is("handle_continue", 2)),
    );
    let starts = [init, FunctionId::new(module, "handle_continue", 2)];
    let from_start = bodies.reached(&starts);
    let at_start = &from_start - &bodies.reached(handlers);
    let sent = |is_at_start| -> BTreeSet<&str> {
        let senders =
            bodies.functions.iter().filter(|(function, _)| at_start.contains(function) == is_at_start);
        senders.flat_map(|(_, body)| &body.effects.sent).map(|message| message.tag.as_str()).collect()
    };
    let sent_from_start =
        from_start.iter().filter_map(|one| bodies.functions.get(*one)).flat_map(|body| &body.effects.sent);
    let is_retried =
        |tag: &&str| bodies.clauses.iter().any(|((_, own), clause)| own == tag && clause.can_retry);
    let retried = sent_from_start.map(|message| message.tag.as_str()).filter(is_retried);
    (&sent(true) - &sent(false)).into_iter().chain(retried).collect()
}

/// Whether an `init` function sends a message without a delay, which its process may handle during the boot.
pub(crate) fn sends_at_start(bodies: &Bodies) -> bool {
    let mut inits = bodies.functions.iter().filter(|(function, _)| function.name == "init");
    inits.any(|(_, body)| {
        body.effects.sent.iter().any(|one| !body.effects.timers.contains(&Some(one.clone())))
    })
}
