//! Finds the modules and functions that differ between two releases.

use crate::beam::noise::Noise;
use crate::beam::{self, Beam, Bodies, FunctionId, Interface};
use crate::releases::program::{ChangeKind, Files, Program, ReadEntry, Release, same};
use relupd_release::ids::ApplicationName;
use relupd_release::info::ReleaseError;
use relupd_release::manifest::ManifestEntry;
use relupd_release::rel::Application;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// What the funs of a module's old version may run into.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Funs {
    /// One of them may outlive the call that it is passed to.
    pub may_be_kept: bool,
    /// One of those has changed.
    pub kept_one_changed: bool,
    pub any_changed: bool,
}

/// A module that was added or removed, or whose code differs.
pub(crate) struct ChangedModule<'p> {
    pub(crate) name: &'p str,
    /// `None` for a consolidated protocol.
    pub(crate) application: Option<ApplicationName>,
    pub(crate) is_added: bool,
    pub(crate) is_removed: bool,
    pub(crate) before: Rc<Bodies>,
    pub(crate) after: Rc<Bodies>,
    /// The functions that only the old version exports, and those that only the new one does.
    pub(crate) exports: [BTreeSet<FunctionId>; 2],
    pub(crate) has_other_attributes: bool,
    /// Whether its functions differ in nothing but the order of lists of atoms.
    pub(crate) is_reordered: bool,
    /// Whether it belongs to a fetched dependency that has kept its version.
    is_same_dependency: bool,
}

/// The modules that were added or removed, or that behave differently.
pub fn changed_modules(
    [from, to]: [Release<'_>; 2],
    read: ReadEntry<'_>,
) -> Result<BTreeSet<String>, ReleaseError> {
    let files = Files::new(read);
    let (from, to) = (Program::open(from, &files)?, Program::open(to, &files)?);
    let modules = changed(&from, &to)?;
    Ok(modules.iter().filter(|module| !module.is_rebuilt()).map(|module| module.name.to_owned()).collect())
}

pub(crate) fn changed<'p>(
    from: &Program<'p, '_>,
    to: &Program<'p, '_>,
) -> Result<Vec<ChangedModule<'p>>, ReleaseError> {
    let mut changed = Vec::new();
    for &name in from.modules.keys().chain(to.modules.keys()).collect::<BTreeSet<_>>() {
        let (before, after) = (from.modules.get(name), to.modules.get(name));
        let entries = [before, after].map(|file| file.map(|file| file.entry));
        if same(entries) {
            continue;
        }
        // If a module cannot be parsed, any change in it counts.
        let digests = from.digests(name)?.zip(to.digests(name)?);
        let has_other_attributes =
            digests.as_ref().is_some_and(|(old, new)| old.attributes != new.attributes);
        if !has_other_attributes && digests.as_ref().is_some_and(|(old, new)| old.code == new.code) {
            continue;
        }
        let exported = |one: &Program<'_, '_>| {
            one.interface(name)
                .map(|found| BTreeSet::from_iter(found.iter().flat_map(|found| found.exported())))
        };
        let (old, new) = (exported(from)?, exported(to)?);
        let application = after.or(before).and_then(|file| file.application.clone());
        let is_same_dependency = |one: &Application| {
            Some(&one.name) == application.as_ref()
                && from.info.applications.contains(one)
                && to.build.dependencies.contains(one.name.as_str())
        };
        let mut module = ChangedModule {
            name,
            is_same_dependency: to.info.applications.iter().any(is_same_dependency),
            application,
            is_added: before.is_none(),
            is_removed: after.is_none(),
            before: from.bodies(name)?,
            after: to.bodies(name)?,
            exports: [&old - &new, &new - &old],
            has_other_attributes,
            is_reordered: false,
        };
        let has_other_literals = digests.is_none_or(|(old, new)| old.literals != new.literals);
        module.is_reordered = has_other_literals && is_reordered(from, to, &module)?;
        changed.push(module);
    }
    Ok(changed)
}

