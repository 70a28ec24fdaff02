//! Checks instructions from appups against the modules that actually changed.

use crate::diff::modules::{self, ChangedModule};
use crate::releases::program::Program;
use relupd_release::info::ReleaseError;
use relupd_release::relup::{CodeChange, RelupScript};
use relupd_release::verdict::RestartCause;
use std::collections::BTreeSet;

/// The changed modules that the script does not load, and those that it cannot convert.
pub(crate) fn left_out(
    script: &RelupScript,
    [from, to]: [&Program<'_, '_>; 2],
    modules: &[&ChangedModule<'_>],
) -> Result<Vec<RestartCause>, ReleaseError> {
    let replaced = script.replaced_modules();
    let left =
        modules.iter().filter(|one| !one.is_removed && !one.is_rebuilt() && !replaced.contains(one.name));
    let mut causes = Vec::from_iter(left.map(|one| RestartCause::NotLoaded { module: one.name.to_owned() }));
    for (module, direction) in script.converted_modules() {
        let newer = if direction == CodeChange::Up { to } else { from };
        // For a supervisor, OTP calls `init/1` instead.
        if newer.interface(module)?.is_some_and(|one| !one.has_code_change() && !one.supervises()) {
            causes.push(RestartCause::NoCodeChange { module: module.to_owned() });
        }
    }
    Ok(causes)
}

/// The modules for which the script runs a `code_change` that was written for this pair of versions.
pub(crate) fn converted_by(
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
pub(crate) fn left_unstarted<'m, 'p>(
    script: &RelupScript,
    modules: &[&'m ChangedModule<'p>],
) -> Vec<&'m ChangedModule<'p>> {
    let is_only_loaded =
        |module: &&ChangedModule<'_>| script.converted_modules().all(|(name, _)| name != module.name);
    let may_do_anything = !script.applied_functions().is_empty();
    modules.iter().copied().filter(|module| !may_do_anything && is_only_loaded(module)).collect()
}
