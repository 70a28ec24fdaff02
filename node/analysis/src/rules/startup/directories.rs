//! Finds the directories of `priv` that a function keeps to, so that it is no suspect for the files in the others.

use crate::beam::{Site, Target, Trace, Value};
use crate::libraries::LIBRARIES;
use crate::releases::Programs;
use relupd_release::function::FunctionId;
use std::collections::BTreeSet;

/// The directories directly below `priv` that this function looks up. `None` if it may get to any file there.
pub(super) fn looked_up_by(programs: Programs<'_>, function: &FunctionId) -> Option<BTreeSet<String>> {
    let module = programs.traces(&function.module);
    let mut directories = BTreeSet::new();
    for part in &module.iter().find(|one| one.id == *function)?.parts {
        let part = &module[*part];
        for (index, _) in part.sites.iter().enumerate().filter(|(_, site)| finds_priv(module, site)) {
            for path in paths_from(part, index)? {
                // The path of a file at the top leads to all others by its directory.
                let (directory, _) = path.split_once('/').filter(|_| !path.contains(['*', '{', '?', '[']))?;
                if path.split('/').any(|name| ["", ".", ".."].contains(&name)) {
                    return None;
                }
                directories.insert(directory.to_owned());
            }
        }
    }
    (!directories.is_empty()).then_some(directories)
}

fn finds_priv(module: &[Trace], site: &Site) -> bool {
    match &site.target {
        Target::Local(callee) => LIBRARIES.files.finding_priv.contains(&module[*callee].id),
        _ => site.remote().is_some_and(|callee| LIBRARIES.files.finding_priv.contains(callee)),
    }
}

/// The paths below `priv` that a function builds from the site at this index, if it does nothing else with that.
fn paths_from(function: &Trace, index: usize) -> Option<Vec<String>> {
    let files = &LIBRARIES.files;
    let text = |value: &Value| {
        let term = value.known.term()?;
        Some(term.as_bytes().map(String::from_utf8_lossy).or_else(|| term.as_text())?.into_owned())
    };
    let site = &function.sites[index];
    let callee = site.remote().filter(|_| site.is_call)?;
    if files.finding_a_path.contains(callee) {
        return Some(vec![text(site.arguments.get(1)?)?.strip_prefix("priv/")?.to_owned()]);
    }
    if !files.returning_priv.contains(callee) || function.result.comes_from(index) {
        return None;
    }
    let joined = |user: &Site| {
        user.remote().filter(|callee| files.joining_paths.contains(callee))?;
        text(user.arguments.get(1)?)
    };
    function.sites.iter().filter(|user| user.uses(index)).map(joined).collect()
}
