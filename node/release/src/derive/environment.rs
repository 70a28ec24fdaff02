//! Compares everything but the modules: the runtime, the applications, the configuration and the private files.

use super::program::{Program, is_platform};
use crate::beam::{Beam, source_name};
use crate::diff::side::same;
use crate::diff::{ChangeKind, compare_parameters};
use crate::elf::is_elf;
use crate::ids::Digest;
use crate::info::{ReleaseError, elixir_providers};
use crate::manifest::{EntryKind, ManifestEntry};
use crate::noise::Noise;
use crate::rel::Application;
use crate::terms::{Term, consult_one};
use std::collections::{BTreeMap, BTreeSet};

/// Files in the release's own directory that only a boot reads, each with the character that starts a comment.
const READ_AT_BOOT: [(&str, char); 5] =
    [("vm.args", '#'), ("vm.args.src", '#'), ("env.sh", '#'), ("runtime.exs", '#'), ("sys.config.src", '%')];

/// The keys of an `.app` file that determine what a boot starts.
const START_KEYS: [&str; 3] = ["mod", "start_phases", "included_applications"];

/// A file in an application's `priv` directory that was added, removed or changed.
pub(super) struct PrivateFile {
    pub(super) application: Application,
    /// Relative to `priv`.
    pub(super) path: String,
}

impl PrivateFile {
    /// Phoenix maps each asset to its digested name in this file, and reads it when an endpoint starts.
    pub(super) fn lists_assets(&self) -> bool {
        self.path.ends_with("cache_manifest.json")
    }
}

#[derive(Default)]
pub(super) struct Environment {
    /// Why only a restart applies the new release.
    pub(super) restart: Vec<String>,
    pub(super) files: Vec<PrivateFile>,
}

impl Environment {
    pub(super) fn compare<'r>(from: &Program<'_, 'r>, to: &Program<'_, 'r>) -> Result<Self, ReleaseError> {
        let mut found = Self::default();
        if from.info.erts != to.info.erts {
            found.restart.push(format!("ERTS changes from {} to {}", from.info.erts, to.info.erts));
            return Ok(found);
        }
        if !from.info.has_sasl {
            found.restart.push("the release does not include sasl".to_owned());
        }
        let runtime = format!("erts-{}/bin/beam.smp", to.info.erts);
        if !same(from.manifest.entry(&runtime), to.manifest.entry(&runtime)) {
            found.restart.push(format!("ERTS {} was rebuilt", to.info.erts));
        }
        let mut applications: BTreeMap<_, [Option<&Application>; 2]> = BTreeMap::new();
        for (side, program) in [from, to].into_iter().enumerate() {
            for application in &program.info.applications {
                applications.entry(&application.name).or_default()[side] = Some(application);
            }
        }
        for (name, sides) in applications {
            match sides {
                [Some(before), Some(after)] => found.compare_application((from, before), (to, after))?,
                [None, _] => found.restart.push(format!("application {name} was added")),
                [_, None] => found.restart.push(format!("application {name} was removed")),
            }
        }
        let (before, after) = (start_types(from)?, start_types(to)?);
        let differing = before.iter().filter(|(name, old)| after.get(*name).is_some_and(|new| new != *old));
        found
            .restart
            .extend(differing.map(|(name, _)| format!("the start type of application {name} changed")));
        found
            .restart
            .extend(changed_configuration(from, to)?.iter().map(|what| format!("configuration {what}")));
        Ok(found)
    }

    fn compare_application(
        &mut self,
        (from, before): (&Program<'_, '_>, &Application),
        (to, after): (&Program<'_, '_>, &Application),
    ) -> Result<(), ReleaseError> {
        let name = &after.name;
        if is_platform(name.as_str()) && before.version != after.version {
            self.restart.push(format!("{name} changes from {} to {}", before.version, after.version));
            return Ok(());
        }
        let directories = [before, after].map(|application| format!("lib/{application}/"));
        let old: BTreeMap<_, _> = from.manifest.below(&directories[0]).collect();
        let new: BTreeMap<_, _> = to.manifest.below(&directories[1]).collect();
        for &path in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let entries = [old.get(path).copied(), new.get(path).copied()];
            if same(entries[0], entries[1])
                || entries.iter().flatten().any(|one| one.kind == EntryKind::Directory)
            {
                continue;
            }
            if let Some(path) = path.strip_prefix("priv/") {
                match is_native(to, path, entries)? {
                    true => self.restart.push(format!("native code priv/{path} of {name} changed")),
                    false => {
                        self.files.push(PrivateFile { application: before.clone(), path: path.to_owned() })
                    }
                }
            } else if is_platform(name.as_str()) && path.ends_with(".beam") && logic_differs(to, entries)? {
                self.restart.push(format!("{after} was rebuilt with different code"));
                return Ok(());
            }
        }
        let (old, new) = (resource(from, before)?, resource(to, after)?);
        let differs = |key: &&str| old.get(key) != new.get(key);
        self.restart
            .extend(START_KEYS.into_iter().filter(differs).map(|key| format!("{key} in {name}.app changed")));
        let defaults = |resource: &Term| {
            let defaults = resource.get("env").cloned().unwrap_or(Term::List(Vec::new()));
            Term::List(vec![Term::Tuple(vec![Term::atom(name.as_str()), defaults])])
        };
        let keys = changed_keys(&defaults(&old), &defaults(&new));
        self.restart.extend(keys.iter().map(|key| format!("configuration {key} in {name}.app")));
        Ok(())
    }
}

