//! Compares everything but the modules: the runtime, the applications, the configuration and the private files.

use crate::beam::noise::Noise;
use crate::beam::source_name;
use crate::diff::options;
use crate::releases::program::{ChangeKind, Program, is_platform, same};
use relupd_release::elf::is_elf;
use relupd_release::ids::{ApplicationName, ApplicationVersion, Digest};
use relupd_release::info::{ReleaseError, elixir_providers};
use relupd_release::manifest::{EntryKind, ManifestEntry};
use relupd_release::rel::Application;
use relupd_release::terms::{Term, consult_one};
use relupd_release::verdict::RestartCause;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Files in the release's own directory that only a boot reads, each with the character that starts a comment.
const READ_AT_BOOT: [(&str, char); 6] = [
    ("vm.args", '#'),
    ("vm.args.src", '#'),
    ("remote.vm.args", '#'),
    ("env.sh", '#'),
    ("runtime.exs", '#'),
    ("sys.config.src", '%'),
];

/// The keys of an `.app` file that determine what a boot starts.
const START_KEYS: [&str; 3] = ["mod", "start_phases", "included_applications"];

/// An application that was added or removed, or whose version changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplicationChange {
    pub name: ApplicationName,
    pub from: Option<ApplicationVersion>,
    pub to: Option<ApplicationVersion>,
    pub change: ChangeKind,
    /// Whether the release starts it rather than just loading it.
    pub is_started: bool,
}

/// A changed parameter. Values are compared but never shown, since they may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    pub application: String,
    pub key: String,
    pub change: ChangeKind,
}

/// A difference in the files that configure a boot. The lists name the options that differ within a key or a file.
pub(crate) enum ConfigurationChange {
    Key(KeyChange, Vec<String>),
    Providers,
    Includes,
    File(String, Vec<String>),
}

impl ConfigurationChange {
    fn to_cause(&self) -> RestartCause {
        let is_reloaded = match self {
            Self::Key(..) => true,
            Self::File(name, _) => ["runtime.exs", "sys.config", "sys.config.src"].contains(&name.as_str()),
            Self::Providers | Self::Includes => false,
        };
        RestartCause::Configuration { change: self.to_string(), is_reloaded }
    }
}

impl fmt::Display for ConfigurationChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let within = |options: &[String]| {
            if options.is_empty() { String::new() } else { format!(" ({})", options.join(", ")) }
        };
        match self {
            Self::Key(KeyChange { application, key, change }, options) => {
                let verb = match change {
                    ChangeKind::Added => "was added",
                    ChangeKind::Removed => "was removed",
                    ChangeKind::Changed => "changed",
                };
                write!(f, "{application} {} {verb}{}", source_name(key.trim_matches('\'')), within(options))
            }
            Self::Providers => f.write_str("providers changed"),
            Self::Includes => f.write_str("includes other files"),
            Self::File(name, options) => write!(f, "{name} changed{}", within(options)),
        }
    }
}

/// A file in an application's `priv` directory that was added, removed or changed.
pub(crate) struct PrivateFile {
    pub(crate) application: Application,
    /// Relative to `priv`.
    pub(crate) path: String,
}

impl PrivateFile {
    /// Phoenix maps each asset to its digested name in this file, and reads it when an endpoint starts.
    pub(crate) fn lists_assets(&self) -> bool {
        self.path.ends_with("cache_manifest.json")
    }
}

#[derive(Default)]
pub(crate) struct Environment {
    /// Why only a restart applies the new release.
    pub(crate) restart: Vec<RestartCause>,
    pub(crate) files: Vec<PrivateFile>,
}

