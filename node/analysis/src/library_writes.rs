//! Checks the claim that a library is harmless against its bytecode.

use crate::beam::{self, BeamError, Symbol, Symbols};
use crate::libraries::{Effect, LIBRARIES};
use crate::reachable::reachable;
use relupd_release::ApplicationName;
use relupd_release::function::FunctionId;
use std::collections::{BTreeMap, BTreeSet};

/// A function that a harmless call can reach, and that writes to a table, a persistent term or the environment.
#[derive(Debug, PartialEq, Eq)]
pub struct LibraryWrite {
    pub function: FunctionId,
    /// The calls with which the function writes.
    pub calls: BTreeSet<FunctionId>,
    /// Why that is harmless, according to `libraries.toml`. `None` if nobody has decided yet.
    pub reason: Option<&'static str>,
}

/// The writes of one application. `modules` are the contents of its `.beam` files. Only calls by name within the application
/// are followed, so this shows neither the state of a process nor a file.
pub fn library_writes(
    application: &ApplicationName,
    modules: &[Vec<u8>],
) -> Result<Vec<LibraryWrite>, BeamError> {
    let effect = |function: &FunctionId| {
        LIBRARIES.effects.of_call(Some(application), &function.module, &function.name)
    };
    let mut symbols = Symbols::default();
    let mut callees = BTreeMap::new();
    let mut harmless_exports = Vec::new();
    for module in modules {
        callees.extend(beam::calls(module, &mut symbols)?.callees);
        for export in
            beam::interface(module)?.exported().filter(|export| effect(export) == Some(Effect::None))
        {
            harmless_exports.push(symbols.symbol(&export.module, &export.name, export.arity));
        }
    }
    let callees_of = |function: Symbol| callees.get(&function).into_iter().flatten().copied();
    let mut writes = Vec::new();
    for symbol in reachable(harmless_exports, callees_of) {
        let calls = BTreeSet::from_iter(callees_of(symbol).map(|callee| symbols.id(callee)).filter(is_write));
        if !calls.is_empty() {
            let function = symbols.id(symbol);
            writes.push(LibraryWrite { reason: reason_for(&function), function, calls });
        }
    }
    writes.sort_by(|one, other| one.function.cmp(&other.function));
    Ok(writes)
}

fn is_write(callee: &FunctionId) -> bool {
    let effect = LIBRARIES.effects.of_function(&callee.module, &callee.name);
    matches!(effect, Some(Effect::Table | Effect::Term | Effect::Environment))
}

fn reason_for(function: &FunctionId) -> Option<&'static str> {
    let entry = LIBRARIES.writes.iter().find(|entry| entry.functions.contains(function))?;
    Some(&entry.reason)
}
