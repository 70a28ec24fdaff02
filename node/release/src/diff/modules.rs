//! Finds the modules that differ, the relup instructions for each, and the libraries that were rebuilt without a
//! version change.

use super::side::{ChangeKind, Side, same_content};
use crate::beam::{Beam, Interface};
use crate::ids::{ApplicationName, ApplicationVersion};
use crate::info::ReleaseError;
use crate::manifest::{EntryKind, Manifest, ManifestEntry};
use crate::relup::{Instruction, RelupScript};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// A module whose code differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleChange {
    pub application: ApplicationName,
    pub module: String,
    pub change: ChangeKind,
    /// From the second release if the module exists there. `None` if it cannot be parsed.
    pub interface: Option<Interface>,
    /// The relup's instructions for it, in order: `load`, `suspend`, `code_change` and so on. Empty if there are
    /// none, or if there is no relup.
    pub relup: Vec<String>,
}

/// A changed module in both releases.
pub(super) struct ComparedModule {
    pub(super) change: ModuleChange,
    pub(super) from: Option<Beam>,
    pub(super) to: Option<Beam>,
}

pub(super) fn compare<A, B>(
    from: &mut Side<'_, A>,
    to: &mut Side<'_, B>,
    script: Option<&RelupScript>,
) -> Result<Vec<ComparedModule>, ReleaseError>
where
    A: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    B: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
{
    let mut compared = Vec::new();
    let (before, after) = (beams(from), beams(to));
    let mut names: Vec<_> = before.keys().chain(after.keys()).collect();
    names.sort();
    names.dedup();
    for key @ (application, module) in names {
        let (one, other) = (before.get(key), after.get(key));
        if one.zip(other).is_some_and(|(one, other)| same_content(one, other)) {
            continue;
        }
        let (one, other) = (opened(from, one)?, opened(to, other)?);
        let change = match (&one, &other) {
            (Some(one), Some(other)) if one.code == other.code => continue,
            (Some(_), None) => ChangeKind::Removed,
            (None, Some(_)) => ChangeKind::Added,
            (Some(_), Some(_)) | (None, None) => ChangeKind::Changed,
        };
        let interface = other.as_ref().or(one.as_ref()).map(|beam| beam.interface.clone());
        let relup = script.map(|script| instructions_for(script, module)).unwrap_or_default();
        let change = ModuleChange {
            application: application.clone(),
            module: module.clone(),
            change,
            interface,
            relup,
        };
        compared.push(ComparedModule { change, from: one, to: other });
    }
    Ok(compared)
}

/// Whether an atom in a supervisor's code is a child's module. Not every module name is: `supervisor` is also a child
/// type, and `shop` may be the application whose parameter is read. Returns false for an unreadable module.
pub(super) fn can_be_child<A, B>(
    from: &mut Side<'_, A>,
    to: &mut Side<'_, B>,
    compared: &[ComparedModule],
    name: &str,
) -> bool
where
    A: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    B: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
{
    let [before, after] =
        [beams(from), beams(to)].map(|modules| modules.into_iter().find(|((_, module), _)| module == name));
    let stays = before.is_some() && after.is_some();
    let Some(((application, _), entry)) = after.or(before) else { return false };
    if ["kernel", "stdlib"].contains(&application.as_str()) || (stays && application.as_str() == name) {
        return false;
    }
    match compared.iter().find(|one| one.change.module == name) {
        Some(one) => one.from.iter().chain(&one.to).any(|beam| beam.interface.can_be_child()),
        None => to.beam(entry).ok().flatten().is_some_and(|beam| beam.interface.can_be_child()),
    }
}

fn opened<R: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>>(
    side: &mut Side<'_, R>,
    entry: Option<&&ManifestEntry>,
) -> Result<Option<Beam>, ReleaseError> {
    entry.map_or(Ok(None), |entry| side.beam(entry))
}

type Beams<'m> = BTreeMap<(ApplicationName, String), &'m ManifestEntry>;

