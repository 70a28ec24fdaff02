//! Finds the changes that a process has missed just by running: it may be in a state or wait for a timer
//! that the new code does not expect.

use super::change::StartupChange;
use crate::beam::{Bodies, Message};
use crate::diff::modules::ChangedModule;
use crate::releases::Program;
use relupd_release::function::{FunctionId, source_name};
use std::collections::BTreeSet;

/// A state machine with one function per state may be in a state that no longer exists.
pub(super) fn removed_state(program: &Program<'_>, module: &ChangedModule<'_>) -> Option<StartupChange> {
    let interface = program.interface(module.name)?;
    if !interface.mentions("state_functions") {
        return None;
    }
    let state = interface
        .exported()
        .find(|export| export.arity == 3 && !module.after.functions.contains_key(export))?;
    Some(StartupChange::of_processes(module.name, format!("the state function {state} was removed")))
}

/// A VM cannot list its timers, so any process of the module may have one.
pub(super) fn removed_timer(module: &ChangedModule<'_>) -> Option<StartupChange> {
    let timers =
        |bodies: &Bodies| BTreeSet::from_iter(bodies.all().flat_map(|body| &body.effects.timers).cloned());
    let before = timers(module.before);
    let has_computed_messages = before.contains(&None);
    let message = match before.difference(&timers(module.after)).flatten().next() {
        Some(message) => message.clone(),
        None if has_computed_messages => message_no_longer_handled(module)?,
        None => return None,
    };
    let description = format!(
        "{} no longer uses the message {message}, which a timer may still send",
        source_name(module.name)
    );
    Some(StartupChange::of_processes(module.name, description))
}

/// A tagged tuple that only the old `handle_info/2` matches, or an atom of that callback that the module has lost.
fn message_no_longer_handled(module: &ChangedModule<'_>) -> Option<Message> {
    let callback = FunctionId::new(module.name, "handle_info", 2);
    let old = module.before.functions.get(&callback)?;
    let new = module.after.functions.get(&callback)?;
    if let Some((tag, size)) = old.tagged_tuples.difference(&new.tagged_tuples).next() {
        return Some(Message { tag: tag.clone(), size: *size });
    }
    let remaining_atoms = module.after.atoms();
    let lost = old.atoms.iter().find(|atom| !remaining_atoms.contains(atom))?;
    Some(Message { tag: lost.clone(), size: 0 })
}