fn start_types(program: &Program<'_, '_>) -> Result<BTreeMap<String, String>, ReleaseError> {
    let rel = consult_one(&program.file(&program.manifest.rel_path())?.unwrap_or_default());
    let applications =
        rel.iter().filter_map(|rel| rel.as_tuple()?.get(3)?.as_list()).flatten().filter_map(Term::as_tuple);
    let start_type = |parts: &[Term]| {
        Some((
            parts.first()?.as_atom()?.to_owned(),
            parts.get(2).and_then(Term::as_atom).unwrap_or("permanent").to_owned(),
        ))
    };
    Ok(applications.filter_map(start_type).collect())
}

/// The properties in an application's `.app` file.
pub(super) fn resource(program: &Program<'_, '_>, application: &Application) -> Result<Term, ReleaseError> {
    let content =
        program.file(&format!("lib/{application}/ebin/{}.app", application.name))?.unwrap_or_default();
    let properties =
        consult_one(&content).ok().and_then(|term| Some(program.noise().removed(term.as_tuple()?.get(2)?)));
    // If it cannot be parsed, any change in it counts.
    Ok(properties
        .unwrap_or_else(|| Term::List(vec![Term::Tuple(vec![Term::atom("mod"), Term::Binary(content)])])))
}

fn is_native(
    program: &Program<'_, '_>,
    path: &str,
    entries: [Option<&ManifestEntry>; 2],
) -> Result<bool, ReleaseError> {
    let is_executable =
        |entry: &&ManifestEntry| matches!(entry.kind, EntryKind::File { mode, .. } if mode.is_executable());
    match entries.into_iter().flatten().find(is_executable) {
        _ if path.ends_with(".so") || path.contains(".so.") => Ok(true),
        Some(entry) => {
            program.files.content(entry).map(|content| is_elf(&content) || content.starts_with(b"#!"))
        }
        None => Ok(false),
    }
}

/// Literals are ignored, because they contain paths from the machine that built OTP.
fn logic_differs(
    program: &Program<'_, '_>,
    entries: [Option<&ManifestEntry>; 2],
) -> Result<bool, ReleaseError> {
    let [Some(before), Some(after)] = entries else { return Ok(true) };
    let logic =
        |entry| program.files.content(entry).map(|content| Beam::parse(&content).ok().map(|beam| beam.logic));
    // If it cannot be parsed, any change in it counts.
    let old = logic(before)?;
    Ok(old.is_none() || old != logic(after)?)
}

