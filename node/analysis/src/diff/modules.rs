//! Finds the modules and functions that differ between two releases.

use crate::beam::{self, Bodies, Interface, Noise, is_for_the_compiler};
use crate::libraries::LIBRARIES;
use crate::releases::{Program, Programs, have_same_content};
use relupd_release::function::FunctionId;
use relupd_release::{ApplicationName, Digest};
use std::collections::BTreeSet;

/// A module that was added or removed, or whose code differs.
pub(crate) struct ChangedModule<'a> {
    pub(crate) name: &'a str,
    /// `None` for a consolidated protocol.
    pub(crate) application: Option<&'a ApplicationName>,
    pub(crate) is_added: bool,
    pub(crate) is_removed: bool,
    pub(crate) before: &'a Bodies,
    pub(crate) after: &'a Bodies,
    pub(crate) removed_exports: BTreeSet<FunctionId>,
    pub(crate) added_exports: BTreeSet<FunctionId>,
    pub(crate) has_other_attributes: bool,
    /// Whether the module's functions differ in nothing but the order of lists of atoms.
    pub(crate) is_reordered: bool,
    /// A chunk of either version that the analysis does not understand, such as the native records of OTP 29. It may refer to
    /// the module's atoms and literals, so its meaning may have changed even if its bytes have not.
    pub(crate) unknown_chunk: Option<&'a str>,
    /// Whether the module belongs to a fetched dependency that has kept its version, and so its source.
    has_same_source: bool,
}

pub(crate) fn compare(programs: Programs<'_>) -> Vec<ChangedModule<'_>> {
    let names = BTreeSet::from_iter(programs.from.module_names().chain(programs.to.module_names()));
    names.into_iter().filter_map(|name| ChangedModule::compare(programs, name)).collect()
}

/// The old version's functions that differ or are gone, apart from those that no running code depends on.
pub(crate) fn changed_functions<'a>(
    modules: impl IntoIterator<Item = &'a ChangedModule<'a>>,
) -> impl Iterator<Item = &'a FunctionId> {
    // A consolidated protocol only dispatches.
    let modules = modules.into_iter().filter(|module| !module.is_protocol());
    modules.flat_map(ChangedModule::changed_functions).filter(|function| {
        !is_for_the_compiler(&function.name, function.arity)
            && !LIBRARIES.generated.only_raising.contains(function)
            && function.name != "module_info"
    })
}

impl<'a> ChangedModule<'a> {
    /// `None` if both releases have the same code for this module.
    fn compare(programs: Programs<'a>, name: &'a str) -> Option<Self> {
        let Programs { from, to } = programs;
        if have_same_content([from.module_file(name), to.module_file(name)]) {
            return None;
        }
        // If a module cannot be parsed, it has no digests, and any change in it counts.
        let digests = from.digests(name).zip(to.digests(name));
        let has_other_attributes = digests.is_some_and(|(old, new)| old.attributes != new.attributes);
        if !has_other_attributes && digests.is_some_and(|(old, new)| old.code == new.code) {
            return None;
        }
        let [old_exports, new_exports] = programs.both().map(|program| {
            BTreeSet::from_iter(program.interface(name).into_iter().flat_map(Interface::exported))
        });
        let is_removed = !to.has_module(name);
        let application = if is_removed { from.application(name) } else { to.application(name) };
        let mut module = Self {
            name,
            application,
            is_added: !from.has_module(name),
            is_removed,
            before: from.bodies(name),
            after: to.bodies(name),
            removed_exports: &old_exports - &new_exports,
            added_exports: &new_exports - &old_exports,
            has_other_attributes,
            is_reordered: false,
            unknown_chunk: digests
                .and_then(|(old, new)| old.unknown_chunk.as_deref().or(new.unknown_chunk.as_deref())),
            has_same_source: application.is_some_and(|name| is_unchanged_dependency(programs, name)),
        };
        let has_other_literals = digests.is_none_or(|(old, new)| old.literals != new.literals);
        module.is_reordered = has_other_literals && module.differs_only_in_order(programs);
        Some(module)
    }

    pub(crate) const fn is_protocol(&self) -> bool {
        self.application.is_none()
    }

    /// The old version's functions that differ or are gone.
    pub(crate) fn changed_functions(&self) -> impl Iterator<Item = &'a FunctionId> {
        self.before
            .functions
            .keys()
            .filter(|function| !self.is_reordered_by_the_compiler() && self.differs(function))
    }

    /// Whether a function has other code in the two versions, or exists in only one.
    pub(crate) fn differs(&self, function: &FunctionId) -> bool {
        let digest = |bodies: &Bodies| bodies.functions.get(function).map(|body| body.digest);
        digest(self.before) != digest(self.after)
    }

    /// Whether the module differs only in what two builds of one source do, such as source positions and build paths.
    pub(crate) fn is_rebuilt(&self) -> bool {
        let has_same_interface =
            !self.has_other_attributes && self.removed_exports.is_empty() && self.added_exports.is_empty();
        if self.before.functions.is_empty() || !has_same_interface || self.unknown_chunk.is_some() {
            return false;
        }
        let mut functions = self.before.functions.keys().chain(self.after.functions.keys());
        self.is_reordered_by_the_compiler() || !functions.any(|function| self.differs(function))
    }

    const fn is_reordered_by_the_compiler(&self) -> bool {
        self.is_reordered && self.has_same_source
    }

    fn differs_only_in_order(&self, programs: Programs<'_>) -> bool {
        let has_same_atoms = |function: &FunctionId| {
            let [old, new] = [self.before, self.after].map(|bodies| bodies.functions.get(function));
            old.map(|body| &body.atoms) == new.map(|body| &body.atoms)
        };
        // Decoding the module again is only worth it for the few that can qualify.
        if self.changed_functions().next().is_none() || !self.changed_functions().all(has_same_atoms) {
            return false;
        }
        digests_ignoring_order(programs.from, self.name) == digests_ignoring_order(programs.to, self.name)
    }
}

fn is_unchanged_dependency(Programs { from, to }: Programs<'_>, name: &ApplicationName) -> bool {
    let mut applications = to.info.applications.iter();
    to.build.dependencies.contains(name.as_str())
        && applications
            .any(|application| application.name == *name && from.info.applications.contains(application))
}

fn digests_ignoring_order(program: &Program<'_>, module: &str) -> Option<Vec<(FunctionId, Digest)>> {
    let noise = Noise { ignores_order: true, ..program.noise() };
    let bodies = program.parse_module(module, |file| beam::bodies(file, noise))?;
    Some(bodies.functions.into_iter().map(|(function, body)| (function, body.digest)).collect())
}
