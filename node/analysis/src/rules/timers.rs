//! Finds the processes whose timers may carry a changed struct or record. A VM cannot list its timers.

use super::shapes::{Shape, ShapeChange};
use super::startup::StartupChange;
use crate::beam::Interface;
use crate::libraries::LIBRARIES;
use crate::releases::Program;
use relupd_release::function::source_name;

/// One change for each module whose timers may carry a value of one of these shapes.
pub(crate) fn carrying_changed_shapes(program: &Program<'_>, shapes: &[ShapeChange]) -> Vec<StartupChange> {
    let mut changes = Vec::new();
    for change in shapes.iter().filter(|change| !change.is_local) {
        let users =
            Vec::from_iter(program.interfaces().filter(|(_, interface)| uses_shape(interface, change)));
        for (module, interface) in program.interfaces() {
            // A server may schedule a value that another module of its application has handed to it.
            let may_hand_it_over = |(name, user): &(&str, &Interface)| {
                user.has_name(module) && program.application(name) == program.application(module)
            };
            if interface.calls_one_of(&LIBRARIES.processes.setting_timers)
                && users.iter().any(may_hand_it_over)
                && schedules_values(program, module)
            {
                let description =
                    format!("{}, and a timer of {} may hold one", change.description, source_name(module));
                let cause = change.modules.first().cloned().unwrap_or_default();
                changes.push(StartupChange { cause, ..StartupChange::of_processes(module, description) });
            }
        }
    }
    changes
}

fn uses_shape(interface: &Interface, change: &ShapeChange) -> bool {
    match &change.shape {
        Shape::Struct { module, .. } => interface.has_name(module),
        _ => change.modules.contains(&interface.module),
    }
}

/// Whether the module sets a timer for anything but a plain atom.
fn schedules_values(program: &Program<'_>, module: &str) -> bool {
    let mut messages = program.bodies(module).all().flat_map(|body| &body.effects.timers);
    messages.any(|message| message.as_ref().is_none_or(|message| message.size > 0))
}
