//! Finds the processes whose timers may carry a changed struct or record. A VM cannot list its timers.

use crate::beam::{Interface, source_name};
use crate::releases::program::Program;
use crate::rules::shapes::declared::{Shape, ShapeChange};
use crate::rules::startup::change::StartupChange;
use crate::rules::startup::roots::Graph;
use relupd_release::info::ReleaseError;

const TIMERS: [&str; 3] = ["send_after", "send_interval", "start_timer"];

pub(crate) fn carrying(
    program: &Program<'_, '_>,
    graph: &Graph<'_, '_, '_>,
    shapes: &[ShapeChange],
) -> Result<Vec<StartupChange>, ReleaseError> {
    let mut found = Vec::new();
    for change in shapes.iter().filter(|change| !change.is_local) {
        let uses = |module: &Interface| match &change.shape {
            Shape::Struct { module: name, .. } => module.may_start(name),
            _ => change.modules.contains(&module.module),
        };
        let users = Vec::from_iter(graph.interfaces.values().filter(|module| uses(module)));
        for (name, module) in &graph.interfaces {
            // A server may schedule a value that it was only handed.
            let gets_it = |user: &Interface| {
                user.may_start(name) && program.application(&user.module) == program.application(name)
            };
            if module.imports().any(|(_, callee, _)| TIMERS.contains(&callee))
                && users.iter().any(|user| gets_it(user))
                && schedules_values(program, name)?
            {
                let description =
                    format!("{}, and a timer of {} may hold one", change.description, source_name(name));
                let cause = change.modules.first().cloned().unwrap_or_default();
                found.push(StartupChange { cause, ..StartupChange::of_processes(name, description) });
            }
        }
    }
    Ok(found)
}

/// Whether the module sets a timer for anything but a plain atom.
fn schedules_values(program: &Program<'_, '_>, module: &str) -> Result<bool, ReleaseError> {
    let bodies = program.bodies(module)?;
    let mut messages = bodies.functions.values().flat_map(|body| &body.effects.timers);
    Ok(messages.any(|message| message.as_ref().is_none_or(|message| message.size > 0)))
}
