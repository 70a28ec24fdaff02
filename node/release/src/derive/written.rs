//! Checks the instructions of hand-written appups against what actually changed.

use super::environment::{Environment, PrivateFile, changed_configuration};
use super::graph::Graph;
use super::modules::{self, ChangedModule};
use super::program::{Files, Program, ReadEntry, Release};
use super::shapes::{ShapeChange, Shapes};
use super::startup::Startup;
use crate::beam::source_name;
use crate::info::ReleaseError;
use crate::relup::{CodeChange, RelupScript};
use std::collections::BTreeSet;

/// What a relup's script leaves out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Omissions {
    /// Why the result would be wrong, whatever the VM holds.
    pub restart: Vec<String>,
    /// What differs in the configuration. It takes effect only where it is read again.
    pub configuration: Vec<String>,
    /// The result is wrong if a process holds one of these and its module is not in `conversions`.
    pub shapes: Vec<ShapeChange>,
    pub conversions: BTreeSet<String>,
}

impl Omissions {
    /// Checks the script that leads from the first release to the second.
    pub fn of(
        [from, to]: [Release<'_>; 2],
        script: &RelupScript,
        read: ReadEntry<'_>,
    ) -> Result<Self, ReleaseError> {
        let files = Files::new(read);
        let (from, to) = (&Program::open(from, &files)?, &Program::open(to, &files)?);
        let modules = modules::changed(from, to)?;
        // Another check covers consolidated protocols.
        let of_applications: Vec<_> = modules.iter().filter(|module| module.application.is_some()).collect();
        let is_downgrade = script.converted_modules().any(|(_, direction)| direction == CodeChange::Down);
        Ok(Self {
            configuration: changed_configuration(from, to)?,
            shapes: Shapes::compare([from, to], &modules, false)?.changes,
            conversions: converted_by(script, [from, to], &of_applications, is_downgrade)?,
            ..Self::of_modules([from, to], &of_applications, script)?
        })
    }

    pub(super) fn of_modules(
        [from, to]: [&Program<'_, '_>; 2],
        modules: &[&ChangedModule<'_>],
        script: &RelupScript,
    ) -> Result<Self, ReleaseError> {
        let (mut restart, replaced) = (Vec::new(), script.replaced_modules());
        let is_left = |module: &&&ChangedModule<'_>| {
            !module.is_removed && !module.is_rebuilt() && !replaced.contains(module.name)
        };
        for module in modules.iter().filter(is_left) {
            restart.push(format!("{} changed, but the relup does not load it", source_name(module.name)));
        }
        for (module, direction) in script.converted_modules() {
            let newer = if direction == CodeChange::Up { to } else { from };
            // For a supervisor, OTP calls `init/1` instead.
            if newer.interface(module)?.is_some_and(|one| !one.has_code_change() && !one.supervises()) {
                restart.push(format!("the relup updates {}, which has no code_change", source_name(module)));
            }
        }
        Ok(Self { restart, ..Self::default() })
    }
}

/// The modules for which the script runs a `code_change` that was written for this pair of versions.
pub(super) fn converted_by(
    script: &RelupScript,
    [from, to]: [&Program<'_, '_>; 2],
    modules: &[&ChangedModule<'_>],
    is_downgrade: bool,
) -> Result<BTreeSet<String>, ReleaseError> {
    let mut converted = BTreeSet::new();
    for module in
        modules.iter().filter(|module| script.converted_modules().any(|(name, _)| name == module.name))
    {
        if modules::conversion(module, if is_downgrade { from } else { to })?.is_some() {
            converted.insert(module.name.to_owned());
        }
    }
    Ok(converted)
}

/// The modules whose start-up code the script certainly does not run again. What a script applies is unknown.
pub(super) fn left_unstarted<'m, 'p>(
    script: &RelupScript,
    modules: &[&'m ChangedModule<'p>],
) -> Vec<&'m ChangedModule<'p>> {
    let is_only_loaded =
        |module: &&ChangedModule<'_>| script.converted_modules().all(|(name, _)| name != module.name);
    let may_do_anything = !script.applied_functions().is_empty();
    modules.iter().copied().filter(|module| !may_do_anything && is_only_loaded(module)).collect()
}

/// The changes to what every boot runs or reads that the script leaves until the next one. Needs all modules.
pub fn missed_until_boot(
    [from, to]: [Release<'_>; 2],
    script: &RelupScript,
    read: ReadEntry<'_>,
) -> Result<Vec<String>, ReleaseError> {
    if !script.applied_functions().is_empty() {
        return Ok(Vec::new());
    }
    let files = Files::new(read);
    let (from, to) = (&Program::open(from, &files)?, &Program::open(to, &files)?);
    let (modules, private) = (modules::changed(from, to)?, Environment::compare(from, to)?.files);
    let loaded = left_unstarted(script, &Vec::from_iter(&modules));
    let updated = script.converted_modules().map(|(name, _)| name.to_owned()).collect();
    let startup = Startup::compare(from, &mut Graph::of(from)?, &loaded, &private, &updated)?;
    let missed =
        startup.changes.into_iter().filter(|change| change.runs_at_boot && !updated.contains(&change.module));
    let assets = private
        .iter()
        .any(PrivateFile::lists_assets)
        .then(|| "the asset manifest changed, and it is only read at start".to_owned());
    Ok(Vec::from_iter(BTreeSet::from_iter(missed.map(|change| change.description).chain(assets))))
}