/// The modules of the release's applications. Other directories under `lib` are never in the code path.
fn beams<'m, R: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>>(side: &Side<'m, R>) -> Beams<'m> {
    let versions: BTreeMap<String, (ApplicationName, ApplicationVersion)> = side
        .versions()
        .into_iter()
        .map(|(name, version)| (format!("{name}-{version}"), (name, version)))
        .collect();
    let module = |entry: &'m ManifestEntry| {
        let mut parts = entry.path.as_str().split('/');
        let (Some("lib"), Some(directory), Some("ebin"), Some(file), None) =
            (parts.next(), parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return None;
        };
        let (name, _version) = versions.get(directory)?;
        Some(((name.clone(), file.strip_suffix(".beam")?.to_owned()), entry))
    };
    side.manifest.entries().iter().filter_map(module).collect()
}

/// The names of the instructions that apply to a module, except `load_object_code`, which only reads the code.
fn instructions_for(script: &RelupScript, module: &str) -> Vec<String> {
    let has = |modules: &[String]| modules.iter().any(|one| one == module);
    let word = |instruction: &Instruction| match instruction {
        Instruction::Load { module: one, .. } => (one == module).then_some("load"),
        Instruction::Remove { module: one, .. } => (one == module).then_some("remove"),
        Instruction::Purge(modules) => has(modules).then_some("purge"),
        Instruction::Suspend(suspends) => {
            suspends.iter().any(|suspend| suspend.module == module).then_some("suspend")
        }
        Instruction::Resume(modules) => has(modules).then_some("resume"),
        Instruction::CodeChange { modules, .. } => has(modules).then_some("code_change"),
        Instruction::Stop(modules) => has(modules).then_some("stop"),
        Instruction::Start(modules) => has(modules).then_some("start"),
        _ => None,
    };
    script.instructions.iter().filter_map(word).map(str::to_owned).collect()
}

/// Libraries that have the same version in both releases but were rebuilt in between: on another machine, in another
/// directory, or for an Erlang security update. A hot upgrade does not reload them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rebuilt {
    /// Libraries whose code differs. Differences only in paths, literals or debug information are ignored.
    pub code: BTreeSet<String>,
    /// The paths of native binaries that differ.
    pub native: BTreeSet<String>,
}

impl Rebuilt {
    /// Whether the comparison has to read this file: both releases have it under this path, with different
    /// content.
    #[must_use]
    pub fn needs_file(entry: &ManifestEntry, other: &Manifest) -> bool {
        let path = entry.path.as_str();
        let is_shared = path.starts_with("lib/") || path.starts_with("erts-");
        let is_code = path.ends_with(".beam") || path.contains("/priv/") || path.starts_with("erts-");
        let differs = |other: &ManifestEntry| match (&entry.kind, &other.kind) {
            (EntryKind::File { digest, .. }, EntryKind::File { digest: other, .. }) => digest != other,
            _ => false,
        };
        is_shared && is_code && other.entry(path).is_some_and(differs)
    }

    /// Reads and compares the files that differ.
    pub fn between(
        from: &Manifest,
        to: &Manifest,
        mut read: impl FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    ) -> io::Result<Self> {
        let mut rebuilt = Self::default();
        for after in to.entries().iter().filter(|entry| Self::needs_file(entry, from)) {
            let path = after.path.as_str();
            let Some(before) = from.entry(path) else { continue };
            let content = read(after)?;
            if content.starts_with(b"\x7fELF") {
                rebuilt.native.insert(path.to_owned());
            } else if path.ends_with(".beam") {
                let logic = |content: &[u8]| Beam::parse(content).ok().map(|beam| beam.logic);
                // If it cannot be parsed, any change in it counts.
                let new = logic(&content);
                if new.is_none() || new != logic(&read(before)?) {
                    rebuilt.code.extend(path.split('/').nth(1).map(str::to_owned));
                }
            }
        }
        Ok(rebuilt)
    }
}
