//! Finds the directories of `priv` that a function keeps to, so that it is no suspect for the files in the others.

use crate::beam::{Site, Target, Trace};
use crate::libraries::{CallSet, LIBRARIES};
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

/// The paths below `priv` that a function builds from the site at this index, if it only reads those files.
fn paths_from(function: &Trace, index: usize) -> Option<Vec<String>> {
    let files = &LIBRARIES.files;
    let site = &function.sites[index];
    let callee = site.remote().filter(|_| site.is_call)?;
    if files.finding_a_path.contains(callee) {
        return Some(vec![read_path(function, index)?.strip_prefix("priv/")?.to_owned()]);
    }
    let joins = only_users(function, index, &files.joining_paths)
        .filter(|_| files.returning_priv.contains(callee))?;
    joins.into_iter().map(|join| read_path(function, join)).collect()
}

/// The second argument of the site at this index, if that is constant and the site's result is only read. Other code could
/// follow a reference in the file, from its directory.
fn read_path(function: &Trace, index: usize) -> Option<String> {
    only_users(function, index, &LIBRARIES.files.reading_one_file)?;
    let path = function.sites[index].arguments.get(1)?.known.term()?;
    Some(path.as_bytes().map(String::from_utf8_lossy).or_else(|| path.as_text())?.into_owned())
}

/// The sites that use the result of the one at this index. `None` unless all are among these calls.
fn only_users(function: &Trace, index: usize, calls: &CallSet) -> Option<Vec<usize>> {
    let users = Vec::from_iter((0..function.sites.len()).filter(|user| function.sites[*user].uses(index)));
    let is_listed =
        |user: &usize| function.sites[*user].remote().is_some_and(|callee| calls.contains(callee));
    (!function.result.comes_from(index) && users.iter().all(is_listed)).then_some(users)
}
