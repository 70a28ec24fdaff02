//! The functions at which the search for start-up code begins: those that changed, and those that may read a changed file.

use super::boot::{BootChange, BootFact, describe_change};
use super::change::StartupChange;
use super::readers::Readers;
use crate::beam::Bodies;
use crate::diff::applications::PrivateFile;
use crate::diff::modules::ChangedModule;
use crate::graph::{Step, describe_path};
use crate::releases::Program;
use crate::rules::comparison::Comparison;
use crate::rules::processes::system_loops;
use relupd_release::function::FunctionId;
use relupd_release::verdict::StartupSubject;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Causes(BTreeMap<FunctionId, Cause>);

#[derive(Default)]
pub(super) struct Cause {
    pub(super) description: String,
    /// If this is false, the function only reads a changed file.
    is_changed: bool,
    /// Whether `code_change` can make up for the change, because it has no effect outside the state.
    pub(super) only_changes_state: bool,
    /// The indexes of the boot changes that would show that a boot has run into this cause.
    pub(super) evidence: BTreeSet<usize>,
}

impl Causes {
    /// Also adds a question about each cause to `boot`.
    pub(super) fn find(
        comparison: Comparison<'_>,
        readers: &Readers<'_>,
        boot: &mut Vec<BootChange>,
    ) -> Self {
        let mut causes = Self(BTreeMap::new());
        for module in comparison.loaded {
            causes.add_functions(comparison, module, boot);
        }
        for file in comparison.files {
            causes.add_readers(file, &readers.of_file(file), boot);
        }
        // A function that builds a file's path may hand it to native code, which the record does not see.
        for reader in comparison.files.iter().flat_map(|file| readers.building_the_path(file)) {
            causes.0.entry(reader.clone()).or_default().evidence.clear();
        }
        causes
    }

    pub(super) fn functions(&self) -> impl Iterator<Item = &FunctionId> {
        self.0.keys()
    }

    pub(super) fn get(&self, function: &FunctionId) -> Option<&Cause> {
        self.0.get(function)
    }

    /// The evidence for any of these functions.
    pub(super) fn evidence_of(&self, functions: &BTreeSet<FunctionId>) -> BTreeSet<usize> {
        functions
            .iter()
            .filter_map(|function| self.get(function))
            .flat_map(|cause| &cause.evidence)
            .copied()
            .collect()
    }

    fn add_functions(
        &mut self,
        comparison: Comparison<'_>,
        module: &ChangedModule<'_>,
        boot: &mut Vec<BootChange>,
    ) {
        // A special process enters its loop during the boot just to wait, unless it has sent itself work.
        let waiting_loops = if sends_at_start(module.before) {
            BTreeSet::new()
        } else {
            system_loops(comparison.from, module.name)
        };
        for function in module.changed_functions() {
            let mut cause = Cause {
                description: describe_change(function, module.is_reordered),
                is_changed: true,
                only_changes_state: has_same_effects(module, function),
                evidence: BTreeSet::new(),
            };
            // A consolidated protocol only dispatches.
            if !module.is_protocol() && !waiting_loops.contains(function) {
                cause.evidence.insert(boot.len());
                let ran = BootChange::new(BootFact::Ran(function.clone()), [function.module.clone()]);
                boot.push(BootChange { is_reordered: module.is_reordered, ..ran });
            }
            self.0.insert(function.clone(), cause);
        }
    }

    fn add_readers(
        &mut self,
        file: &PrivateFile,
        readers: &BTreeSet<&FunctionId>,
        boot: &mut Vec<BootChange>,
    ) {
        // The upgrade reloads the asset manifest, so it does not matter that the boot has read it.
        let mut evidence = None;
        if !file.is_asset_manifest() {
            evidence = Some(boot.len());
            boot.push(BootChange::of_file(file, readers.iter().map(|reader| reader.module.clone())));
        }
        for &reader in readers {
            let cause = self.0.entry(reader.clone()).or_default();
            cause.evidence.extend(evidence);
            if !cause.is_changed {
                cause.description = format!("priv/{} of {} changed", file.path, file.application);
                cause.only_changes_state = true;
            }
        }
    }
}

impl Cause {
    /// The change that the processes of `module` have missed. `path` leads from their start to this cause.
    pub(super) fn missed_by(
        &self,
        program: &Program<'_>,
        module: &str,
        description: String,
        path: &[FunctionId],
    ) -> StartupChange {
        let steps = Vec::from_iter(path.iter().map(|function| (Step::Indirect, program.symbol(function))));
        StartupChange {
            cause: path.last().map_or(module, |function| &function.module).to_owned(),
            subject: if self.is_changed { StartupSubject::Code } else { StartupSubject::File },
            path: describe_path(program, &steps),
            evidence: self.evidence.clone(),
            through: path.iter().map(|function| function.module.clone()).collect(),
            ..StartupChange::of_processes(module, description)
        }
    }
}

/// Whether an `init` function sends a message without a delay, which its process may handle during the boot.
fn sends_at_start(bodies: &Bodies) -> bool {
    let inits = bodies.functions.iter().filter(|(function, _)| function.name == "init");
    let mut effects = inits.map(|(_, body)| &body.effects);
    effects.any(|effects| effects.sent.iter().any(|message| !effects.timers.contains(&Some(message.clone()))))
}

/// Whether the new version of a function has the side effects of the old one, apart from those that `code_change` has too.
fn has_same_effects(module: &ChangedModule<'_>, function: &FunctionId) -> bool {
    let effects_of = |function: &FunctionId| {
        [module.before, module.after].map(|bodies| {
            BTreeSet::from_iter(bodies.below(function).flat_map(|body| body.effects.calls.clone()))
        })
    };
    let conversions = [3, 4].map(|arity| effects_of(&FunctionId::new(module.name, "code_change", arity)));
    let [old, new] = effects_of(function);
    old.symmetric_difference(&new).all(|call| conversions.iter().flatten().any(|calls| calls.contains(call)))
}
