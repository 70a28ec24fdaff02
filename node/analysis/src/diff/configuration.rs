//! Compares the files that configure a boot. Values are compared but never shown, since they may be secret.

use super::kind::ChangeKind;
use super::options;
use crate::beam::Noise;
use crate::releases::{Program, Programs};
use relupd_release::Digest;
use relupd_release::function::source_name;
use relupd_release::info::elixir_providers;
use relupd_release::manifest::EntryKind;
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

/// A parameter of an application that was added, removed or changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    pub application: String,
    pub key: String,
    pub change: ChangeKind,
}

/// A difference in the files that configure a boot. The lists name the options that differ within a key or a file.
pub(super) enum ConfigurationChange {
    Key(KeyChange, Vec<String>),
    Providers,
    Includes,
    File(String, Vec<String>),
}

impl ConfigurationChange {
    pub(super) fn to_cause(&self) -> RestartCause {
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

pub(super) fn compare(programs: Programs<'_>) -> Vec<ConfigurationChange> {
    let mut changes = compare_sys_config(programs);
    for (name, comment) in READ_AT_BOOT {
        let [old, new] = programs.both().map(|program| significant_lines(program, name, comment));
        if old != new {
            changes
                .push(ConfigurationChange::File(name.to_owned(), options::differing_in_script(&old, &new)));
        }
    }
    let [old_files, new_files] = programs.both().map(referenced_files);
    for (name, old) in old_files {
        if new_files.get(name).is_some_and(|new| *new != old) {
            changes.push(ConfigurationChange::File(name.to_owned(), Vec::new()));
        }
    }
    changes
}

fn compare_sys_config(programs: Programs<'_>) -> Vec<ConfigurationChange> {
    let contents = programs.both().map(|program| program.own_file("sys.config"));
    let [Some(Ok(old)), Some(Ok(new))] =
        contents.each_ref().map(|content| content.as_deref().map(consult_one))
    else {
        // Without two terms to compare, any change in the file counts.
        if contents[0] == contents[1] {
            return Vec::new();
        }
        return vec![ConfigurationChange::File("sys.config".to_owned(), Vec::new())];
    };
    let mut changes = changed_keys(&without_noise(programs.from, &old), &without_noise(programs.to, &new));
    if elixir_providers(&old) != elixir_providers(&new) {
        changes.push(ConfigurationChange::Providers);
    }
    if included_files(&old) != included_files(&new) {
        changes.push(ConfigurationChange::Includes);
    }
    changes
}

/// Compares two lists of the form `[{Application, [{Key, Value}]}]`.
pub(super) fn changed_keys(before: &Term, after: &Term) -> Vec<ConfigurationChange> {
    let mut values = BTreeMap::<_, [Option<&Term>; 2]>::new();
    for (side, configuration) in [before, after].into_iter().enumerate() {
        for entry in configuration.as_list().unwrap_or_default() {
            let Some([Term::Atom(application), parameters]) = entry.as_tuple() else { continue };
            for parameter in parameters.as_list().unwrap_or_default() {
                if let Some([key, value]) = parameter.as_tuple() {
                    values.entry((application.as_str(), key.to_string())).or_default()[side] = Some(value);
                }
            }
        }
    }
    // Mix writes the release's version into this key, so it differs between any two releases.
    values.remove(&("elixir", "config_provider_init".to_owned()));
    let mut changes = Vec::new();
    for ((application, key), versions) in values.into_iter().filter(|(_, [old, new])| old != new) {
        let options = match versions {
            [Some(old), Some(new)] => options::differing_in_keywords(old, new),
            _ => Vec::new(),
        };
        let key =
            KeyChange { application: application.to_owned(), key, change: ChangeKind::between(versions) };
        changes.push(ConfigurationChange::Key(key, options));
    }
    changes
}

/// The other files whose names appear in the configuration, with their digests. An include or a provider reads them at boot.
fn referenced_files<'a>(program: &Program<'a>) -> BTreeMap<&'a str, BTreeSet<Digest>> {
    let own_files = || READ_AT_BOOT.into_iter().chain([("sys.config", '%')]);
    let lines =
        Vec::from_iter(own_files().flat_map(|(name, comment)| significant_lines(program, name, comment)));
    let is_separator = |character: char| !character.is_alphanumeric() && !"._-".contains(character);
    let words = BTreeSet::from_iter(lines.iter().flat_map(|line| line.split(is_separator)));
    let mut files = BTreeMap::<_, BTreeSet<_>>::new();
    for entry in program.manifest.entries() {
        let EntryKind::File { digest, .. } = entry.kind else { continue };
        let name = entry.path.file_name();
        let path = entry.path.as_str();
        // OTP adds the extension to the name of an included file.
        let is_referenced =
            name.contains('.') && (words.contains(name) || words.contains(name.trim_end_matches(".config")));
        let is_compared_elsewhere = own_files().any(|(own, _)| own == name)
            || path.contains("/ebin/")
            || path.contains("/priv/static/");
        if is_referenced && !is_compared_elsewhere {
            files.entry(name).or_default().insert(digest);
        }
    }
    files
}

fn included_files(configuration: &Term) -> Vec<String> {
    configuration.as_list().unwrap_or_default().iter().filter_map(Term::as_text).map(String::from).collect()
}

/// The configuration of build tools, which are not part of the release, is full of build paths.
fn without_noise(program: &Program<'_>, configuration: &Term) -> Term {
    let cleaned = |entry: &Term| {
        let application = entry.as_tuple().and_then(|elements| elements.first()?.as_atom());
        let is_shipped = application.is_some_and(|name| program.has_application(name));
        Noise { ignores_directories: !is_shipped, ..program.noise() }.removed(entry)
    };
    Term::List(configuration.as_list().unwrap_or_default().iter().map(cleaned).collect())
}

/// The lines of one of the release's own files, without blank lines and comments. A missing file has none.
fn significant_lines(program: &Program<'_>, name: &str, comment: char) -> Vec<String> {
    let content = program.own_file(name).unwrap_or_default();
    let text = String::from_utf8_lossy(&content);
    // In an Elixir string, a line that starts with `#{` is an interpolation.
    let is_comment = |line: &str| line.starts_with(comment) && !line.starts_with("#{");
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !is_comment(line))
        .map(str::to_owned)
        .collect()
}
