//! Decides whether a release changes what a task does.

use super::modules::compare;
use crate::libraries::is_platform;
use crate::releases::{Program, Programs, ReadEntry, Release, analyze, have_same_content};
use relupd_release::function::vm_name;
use relupd_release::info::ReleaseError;
use std::collections::BTreeSet;

/// Whether the task with this command could do something else in the second release: its program has changed, a module
/// that it can reach, or a migration. True if the command names no module, because nothing is known about it then.
pub fn changes_task(
    releases: [Release<'_>; 2],
    read: ReadEntry<'_>,
    command: &[String],
) -> Result<bool, ReleaseError> {
    let [from, to] = [releases[0].manifest, releases[1].manifest];
    let is_migration = |path: &str| path.to_lowercase().contains("migrat");
    let migrations = |manifest: &relupd_release::manifest::Manifest| {
        let files = manifest
            .entries()
            .iter()
            .filter_map(|entry| Some((entry.path.as_str().split_once("/priv/")?.1, entry)));
        Vec::from_iter(
            files
                .filter(|(path, _)| is_migration(path))
                .map(|(path, entry)| (path.to_owned(), entry.kind.clone())),
        )
    };
    if migrations(from) != migrations(to) {
        return Ok(true);
    }
    analyze(releases, read, |programs @ Programs { to: program, .. }| {
        let Some((path, arguments)) = command.split_first() else { return true };
        // The start script differs with each version, and only evaluates its arguments.
        let is_start_script = arguments.first().is_some_and(|word| word == "eval");
        if !is_start_script && !have_same_content([from.entry(path), to.entry(path)]) {
            return true;
        }
        let script = if is_start_script { Vec::new() } else { program.file(path).unwrap_or_default() };
        let reached =
            reachable(program, &format!("{} {}", arguments.join(" "), String::from_utf8_lossy(&script)));
        let mut changed = compare(programs).into_iter().filter(|module| !module.is_rebuilt());
        reached.is_empty() || changed.any(|module| reached.contains(module.name) || is_migration(module.name))
    })
}

/// The project's own modules that the code names, and those that they name in turn.
fn reachable<'a>(program: &Program<'a>, code: &str) -> BTreeSet<&'a str> {
    let is_own = |module: &&str| {
        program.application(module).is_some_and(|name| {
            !is_platform(name.as_str()) && !program.build.dependencies.contains(name.as_str())
        })
    };
    let own = BTreeSet::from_iter(program.module_names().filter(is_own));
    let words = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '.');
    // A word such as `Shop.Release.migrate` ends in a function.
    let names = words.flat_map(|word| [word, word.rsplit_once('.').map_or(word, |(module, _)| module)]);
    let find = |name: &str| own.get(vm_name(name).as_str()).copied();
    let (mut reached, mut open) = (BTreeSet::new(), Vec::from_iter(names.filter_map(find)));
    while let Some(module) = open.pop() {
        if reached.insert(module)
            && let Some(interface) = program.interface(module)
        {
            open.extend(interface.names().filter_map(|name| own.get(name).copied()));
        }
    }
    reached
}
