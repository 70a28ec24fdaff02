//! Finds the changes that take effect only when something starts: new children, and code or files that only start-up code
//! uses.
//!
//! There are two sources of evidence. The calls show which start-up code *may* reach a change, and yield a
//! [`StartupChange`]. The VM keeps a record of what its boot *did*, and is asked about each [`BootChange`]. The record can
//! clear a suspicion, and can reveal what no call shows.

mod boot;
mod causes;
mod change;
mod deferred;
mod directories;
mod missed_starts;
mod readers;
mod roots;
mod running;
mod started_at_boot;
mod stored;

pub use boot::{BootChange, BootFact, Starters, Users};
pub use change::StartupChange;
pub(crate) use readers::FileReaders;

use super::comparison::Comparison;
use super::shapes::ShapeChange;
use causes::Causes;
use roots::StartupCalls;
use std::collections::BTreeSet;

pub(crate) struct Startup {
    pub(crate) changes: Vec<StartupChange>,
    pub(crate) boot: Vec<BootChange>,
    /// The stored results and paths that would be outdated.
    pub(crate) stored: Vec<ShapeChange>,
    /// The LiveViews, components and hooks whose `mount` reaches a change.
    pub(crate) remounts: BTreeSet<String>,
    pub(crate) readers: FileReaders,
}

/// `converted` are the modules whose processes convert their state, which replaces running `init` again.
pub(crate) fn find(comparison: Comparison<'_>, converted: &BTreeSet<String>) -> Startup {
    let readers = readers::Readers::of(comparison);
    let mut boot = Vec::new();
    let causes = Causes::find(comparison, &readers, &mut boot);
    let calls = StartupCalls::find(comparison, causes.functions());

    let mut changes = readers.under_the_old_root(comparison);
    let missed = missed_starts::find(comparison, &calls, &causes, converted, &mut boot);
    changes.extend(missed.changes);
    changes.extend(deferred::find(comparison, &calls, &causes, &mut boot));
    deferred::add_dynamic_callers(comparison, &calls, &causes, &mut boot);
    for module in comparison.loaded {
        if !converted.contains(module.name) {
            changes.extend(running::removed_state(comparison.from, module));
        }
        changes.extend(running::removed_timer(module));
        boot.extend(BootChange::of_interface(module));
    }
    for change in &mut boot {
        change.add_new_callees(comparison.programs());
    }

    let mut stored = readers.old_paths(comparison);
    stored.extend(stored::results(comparison, &calls, &causes));
    Startup { changes, boot, stored, remounts: missed.remounts, readers: readers.all(comparison) }
}