fn is_reordered(
    from: &Program<'_, '_>,
    to: &Program<'_, '_>,
    module: &ChangedModule<'_>,
) -> Result<bool, ReleaseError> {
    let has_same_atoms = |function: &FunctionId| {
        let [old, new] = [&module.before, &module.after].map(|bodies| bodies.functions.get(function));
        old.map(|body| &body.atoms) == new.map(|body| &body.atoms)
    };
    // Decoding the module again is only worth it for the few that can qualify.
    if module.changed_functions().next().is_none() || !module.changed_functions().all(has_same_atoms) {
        return Ok(false);
    }
    let sorted = |one: &Program<'_, '_>| {
        let bodies =
            one.read(module.name, |file| beam::bodies(file, Noise { ignores_order: true, ..one.noise() }))?;
        let digests =
            |bodies: Bodies| Vec::from_iter(bodies.functions.into_iter().map(|(id, body)| (id, body.digest)));
        Ok::<_, ReleaseError>(bodies.map(digests))
    };
    Ok(sorted(from)? == sorted(to)?)
}

/// A changed module as its application has it, even if a consolidated protocol takes its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleChange {
    pub application: ApplicationName,
    pub module: String,
    pub change: ChangeKind,
    /// Both versions, as far as they exist and can be parsed.
    pub(crate) beams: [Option<Beam>; 2],
}

impl ModuleChange {
    /// From the second release if the module exists there.
    pub(crate) fn interface(&self) -> Option<&Interface> {
        self.beams.iter().flatten().next_back().map(|beam| &beam.interface)
    }
}

/// The changed modules of the wanted applications, which may be those of OTP and Elixir.
pub(crate) fn in_libraries(
    pair: [&Program<'_, '_>; 2],
    is_wanted: impl Fn(&ApplicationName) -> bool,
) -> Result<Vec<ModuleChange>, ReleaseError> {
    let (files, mut modules) = (pair[0].files, BTreeMap::<_, [_; 2]>::new());
    for (side, program) in pair.into_iter().enumerate() {
        for application in program.info.applications.iter().filter(|one| is_wanted(&one.name)) {
            for (name, entry) in program.manifest.below(&format!("lib/{application}/ebin/")) {
                if let Some(module) = name.strip_suffix(".beam") {
                    modules.entry((&application.name, module)).or_default()[side] = Some(entry);
                }
            }
        }
    }
    let mut changed = Vec::new();
    for ((application, module), entries) in modules {
        if code_differs(files, entries)? {
            changed.push(ModuleChange {
                application: application.clone(),
                module: module.to_owned(),
                change: ChangeKind::between(entries),
                beams: [files.beam(entries[0])?, files.beam(entries[1])?],
            });
        }
    }
    Ok(changed)
}

/// If a module cannot be parsed, any change in it counts.
fn code_differs(files: &Files<'_>, entries: [Option<&ManifestEntry>; 2]) -> Result<bool, ReleaseError> {
    let [Some(before), Some(after)] = entries else { return Ok(true) };
    let code = |entry| files.content(entry).map(|content| beam::code_digest(&content).ok());
    Ok(!same(entries) && code(before)?.zip(code(after)?).is_none_or(|(before, after)| before != after))
}