/// What differs in the files that configure a boot, such as `shop pool_size changed`. Never includes a value.
pub(super) fn changed_configuration(
    from: &Program<'_, '_>,
    to: &Program<'_, '_>,
) -> Result<Vec<String>, ReleaseError> {
    let mut changed = Vec::new();
    let (before, after) = (from.own_file("sys.config")?, to.own_file("sys.config")?);
    match (before.as_deref().map(consult_one), after.as_deref().map(consult_one)) {
        (Some(Ok(old)), Some(Ok(new))) => {
            changed.extend(changed_keys(&without_noise(from, &old), &without_noise(to, &new)));
            if elixir_providers(&old) != elixir_providers(&new) {
                changed.push("providers changed".to_owned());
            }
            changed.extend(
                (included_files(&old) != included_files(&new)).then(|| "includes other files".to_owned()),
            );
        }
        _ => changed.extend((before != after).then(|| "sys.config changed".to_owned())),
    }
    for (name, comment) in READ_AT_BOOT {
        if significant(from.own_file(name)?, comment) != significant(to.own_file(name)?, comment) {
            changed.push(format!("{name} changed"));
        }
    }
    let (before, after) = (named_files(from)?, named_files(to)?);
    let differing = before.iter().filter(|(name, old)| after.get(*name).is_some_and(|new| new != *old));
    changed.extend(differing.map(|(name, _)| format!("{name} changed")));
    Ok(changed)
}

/// The other files that the configuration names, with their digests. An include or a provider reads them at boot.
fn named_files<'p>(program: &Program<'p, '_>) -> Result<BTreeMap<&'p str, BTreeSet<Digest>>, ReleaseError> {
    let own = || READ_AT_BOOT.into_iter().chain([("sys.config", '%')]);
    let mut lines = Vec::new();
    for (name, comment) in own() {
        lines.extend(significant(program.own_file(name)?, comment));
    }
    let words = BTreeSet::from_iter(
        lines.iter().flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"._-".contains(c))),
    );
    let mut files = BTreeMap::<_, BTreeSet<_>>::new();
    for entry in program.manifest.entries() {
        let (name, path) = (entry.path.file_name(), entry.path.as_str());
        // OTP adds the extension to the name of an included file.
        let is_named =
            name.contains('.') && (words.contains(name) || words.contains(name.trim_end_matches(".config")));
        let is_compared =
            own().any(|(own, _)| own == name) || path.contains("/ebin/") || path.contains("/priv/static/");
        if let EntryKind::File { digest, .. } = entry.kind
            && is_named
            && !is_compared
        {
            files.entry(name).or_default().insert(digest);
        }
    }
    Ok(files)
}

fn included_files(configuration: &Term) -> Vec<String> {
    configuration.as_list().unwrap_or_default().iter().filter_map(Term::as_text).map(String::from).collect()
}

/// Build tools such as esbuild keep their configuration in the release although they are not part of it, and that
/// configuration is full of build paths.
fn without_noise(program: &Program<'_, '_>, configuration: &Term) -> Term {
    let entry = |entry: &Term| {
        let name = entry.as_tuple().and_then(|parts| parts.first()?.as_atom());
        let is_shipped = program.info.applications.iter().any(|one| Some(one.name.as_str()) == name);
        Noise { ignores_directories: !is_shipped, ..program.noise() }.removed(entry)
    };
    Term::List(configuration.as_list().unwrap_or_default().iter().map(entry).collect())
}

fn changed_keys(before: &Term, after: &Term) -> Vec<String> {
    let changes = compare_parameters(Some(before), Some(after)).into_iter();
    let described = changes.map(|one| {
        let verb = match one.change {
            ChangeKind::Added => "was added",
            ChangeKind::Removed => "was removed",
            ChangeKind::Changed => "changed",
        };
        format!("{} {} {verb}", one.application, source_name(one.key.trim_matches('\'')))
    });
    described.collect()
}

/// The lines of a file, without blank lines and comment lines.
fn significant(content: Option<Vec<u8>>, comment: char) -> Vec<String> {
    let content = content.unwrap_or_default();
    let text = String::from_utf8_lossy(&content);
    // In an Elixir string, a line that starts with `#{` is an interpolation.
    let is_comment = |line: &str| line.starts_with(comment) && !line.starts_with("#{");
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !is_comment(line))
        .map(str::to_owned)
        .collect()
}