impl Environment {
    pub(crate) fn compare<'r>(from: &Program<'_, 'r>, to: &Program<'_, 'r>) -> Result<Self, ReleaseError> {
        let mut found = Self::default();
        if from.info.erts != to.info.erts {
            found
                .restart
                .push(RestartCause::Erts { from: from.info.erts.to_string(), to: to.info.erts.to_string() });
            return Ok(found);
        }
        found.restart.extend((!from.info.has_sasl).then_some(RestartCause::NoSasl));
        if is_erts_rebuilt(from, to)? {
            found.restart.push(RestartCause::ErtsRebuilt { version: to.info.erts.to_string() });
        }
        for (name, sides) in by_name([from, to]) {
            match sides {
                [Some(before), Some(after)] => found.compare_application((from, before), (to, after))?,
                [before, _] => found
                    .restart
                    .push(RestartCause::Application { name: name.to_string(), is_added: before.is_none() }),
            }
        }
        let (before, after) = (start_types(from)?, start_types(to)?);
        let differing = before.iter().filter(|(name, old)| after.get(*name).is_some_and(|new| new != *old));
        found.restart.extend(differing.map(|(name, _)| RestartCause::StartType { name: name.clone() }));
        for change in changed_configuration(from, to)? {
            match &change {
                ConfigurationChange::Key(key, _) if !is_in_use(to, &key.application)? => {}
                _ => found.restart.push(change.to_cause()),
            }
        }
        Ok(found)
    }

    fn compare_application(
        &mut self,
        (from, before): (&Program<'_, '_>, &Application),
        (to, after): (&Program<'_, '_>, &Application),
    ) -> Result<(), ReleaseError> {
        let (name, has_new_version) = (after.name.as_str(), before.version != after.version);
        if is_platform(name) && has_new_version {
            let (from, to) = (before.version.to_string(), after.version.to_string());
            self.restart.push(RestartCause::Platform { name: name.to_owned(), from, to });
            return Ok(());
        }
        let directories = [before, after].map(|application| format!("lib/{application}/"));
        let old: BTreeMap<_, _> = from.manifest.below(&directories[0]).collect();
        let new: BTreeMap<_, _> = to.manifest.below(&directories[1]).collect();
        let mut is_rebuilt = false;
        for &path in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let entries = [old.get(path).copied(), new.get(path).copied()];
            if same(entries) || entries.iter().flatten().any(|one| one.kind == EntryKind::Directory) {
                continue;
            }
            if let Some(path) = path.strip_prefix("priv/") {
                match is_native(to, path, entries)? {
                    true => self.restart.push(RestartCause::NativeCode {
                        name: name.to_owned(),
                        path: path.to_owned(),
                        has_new_version,
                    }),
                    false => {
                        self.files.push(PrivateFile { application: before.clone(), path: path.to_owned() })
                    }
                }
            } else if !is_rebuilt
                && is_platform(name)
                && path.ends_with(".beam")
                && logic_differs(to, entries)?
            {
                is_rebuilt = true;
                self.restart.push(RestartCause::Rebuilt { library: after.to_string() });
            }
        }
        let (old, new) = (resource(from, before)?, resource(to, after)?);
        let differs = |key: &&str| old.get(key) != new.get(key);
        self.restart.extend(
            START_KEYS
                .into_iter()
                .filter(differs)
                .map(|key| RestartCause::StartKey { name: name.to_owned(), key: key.to_owned() }),
        );
        let defaults = |resource: &Term| {
            let defaults = resource.get("env").cloned().unwrap_or(Term::List(Vec::new()));
            Term::List(vec![Term::Tuple(vec![Term::atom(name), defaults])])
        };
        let keys = changed_keys(&defaults(&old), &defaults(&new));
        self.restart.extend(
            keys.iter().map(|key| RestartCause::Default { name: name.to_owned(), change: key.to_string() }),
        );
        Ok(())
    }
}

/// Build tools such as esbuild keep their configuration in the release, although they are not part of it. Shipped code
/// may still read the configuration of any application that it names.
fn is_in_use(program: &Program<'_, '_>, application: &str) -> Result<bool, ReleaseError> {
    let mut is_used = program.info.applications.iter().any(|one| one.name.as_str() == application);
    for module in program.modules.keys() {
        is_used =
            is_used || program.interface(module)?.is_none_or(|interface| interface.mentions(application));
    }
    Ok(is_used)
}

fn by_name<'p>(
    pair: [&'p Program<'_, '_>; 2],
) -> BTreeMap<&'p ApplicationName, [Option<&'p Application>; 2]> {
    let mut applications = BTreeMap::<_, [_; 2]>::new();
    for (side, program) in pair.into_iter().enumerate() {
        for application in &program.info.applications {
            applications.entry(&application.name).or_default()[side] = Some(application);
        }
    }
    applications
}

pub(crate) fn applications<'r>(from: &Program<'_, 'r>, to: &Program<'_, 'r>) -> Vec<ApplicationChange> {
    let changes = by_name([from, to]).into_iter().map(|(name, sides)| ApplicationChange {
        name: name.clone(),
        from: sides[0].map(|one| one.version.clone()),
        to: sides[1].map(|one| one.version.clone()),
        change: ChangeKind::between(sides),
        is_started: from.info.permanent.contains(name) || to.info.permanent.contains(name),
    });
    changes.filter(|change| change.from != change.to).collect()
}

/// The scripts beside its programs are ignored, because they contain paths from the build machine.
fn is_erts_rebuilt(from: &Program<'_, '_>, to: &Program<'_, '_>) -> Result<bool, ReleaseError> {
    let directory = format!("erts-{}/bin/", to.info.erts);
    let emulator = format!("{directory}beam.smp");
    let mut is_rebuilt = !same([from.manifest.entry(&emulator), to.manifest.entry(&emulator)]);
    for (_, entry) in to.manifest.below(&directory) {
        is_rebuilt =
            is_rebuilt || is_changed_binary(to, [from.manifest.entry(entry.path.as_str()), Some(entry)])?;
    }
    Ok(is_rebuilt)
}

