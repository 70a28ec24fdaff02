//! Decides how each changed module is loaded, and whether its processes convert their state.

use crate::beam::{Bodies, Interface};
use crate::diff::modules::ChangedModule;
use crate::libraries::LIBRARIES;
use crate::releases::{Program, Programs};
use relupd_release::function::FunctionId;
use relupd_release::verdict::RestartCause;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A module that a derived relup loads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub module: String,
    /// The module's file within the new release.
    pub path: String,
    /// The module's file within the old release; `None` if it is new.
    pub previous: Option<String>,
    pub is_protocol: bool,
    /// Whether the module differs only in what two builds of one source do, so the loaded code stays.
    pub is_rebuilt: bool,
    /// Whether the module has an `on_load` function, which rules out loading it together with others.
    pub has_on_load: bool,
    /// The names of the old version's funs whose behavior changed.
    pub changed_funs: BTreeSet<String>,
    /// What the old version's funs may do. `None` in a relup that relupd 0.3.0 stored.
    #[serde(default)]
    pub funs: Option<Funs>,
}

/// The funs that a module's old version creates. A fun keeps running the version that created it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Funs {
    /// Whether one of the funs may outlive the call that it is passed to.
    pub may_be_kept: bool,
    /// Whether a fun that may be kept has changed.
    pub kept_one_changed: bool,
    pub any_changed: bool,
}

/// `None` if the new release does not have the module.
pub(crate) fn load(programs: Programs<'_>, module: &ChangedModule<'_>) -> Option<Load> {
    let [previous, path] =
        programs.both().map(|program| Some(program.module_file(module.name)?.path.to_string()));
    let changed_funs = changed_funs(module);
    let funs = Funs {
        may_be_kept: !module.before.kept_funs.is_empty(),
        kept_one_changed: !module.before.kept_funs.is_disjoint(&changed_funs),
        any_changed: !module.before.created_funs.is_disjoint(&changed_funs),
    };
    Some(Load {
        module: module.name.to_owned(),
        path: path?,
        previous,
        is_protocol: module.is_protocol(),
        is_rebuilt: module.is_rebuilt(),
        has_on_load: has_on_load(programs, module),
        changed_funs,
        funs: Some(funs),
    })
}

/// All modules are loaded at once, which the VM refuses if one of them has an `on_load` function.
pub(crate) fn on_load_cause(programs: Programs<'_>, module: &ChangedModule<'_>) -> Option<RestartCause> {
    if module.is_rebuilt() || !has_on_load(programs, module) {
        return None;
    }
    Some(RestartCause::OnLoad { module: module.name.to_owned(), loads_nif: loads_nif(programs, module) })
}

/// No rule can tell what a change to a chunk means that the analysis does not understand.
pub(crate) fn unknown_chunk_cause(module: &ChangedModule<'_>) -> Option<RestartCause> {
    let chunk = module.unknown_chunk?;
    Some(RestartCause::UnknownChunk { module: module.name.to_owned(), chunk: chunk.to_owned() })
}

fn has_on_load(programs: Programs<'_>, module: &ChangedModule<'_>) -> bool {
    module.before.has_on_load || module.after.has_on_load || loads_nif(programs, module)
}

fn loads_nif(programs: Programs<'_>, module: &ChangedModule<'_>) -> bool {
    programs.both().iter().filter_map(|program| program.interface(module.name)).any(Interface::loads_nif)
}

/// The names of the old version's funs that would behave differently if they were created again.
fn changed_funs(module: &ChangedModule<'_>) -> BTreeSet<String> {
    let reaches_a_change =
        |callees: Vec<&FunctionId>| module.before.with_callees(callees).iter().any(|one| module.differs(one));
    // A fun's name depends on its position, so it is recognized by its code.
    let new_digests = BTreeSet::from_iter(module.after.funs.values().map(|body| body.digest));
    let mut names = BTreeSet::new();
    for (name, body) in &module.before.funs {
        if !new_digests.contains(&body.digest) || reaches_a_change(body.local_calls.iter().collect()) {
            names.insert(name.clone());
        }
    }
    // `fun name/1` is a fun with the name of that function.
    for function in module.before.functions.keys().filter(|function| reaches_a_change(vec![function])) {
        names.insert(function.name.clone());
    }
    names
}

/// What the author's `code_change` promises for a pair of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conversion {
    /// `code_change` converts the state of the older version.
    Up,
    /// `code_change` also has a clause for `{down, _}`.
    UpAndDown,
}

/// As in OTP, the newer release's `code_change` converts in both directions. `None` unless it was written for this pair of
/// versions: it has to be new or changed, and to do something.
pub(crate) fn conversion(module: &ChangedModule<'_>, newer: &Program<'_>) -> Option<Conversion> {
    if module.is_added || module.is_removed {
        return None;
    }
    let exports = Vec::from_iter(newer.interface(module.name)?.exported());
    let bodies = newer.bodies(module.name);
    let callback = converting_callback(bodies).filter(|callback| exports.contains(callback))?;
    // A helper that other callbacks also use is not part of the conversion.
    let shared = bodies.with_callees(exports.iter().filter(|export| *export != callback));
    let has_changed_helper =
        bodies.with_callees([callback]).difference(&shared).any(|helper| module.differs(helper));
    if !module.differs(callback) && !has_changed_helper {
        return None;
    }
    let handles_down = bodies.below(callback).any(|body| body.atoms.contains("down"));
    Some(if handles_down { Conversion::UpAndDown } else { Conversion::Up })
}

/// The module's `code_change`, unless that returns the state as it is, like the one that `use GenServer` supplies.
fn converting_callback(bodies: &Bodies) -> Option<&FunctionId> {
    let is_callback = |function: &FunctionId| function.is("code_change", 3) || function.is("code_change", 4);
    let (callback, body) = bodies.functions.iter().find(|(function, _)| is_callback(function))?;
    if body.only_returns_a_tuple { None } else { Some(callback) }
}

/// Whether the edited `code_change` may still contain the conversion of the running release, which the state already has.
pub(crate) fn may_convert_twice(module: &ChangedModule<'_>) -> bool {
    let Some(earlier) = atoms_of_conversion(module.before) else { return false };
    let Some(edited) = atoms_of_conversion(module.after) else { return false };
    // A conversion that was replaced names other keys and tags. One that only computes names none, so it may be the same.
    earlier.is_empty() || !earlier.is_disjoint(&edited)
}

fn atoms_of_conversion(bodies: &Bodies) -> Option<BTreeSet<&String>> {
    let atoms = bodies.below(converting_callback(bodies)?).flat_map(|body| &body.atoms);
    Some(atoms.filter(|atom| *atom != "down" && !LIBRARIES.values.common_atoms.contains(*atom)).collect())
}
