//! Lists the changes that a hot upgrade does not apply. They are on disk afterwards and take effect at the next
//! restart.

use super::processes;
use super::side::{ChangeKind, Side, same, same_content};
use super::summary::{KeyChange, ReleaseDiff};
use crate::manifest::ManifestEntry;
use crate::relup::RelupScript;
use std::collections::BTreeMap;
use std::io;

/// Files in the release's own directory that are only read at VM startup.
const READ_AT_START: [&str; 4] = ["vm.args", "vm.args.src", "remote.vm.args", "env.sh"];

/// Applications that read their environment only at startup.
const CONFIGURED_AT_START: [&str; 2] = ["kernel", "sasl"];

pub(super) fn list<A, B>(diff: &ReleaseDiff, from: &Side<'_, A>, to: &Side<'_, B>) -> Vec<String>
where
    A: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    B: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
{
    let mut sentences = Vec::new();
    if let Some((before, after)) = &diff.erts {
        sentences.push(format!("ERTS {before} -> {after}: requires a restart"));
    }
    match &diff.script {
        None => sentences.push(format!(
            "everything: no relup from {} to {}; create one with `relupctl release relup --derive --from {} --to {}`",
            diff.from, diff.to, diff.from, diff.to
        )),
        Some(script) if script.restarts_emulator() => {
            sentences.push("everything: the relup restarts the emulator".to_owned());
        }
        Some(script) => {
            sentences.extend(modules(diff));
            sentences.extend(processes::pending_changes(diff, script).into_iter().map(|one| one.what));
        }
    }
    for KeyChange { application, key, .. } in &diff.configuration {
        sentences.push(match CONFIGURED_AT_START.contains(&application.as_str()) {
            true => format!("{application} {key}: {application} only reads it at startup"),
            false => format!("{application} {key}: takes effect only where it is read again"),
        });
    }
    for name in READ_AT_START {
        if !same(from.own_file(name), to.own_file(name)) {
            sentences.push(format!("{name}: only read at VM startup"));
        }
    }
    sentences.extend(native_code(from, to));
    sentences.extend(protocols(from, to));
    sentences
}

pub(super) fn restart<A, B>(diff: &ReleaseDiff, from: &Side<'_, A>, to: &Side<'_, B>) -> Option<String>
where
    A: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    B: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
{
    let erts = diff.erts.as_ref().map(|(before, after)| format!("ERTS changes from {before} to {after}"));
    let restarts = diff.script.as_ref().is_some_and(RelupScript::restarts_emulator);
    erts.or_else(|| restarts.then(|| "the relup restarts the emulator".to_owned()))
        .or_else(|| protocols(from, to).map(|changed| format!("the relup cannot load {changed}")))
}

fn modules(diff: &ReleaseDiff) -> Vec<String> {
    let forgotten = diff
        .modules
        .iter()
        .filter(|module| !module.relup.iter().any(|word| word == "load" || word == "remove"));
    forgotten
        .map(|module| match module.change {
            ChangeKind::Added => format!("module {}: the relup does not load it", module.module),
            ChangeKind::Removed => format!("module {}: the relup leaves it loaded", module.module),
            ChangeKind::Changed => {
                format!("module {}: the relup does not load it, so the old code stays", module.module)
            }
        })
        .collect()
}

/// Changed shared objects, compared by their path within the application, ignoring its version.
fn native_code<A, B>(from: &Side<'_, A>, to: &Side<'_, B>) -> Vec<String>
where
    A: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    B: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
{
    let (before, after) = (objects(from), objects(to));
    let changed = after
        .iter()
        .filter(|(place, entry)| before.get(*place).is_some_and(|earlier| !same_content(earlier, entry)));
    changed
        .map(|((application, file), _)| {
            format!("native code {file} of {application}: the old library stays loaded unless its module reloads it")
        })
        .collect()
}

type Objects<'m> = BTreeMap<(String, String), &'m ManifestEntry>;

fn objects<'m, R: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>>(side: &Side<'m, R>) -> Objects<'m> {
    let mut objects = Objects::new();
    for (name, version) in side.versions() {
        let directory = format!("lib/{name}-{version}/");
        for entry in side.manifest.entries() {
            if let Some(place) = entry.path.as_str().strip_prefix(&directory)
                && (place.ends_with(".so") || place.contains(".so."))
            {
                objects.insert((name.to_string(), place.to_owned()), entry);
            }
        }
    }
    objects
}

/// Elixir's consolidated protocols are stored outside every application, and no relup mentions them.
fn protocols<A, B>(from: &Side<'_, A>, to: &Side<'_, B>) -> Option<String>
where
    A: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    B: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
{
    let before = consolidated(from);
    let changed: Vec<String> = consolidated(to)
        .into_iter()
        .filter(|(name, entry)| !same(before.get(name).copied(), Some(entry)))
        .map(|(name, _)| name.trim_start_matches("Elixir.").trim_end_matches(".beam").to_owned())
        .collect();
    (!changed.is_empty()).then(|| format!("consolidated protocols: {}", changed.join(", ")))
}

fn consolidated<'m, R>(side: &Side<'m, R>) -> BTreeMap<String, &'m ManifestEntry> {
    let directory = side.manifest.own_path("consolidated/");
    let below =
        |entry: &'m ManifestEntry| Some((entry.path.as_str().strip_prefix(&directory)?.to_owned(), entry));
    side.manifest.entries().iter().filter_map(below).collect()
}
