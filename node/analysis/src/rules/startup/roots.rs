//! Walks from the changed functions up to the callbacks that run them, and tells those that run once from those that run
//! again and again.

use crate::beam::Symbol;
use crate::graph::Ancestors;
use crate::libraries::LIBRARIES;
use crate::releases::Program;
use crate::rules::comparison::Comparison;
use relupd_release::function::FunctionId;
use std::collections::{BTreeMap, BTreeSet};

/// Why a function runs only when something starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Root {
    /// The function is an application's `start/2`, or evaluates the configuration.
    Boot,
    /// A supervisor keeps the function's result, also when it restarts the child.
    ChildSpec,
    /// The function starts a supervisor.
    Supervisor,
    /// The function starts another kind of process.
    Process,
    /// A LiveView runs the function again when its client rejoins.
    Mount,
}

impl Root {
    /// `None` if the function may run at any time.
    pub(super) fn of(comparison: Comparison<'_>, function: &FunctionId) -> Option<Self> {
        let callbacks = &LIBRARIES.callbacks;
        let module = comparison.from.interface(&function.module)?;
        let of_process = || if module.supervises() { Self::Supervisor } else { Self::Process };
        let has_a_process =
            || module.supervises() || module.is_hosted() || module.exports_one_of(&callbacks.of_processes);
        let root = match (function.name.as_str(), function.arity) {
            _ if comparison.graph.configuration.is_called_by_the_boot(function) => Self::Boot,
            _ if callbacks.child_specs.contains(function) => Self::ChildSpec,
            ("start_link", _) | ("callback_mode", 0) => of_process(),
            ("init", arity) if has_a_process() && (arity == 1 || module.exports_name("start_link")) => {
                of_process()
            }
            ("handle_continue", 2) if init_continues(comparison.from, &function.module) => Self::Process,
            _ if module.roles.is_live && LIBRARIES.phoenix.mounts.contains(function) => Self::Mount,
            _ if LIBRARIES.roles.hook.contains(function) => Self::Mount,
            _ => return None,
        };
        if module.exports(&function.name, function.arity) { Some(root) } else { None }
    }

    pub(super) const fn decides_children(self) -> bool {
        matches!(self, Self::Boot | Self::ChildSpec | Self::Supervisor)
    }

    /// Whether restarting a process runs the function again.
    pub(super) const fn is_restartable(self) -> bool {
        matches!(self, Self::Supervisor | Self::Process | Self::Mount)
    }
}

/// The calls that lead to the changed functions, up to the first root on each path.
pub(super) struct StartupCalls<'a> {
    program: &'a Program<'a>,
    ancestors: Ancestors,
    pub(super) roots: BTreeMap<FunctionId, Root>,
    /// The functions that are called again and again: callbacks, loops, and exports without a known caller.
    pub(super) repeated: Vec<Symbol>,
}

impl<'a> StartupCalls<'a> {
    pub(super) fn find<'f>(
        comparison: Comparison<'a>,
        changed: impl Iterator<Item = &'f FunctionId>,
    ) -> Self {
        let program = comparison.from;
        let mut roots = BTreeMap::new();
        let mut repeated = Vec::new();
        let mut ancestors = Ancestors::starting_at(changed.map(|function| program.symbol(function)));
        ancestors.walk(|ancestors, symbol| {
            let function = program.function(symbol);
            if let Some(root) = Root::of(comparison, &function) {
                roots.insert(function, root);
                return;
            }
            if program.calls_of(symbol).is_loop(symbol) {
                repeated.push(symbol);
                return;
            }
            let is_exported = comparison.graph.is_exported(symbol);
            let mut callers = used_callers(comparison, symbol);
            if is_exported && callers.is_empty() {
                if starts_a_supervisor(program, symbol) {
                    roots.insert(function, Root::Supervisor);
                    return;
                }
                callers = starters_by_name(comparison, &function);
            }
            if is_exported && (callers.is_empty() || LIBRARIES.callbacks.repeated.contains(&function)) {
                repeated.push(symbol);
            }
            for caller in callers {
                ancestors.add(caller, symbol);
            }
        });
        Self { program, ancestors, roots, repeated }
    }

    /// The functions that run again and again, and those on their way to a changed one.
    pub(super) fn run_repeatedly(&self) -> Vec<Symbol> {
        self.ancestors.below(self.repeated.iter().copied())
    }

    /// The changed functions that these reach.
    pub(super) fn changed_below(&self, functions: impl IntoIterator<Item = Symbol>) -> BTreeSet<FunctionId> {
        let changed =
            self.ancestors.below(functions).into_iter().filter(|function| self.ancestors.is_start(*function));
        changed.map(|function| self.program.function(function)).collect()
    }

    /// The changed functions that this one reaches, each with a shortest path of calls to it.
    pub(super) fn paths_from(&self, top: &FunctionId) -> BTreeMap<FunctionId, Vec<FunctionId>> {
        let mut paths = BTreeMap::new();
        for symbols in self.ancestors.paths_to_starts(self.program.symbol(top)) {
            let path = Vec::from_iter(symbols.into_iter().map(|symbol| self.program.function(symbol)));
            paths.extend(path.last().cloned().map(|changed| (changed, path)));
        }
        paths
    }
}

/// The direct callers, without the other arities that Elixir generates for default arguments if nothing calls those.
fn used_callers(comparison: Comparison<'_>, function: Symbol) -> Vec<Symbol> {
    let is_other_arity = |caller: &Symbol| comparison.from.differ_only_in_arity(*caller, function);
    let mut callers = comparison.graph.direct_callers(function).into_vec();
    if !callers.iter().all(is_other_arity) {
        callers
            .retain(|caller| !is_other_arity(caller) || !comparison.graph.direct_callers(*caller).is_empty());
    }
    callers
}

/// The functions that start this one by name, as in `{Module, Function, Arguments}`.
fn starters_by_name(comparison: Comparison<'_>, function: &FunctionId) -> Vec<Symbol> {
    let mut starters = Vec::new();
    for module in comparison.graph.modules_with_name(&function.module) {
        for (starter, body) in &comparison.from.bodies(module).functions {
            if body
                .started_by_name
                .iter()
                .any(|named| named.module == function.module && named.name == function.name)
            {
                starters.push(comparison.from.symbol(starter));
            }
        }
    }
    starters
}

fn starts_a_supervisor(program: &Program<'_>, function: Symbol) -> bool {
    program.callees(function).any(|callee| {
        callee.name == "start_link" && LIBRARIES.behaviours.supervisors.contains(&callee.module)
    })
}

/// Whether the module's `init` may hand over to `handle_continue/2`.
fn init_continues(program: &Program<'_>, module: &str) -> bool {
    program
        .bodies(module)
        .functions
        .iter()
        .any(|(function, body)| function.name == "init" && body.atoms.contains("continue"))
}
