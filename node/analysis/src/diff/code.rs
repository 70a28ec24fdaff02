//! Lists the code that a release changes, as its author would, for the gates to follow.

use super::modules::{ChangedModule, compare};
use crate::libraries::{LIBRARIES, is_platform};
use crate::releases::{ReadEntry, Release, analyze};
use relupd_release::function::{ChangedCode, FunctionId};
use relupd_release::info::ReleaseError;

/// The modules that behave differently in the second release, and its functions that do.
pub fn changed_code(releases: [Release<'_>; 2], read: ReadEntry<'_>) -> Result<ChangedCode, ReleaseError> {
    analyze(releases, read, |programs| {
        let edited = Vec::from_iter(compare(programs).into_iter().filter(|module| !module.is_rebuilt()));
        let written = edited.iter().filter(|module| is_written(module));
        ChangedCode {
            modules: edited.iter().map(|module| module.name.to_owned()).collect(),
            functions: written.flat_map(written_functions).cloned().collect(),
        }
    })
}

/// Whether the app or one of its libraries has the module's source, and a release can run it.
fn is_written(module: &ChangedModule<'_>) -> bool {
    let generated = &LIBRARIES.generated;
    module.application.is_some_and(|name| !is_platform(name.as_str()))
        && !module.name.starts_with(&generated.mix_tasks)
        && !module.name.ends_with(&generated.route_helpers)
}

/// The new version's functions that differ or were added, without those that the compiler or a macro has made.
fn written_functions<'a>(module: &'a ChangedModule<'a>) -> impl Iterator<Item = &'a FunctionId> {
    let generated = &LIBRARIES.generated;
    module.after.functions.iter().filter_map(move |(function, body)| {
        let is_default = module.is_added && generated.defaults.contains(function);
        // Elixir makes such a function for each argument with a default value.
        let only_adds_arguments = body.local_calls.iter().any(|callee| {
            callee.name == function.name && callee.arity > function.arity && module.differs(callee)
        });
        let is_generated = generated.unwritten.contains(function) || is_default || only_adds_arguments;
        (module.differs(function) && !is_generated).then_some(function)
    })
}