impl ChangedModule<'_> {
    /// The old version's functions that differ or are gone.
    pub(crate) fn changed_functions(&self) -> impl Iterator<Item = &FunctionId> {
        self.before.functions.keys().filter(|function| !self.is_noise() && self.differs(function))
    }

    pub(crate) fn differs(&self, function: &FunctionId) -> bool {
        let digest = |bodies: &Bodies| bodies.functions.get(function).map(|body| body.digest);
        digest(&self.before) != digest(&self.after)
    }

    /// Whether the compiler has ordered a list differently, from the same source.
    const fn is_noise(&self) -> bool {
        self.is_reordered && self.is_same_dependency
    }

    /// Whether it differs only in what two builds of one source do, such as source positions and build paths.
    pub(crate) fn is_rebuilt(&self) -> bool {
        let mut functions = self.before.functions.keys().chain(self.after.functions.keys());
        !self.before.functions.is_empty()
            && !self.has_other_attributes
            && self.exports.iter().all(BTreeSet::is_empty)
            && (self.is_noise() || !functions.any(|one| self.differs(one)))
    }

    /// Whether the new version of a function has the side effects of the old one, apart from those of `code_change`.
    pub(crate) fn has_same_effects(&self, function: &FunctionId) -> bool {
        let conversions = [3, 4].map(|arity| FunctionId::new(self.name, "code_change", arity));
        let calls = |bodies: &Bodies, from| -> BTreeSet<_> {
            bodies.below(from).flat_map(|body| body.effects.calls.iter().cloned()).collect()
        };
        let [old, new] = [&self.before, &self.after];
        let converts = |call| {
            conversions.iter().any(|one| calls(old, one).contains(call) || calls(new, one).contains(call))
        };
        calls(old, function).symmetric_difference(&calls(new, function)).all(converts)
    }

    pub(crate) fn funs(&self) -> Funs {
        let (created, changed) = (&self.before.created_funs, self.changed_funs());
        Funs {
            may_be_kept: created.values().any(|may_be_kept| *may_be_kept),
            kept_one_changed: created
                .iter()
                .any(|(name, may_be_kept)| *may_be_kept && changed.contains(name)),
            any_changed: created.keys().any(|name| changed.contains(name)),
        }
    }

    /// The names of the old version's funs that would behave differently if they were created again.
    pub(crate) fn changed_funs(&self) -> BTreeSet<String> {
        let digests: BTreeSet<_> = self.after.funs.values().map(|body| body.digest).collect();
        let reaches_change =
            |from: Vec<&FunctionId>| self.before.reached(from).iter().any(|one| self.differs(one));
        let anonymous = self.before.funs.iter().filter(|(_, body)| {
            !digests.contains(&body.digest) || reaches_change(body.local_calls.iter().collect())
        });
        let named = self.before.functions.keys().filter(|function| reaches_change(vec![function]));
        anonymous.map(|(name, _)| name.clone()).chain(named.map(|function| function.name.clone())).collect()
    }
}

/// What the author's `code_change` promises for a pair of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conversion {
    /// It converts the state of the older version.
    Up,
    /// It also has a clause for `{down, _}`.
    UpAndDown,
}

/// `None` unless the newer release has a `code_change` that is new or changed, and does something. A helper that other
/// callbacks also use is not part of the conversion.
pub(crate) fn conversion(
    module: &ChangedModule<'_>,
    newer: &Program<'_, '_>,
) -> Result<Option<Conversion>, ReleaseError> {
    let exports: Vec<_> = newer.interface(module.name)?.iter().flat_map(|one| one.exported()).collect();
    let newer = newer.bodies(module.name)?;
    let callback = exports.iter().find(|one| one.is("code_change", 3) || one.is("code_change", 4));
    let Some((callback, body)) = callback.and_then(|one| newer.functions.get_key_value(one)) else {
        return Ok(None);
    };
    let all = newer.reached([callback]);
    let shared = newer.reached(exports.iter().filter(|one| *one != callback));
    // `use GenServer` supplies one that returns the state as it is.
    let does_nothing = body.is_trivial;
    let is_changed = module.differs(callback) || all.difference(&shared).any(|one| module.differs(one));
    let handles_down =
        all.iter().filter_map(|one| newer.functions.get(one)).any(|one| one.atoms.contains("down"));
    let is_both = !module.is_added && !module.is_removed;
    let conversion = if handles_down { Conversion::UpAndDown } else { Conversion::Up };
    Ok((is_both && is_changed && !does_nothing).then_some(conversion))
}
