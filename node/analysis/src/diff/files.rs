//! Finds the changed files that no other comparison explains. The VM may have read any of them at boot, and it still
//! finds the old ones under its root directory.

use crate::releases::program::{Program, same};
use relupd_release::info::ReleaseError;
use relupd_release::manifest::{EntryKind, ManifestEntry};
use relupd_release::rel::Application;
use std::collections::{BTreeMap, BTreeSet};

/// Files in `releases/VSN` that the build tool generates, or that are compared as configuration.
const OF_THE_RELEASE: [&str; 14] = [
    "elixir",
    "elixir.bat",
    "env.bat",
    "env.sh",
    "iex",
    "iex.bat",
    "relup",
    "remote.vm.args",
    "runtime.exs",
    "start_erl.data",
    "sys.config",
    "sys.config.src",
    "vm.args",
    "vm.args.src",
];

/// Directories of an application or a release that hold sources or documentation.
const NOT_SHIPPED_TO_RUN: [&str; 8] = ["c_src", "doc", "examples", "include", "man", "src", "test", "tmp"];

const DOCUMENTS: [&str; 6] = ["CHANGELOG", "CONTRIBUTING", "COPYING", "LICENSE", "NOTICE", "README"];

/// Larger programs are not start scripts.
const MAX_SCRIPT_BYTES: u64 = 1 << 20;

/// Their paths, without the versions in them. `reads_scripts` is whether to include `bin`, which means reading it.
pub(crate) fn unexplained(
    pair @ [from, to]: [&Program<'_, '_>; 2],
    reads_scripts: bool,
) -> Result<BTreeSet<String>, ReleaseError> {
    let mut files = BTreeMap::<_, [_; 2]>::new();
    for (side, program) in pair.into_iter().enumerate() {
        for entry in program.manifest.entries().iter().filter(|entry| entry.kind != EntryKind::Directory) {
            if let Some(name) = unversioned(pair, program, entry.path.as_str()) {
                files.entry(name).or_default()[side] = Some(entry);
            }
        }
    }
    let mut changed = BTreeSet::new();
    for (name, entries) in files.into_iter().filter(|(_, entries)| !same(*entries)) {
        let is_same_script = || {
            let (old, new) = (script(from, entries[0])?, script(to, entries[1])?);
            Ok::<_, ReleaseError>(
                old.zip(new).is_some_and(|(old, new)| is_same_but_for_build(pair, &old, &new)),
            )
        };
        if !name.starts_with("bin/") || (reads_scripts && !is_same_script()?) {
            changed.insert(name);
        }
    }
    Ok(changed)
}

/// `None` for a file that is harmless, or that is compared elsewhere.
fn unversioned(pair: [&Program<'_, '_>; 2], program: &Program<'_, '_>, path: &str) -> Option<String> {
    let is_document = |path: &str| {
        let first = path.split('/').next().unwrap_or_default();
        NOT_SHIPPED_TO_RUN.contains(&first) || DOCUMENTS.iter().any(|name| first.starts_with(name))
    };
    let has_ending = |endings: &[&str]| endings.iter().any(|ending| path.ends_with(ending));
    let (name, version) = (program.manifest.name(), program.manifest.built_as());
    match path.split_once('/').unwrap_or(("", path)) {
        ("lib", rest) if let Some((library, file)) = rest.split_once('/') => {
            let is_it = |one: &&Application| {
                let rest = library.strip_prefix(one.name.as_str()).and_then(|rest| rest.strip_prefix('-'));
                rest == Some(one.version.as_str())
            };
            let Some(application) = program.info.applications.iter().find(is_it) else {
                // An earlier build has left the directory of another version behind, or an overlay has added one.
                return (!library.contains('-')).then(|| path.to_owned());
            };
            let is_in_both = pair
                .iter()
                .all(|one| one.info.applications.iter().any(|other| other.name == application.name));
            let is_compared = file == "priv"
                || file.starts_with("priv/")
                || (file.starts_with("ebin/") && has_ending(&[".beam", ".app", ".appup"]));
            (is_in_both && !is_compared && !is_document(file))
                .then(|| format!("lib/{}/{file}", application.name))
        }
        ("releases", _) => {
            let file = path.strip_prefix(&program.manifest.own_path(""))?;
            let is_generated = file.starts_with("consolidated/") || has_ending(&[".boot", ".script", ".rel"]);
            (!is_generated && !OF_THE_RELEASE.contains(&file)).then(|| format!("releases/{file}"))
        }
        ("bin", file) if file == format!("{name}-{version}") || has_ending(&[".boot", ".bat"]) => None,
        ("", file) if file.starts_with(name.as_str()) && has_ending(&[".tar.gz"]) => None,
        (directory, _) => (!directory.starts_with("erts-") && !is_document(path)).then(|| path.to_owned()),
    }
}

fn script(program: &Program<'_, '_>, entry: Option<&ManifestEntry>) -> Result<Option<String>, ReleaseError> {
    let entry =
        entry.filter(|entry| matches!(entry.kind, EntryKind::File { size, .. } if size <= MAX_SCRIPT_BYTES));
    Ok(entry
        .map(|entry| program.files.content(entry))
        .transpose()?
        .and_then(|content| String::from_utf8(content).ok()))
}

/// Build tools write the release's version and directory into its scripts.
fn is_same_but_for_build([from, to]: [&Program<'_, '_>; 2], old: &str, new: &str) -> bool {
    let plain = |program: &Program<'_, '_>, line: &str| {
        let line = line.replace(program.manifest.built_as().as_str(), "\0");
        program
            .build
            .directory
            .as_ref()
            .map_or_else(|| line.clone(), |directory| line.replace(directory, "\0"))
    };
    old.lines().count() == new.lines().count()
        && old.lines().zip(new.lines()).all(|(old, new)| old == new || plain(from, old) == plain(to, new))
}