fn is_changed_binary(
    program: &Program<'_, '_>,
    entries: [Option<&ManifestEntry>; 2],
) -> Result<bool, ReleaseError> {
    let [Some(_), Some(after @ ManifestEntry { kind: EntryKind::File { .. }, .. })] = entries else {
        return Ok(false);
    };
    Ok(!same(entries) && is_elf(&program.files.content(after)?))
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
pub(crate) fn resource(program: &Program<'_, '_>, application: &Application) -> Result<Term, ReleaseError> {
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
        None => is_changed_binary(program, entries),
    }
}

/// Literals are ignored, because they contain paths from the machine that built OTP.
fn logic_differs(
    program: &Program<'_, '_>,
    entries: [Option<&ManifestEntry>; 2],
) -> Result<bool, ReleaseError> {
    let logic = |entry| program.files.beam(entry).map(|beam| beam.map(|beam| beam.logic));
    // If it is missing or cannot be parsed, any change in it counts.
    Ok(logic(entries[0])?.zip(logic(entries[1])?).is_none_or(|(before, after)| before != after))
}

pub(crate) fn changed_configuration(
    from: &Program<'_, '_>,
    to: &Program<'_, '_>,
) -> Result<Vec<ConfigurationChange>, ReleaseError> {
    let mut changed = Vec::new();
    let (before, after) = (from.own_file("sys.config")?, to.own_file("sys.config")?);
    match (before.as_deref().map(consult_one), after.as_deref().map(consult_one)) {
        (Some(Ok(old)), Some(Ok(new))) => {
            changed.extend(changed_keys(&without_noise(from, &old), &without_noise(to, &new)));
            changed.extend(
                (elixir_providers(&old) != elixir_providers(&new)).then_some(ConfigurationChange::Providers),
            );
            changed.extend(
                (included_files(&old) != included_files(&new)).then_some(ConfigurationChange::Includes),
            );
        }
        _ => changed.extend(
            (before != after).then(|| ConfigurationChange::File("sys.config".to_owned(), Vec::new())),
        ),
    }
    for (name, comment) in READ_AT_BOOT {
        let (old, new) =
            (significant(from.own_file(name)?, comment), significant(to.own_file(name)?, comment));
        if old != new {
            changed.push(ConfigurationChange::File(name.to_owned(), options::in_script(&old, &new)));
        }
    }
    let (before, after) = (named_files(from)?, named_files(to)?);
    let differing = before.iter().filter(|(name, old)| after.get(*name).is_some_and(|new| new != *old));
    changed.extend(differing.map(|(name, _)| ConfigurationChange::File((*name).to_owned(), Vec::new())));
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

/// The configuration of build tools is full of build paths.
fn without_noise(program: &Program<'_, '_>, configuration: &Term) -> Term {
    let entry = |entry: &Term| {
        let name = entry.as_tuple().and_then(|parts| parts.first()?.as_atom());
        let is_shipped = program.info.applications.iter().any(|one| Some(one.name.as_str()) == name);
        Noise { ignores_directories: !is_shipped, ..program.noise() }.removed(entry)
    };
    Term::List(configuration.as_list().unwrap_or_default().iter().map(entry).collect())
}

fn changed_keys(before: &Term, after: &Term) -> Vec<ConfigurationChange> {
    let mut values = BTreeMap::<_, [Option<&Term>; 2]>::new();
    for (side, configuration) in [before, after].into_iter().enumerate() {
        for entry in configuration.as_list().unwrap_or_default() {
            let Some([application, parameters]) = entry.as_tuple() else { continue };
            for parameter in parameters.as_list().unwrap_or_default() {
                if let (Some(application), Some([key, value])) = (application.as_atom(), parameter.as_tuple())
                {
                    values.entry((application, key.to_string())).or_default()[side] = Some(value);
                }
            }
        }
    }
    // Mix writes the release's version into this key, so it differs between any two releases.
    values.remove(&("elixir", "config_provider_init".to_owned()));
    let changed = values.into_iter().filter(|(_, [before, after])| before != after);
    let changes = changed.map(|((application, key), sides)| {
        let within = sides[0].zip(sides[1]).map(|(old, new)| options::in_keywords(old, new));
        let key = KeyChange { application: application.to_owned(), key, change: ChangeKind::between(sides) };
        ConfigurationChange::Key(key, within.unwrap_or_default())
    });
    changes.collect()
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
