//! Describes a way through the code, so that two functions are neighbors only if one calls the other.

use crate::beam::Symbol;
use crate::libraries::LIBRARIES;
use crate::releases::Program;
use relupd_release::function::FunctionId;

/// A longer path is shown with this many parts at each end.
const PATH_END: usize = 6;

/// A step between two functions that is not a call by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Message,
    /// A process or a request keeps the value between two callbacks.
    State,
    /// A fun, a callback or a call through a variable may lead from one to the other.
    Indirect,
}

impl Step {
    const fn label(self) -> &'static str {
        match self {
            Self::Message => "(a message)",
            Self::State => "(the state)",
            Self::Indirect => "(indirectly)",
        }
    }
}

/// The names of these functions. Each comes with the step that leads to it, which is named unless there is a call.
pub(crate) fn describe_path(program: &Program<'_>, functions: &[(Step, Symbol)]) -> Vec<String> {
    let calls = |caller, callee| program.calls_of(caller).callees_of(caller).any(|one| one == callee);
    let mut path = Vec::new();
    let mut previous = None;
    let mut unnamed_step = None;
    for &(step, function) in functions {
        if previous
            .is_some_and(|other| other != function && !calls(other, function) && !calls(function, other))
        {
            unnamed_step.get_or_insert(step);
        }
        previous = Some(function);
        let Some(name) = name_in_the_source(program.function(function)) else { continue };
        let step = unnamed_step.take().filter(|_| !path.is_empty());
        if path.last() != Some(&name) {
            path.extend(step.map(|step| step.label().to_owned()));
            path.push(name);
        }
    }
    if path.len() > 2 * PATH_END {
        path.splice(PATH_END..path.len() - PATH_END, ["...".to_owned()]);
    }
    path
}

/// `None` for a function that the app's source does not have.
fn name_in_the_source(mut function: FunctionId) -> Option<String> {
    if function.is_generated() || LIBRARIES.generated.hidden.contains(&function) {
        return None;
    }
    // Elixir appends ` (overridable 1)` to the name of a function that a macro wraps.
    if let Some(suffix) = function.name.find(" (") {
        function.name.truncate(suffix);
    }
    Some(function.to_string())
}
