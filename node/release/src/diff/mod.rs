//! Compares two releases and determines which changes a hot upgrade applies. The comparison uses only the files of
//! both releases, and reports where they are inconclusive.

mod modules;
mod processes;
mod unapplied;

pub use modules::{ModuleChange, Rebuilt};
pub use processes::{Children, PendingChange, SupervisorChange};

use crate::beam::Beam;
use crate::ids::{ApplicationName, ApplicationVersion, Digest, ErtsVersion, ReleaseVersion};
use crate::info::{ReleaseError, ReleaseInfo, content, relup};
use crate::manifest::{EntryKind, Manifest, ManifestEntry};
use crate::relup::{Relup, RelupScript};
use crate::terms::Term;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

#[derive(Clone, Debug, PartialEq)]
pub struct ReleaseDiff {
    pub from: ReleaseVersion,
    pub to: ReleaseVersion,
    /// Both versions of ERTS, if they differ.
    pub erts: Option<(ErtsVersion, ErtsVersion)>,
    pub applications: Vec<ApplicationChange>,
    pub modules: Vec<ModuleChange>,
    /// Changed configuration parameters, without their values.
    pub configuration: Vec<KeyChange>,
    /// Changed files that are evaluated on each host, so their effect is only known there.
    pub evaluated: Vec<&'static str>,
    pub supervisors: Vec<SupervisorChange>,
    /// The instructions for a hot upgrade, if there are any.
    pub script: Option<RelupScript>,
    /// The changes that only take effect at the next restart, one sentence each.
    pub not_applied: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// Only the second release has it.
    Added,
    /// Only the first release has it.
    Removed,
    /// Both releases have it, but it differs.
    Changed,
}

/// An application that was added or removed, or whose version changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplicationChange {
    pub name: ApplicationName,
    pub from: Option<ApplicationVersion>,
    pub to: Option<ApplicationVersion>,
    /// Whether the release starts it rather than just loading it.
    pub is_started: bool,
}

impl ApplicationChange {
    #[must_use]
    pub const fn change(&self) -> ChangeKind {
        match (&self.from, &self.to) {
            (None, _) => ChangeKind::Added,
            (Some(_), None) => ChangeKind::Removed,
            (Some(_), Some(_)) => ChangeKind::Changed,
        }
    }
}

/// One of the two releases, and a way to read its files.
pub struct Side<'m, R> {
    manifest: &'m Manifest,
    read: R,
    info: ReleaseInfo,
    relup: Option<Relup>,
    /// `None` if it cannot be read. A release without a configuration has an empty one.
    configuration: Option<Term>,
}

impl<'m, R: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>> Side<'m, R> {
    /// Reads the files that describe the release. See [`ReleaseInfo::extract`] for `read`.
    pub fn open(manifest: &'m Manifest, mut read: R) -> Result<Self, ReleaseError> {
        let info = ReleaseInfo::extract(manifest, &mut read)?;
        let relup = relup(manifest, &mut read)?;
        let path = format!("releases/{}/sys.config", manifest.version());
        let bytes = content(manifest, &path, &mut read)?;
        let is_completed = manifest.entry(&format!("releases/{}/{TEMPLATE}", manifest.version())).is_some();
        let configuration = match bytes {
            Some(bytes) => crate::terms::consult_one(&bytes).ok(),
            None => (!is_completed).then(|| Term::List(Vec::new())),
        };
        Ok(Self { manifest, read, info, relup, configuration })
    }

    fn versions(&self) -> BTreeMap<ApplicationName, ApplicationVersion> {
        self.info.applications.iter().map(|one| (one.name.clone(), one.version.clone())).collect()
    }

    /// A file in the release's own directory, `releases/VSN`.
    fn own_file(&self, name: &str) -> Option<&'m ManifestEntry> {
        self.manifest.entry(&format!("releases/{}/{name}", self.info.version))
    }

    fn beam(&mut self, entry: &ManifestEntry) -> Result<Option<Beam>, ReleaseError> {
        let content = (self.read)(entry)
            .map_err(|source| ReleaseError::Content { path: entry.path.to_string(), source })?;
        Ok(Beam::parse(&content).ok())
    }
}

impl ReleaseDiff {
    /// Compares two versions of a release.
    pub fn between<A, B>(from: &mut Side<'_, A>, to: &mut Side<'_, B>) -> Result<Self, ReleaseError>
    where
        A: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
        B: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    {
        let script = script(from.relup.as_ref(), to.relup.as_ref(), &from.info.version, &to.info.version);
        let compared = modules::compare(from, to, script.as_ref())?;
        let supervisors = processes::changed_supervisors(&compared, |name| {
            modules::can_be_child(from, to, &compared, name)
        });
        let mut diff = Self {
            from: from.info.version.clone(),
            to: to.info.version.clone(),
            erts: (from.info.erts != to.info.erts).then(|| (from.info.erts.clone(), to.info.erts.clone())),
            applications: applications(&from.info, &to.info),
            supervisors,
            modules: compared.into_iter().map(|compared| compared.change).collect(),
            configuration: compare_parameters(from.configuration.as_ref(), to.configuration.as_ref()),
            evaluated: evaluated_files(from, to),
            script,
            not_applied: Vec::new(),
        };
        diff.not_applied = unapplied::list(&diff, from, to);
        Ok(diff)
    }

    /// Whether a comparison reads this file. `others` are the contents of the other release.
    #[must_use]
    pub fn needs_file(entry: &ManifestEntry, others: &BTreeMap<Digest, u64>) -> bool {
        let path = entry.path.as_str();
        let is_new = matches!(&entry.kind, EntryKind::File { digest, .. } if !others.contains_key(digest));
        path.starts_with("releases/") || (is_new && path.ends_with(".beam"))
    }

    /// The processes that a restart would start or stop, and a hot upgrade does not.
    #[must_use]
    pub fn pending_changes(&self) -> Vec<PendingChange> {
        let hot = self.script.as_ref().filter(|script| !script.restarts_emulator());
        hot.map(|script| processes::pending_changes(self, script)).unwrap_or_default()
    }

    /// The applications that a hot upgrade stops and starts again.
    #[must_use]
    pub fn restarted_applications(&self) -> Vec<&str> {
        let hot = self.script.as_ref().filter(|script| !script.restarts_emulator());
        hot.map(|script| processes::restarted(self, script)).unwrap_or_default()
    }
}

/// The script that the release handler would use: the upgrade in the target's relup, or else the downgrade in the
/// current release's relup.
fn script(
    current: Option<&Relup>,
    target: Option<&Relup>,
    from: &ReleaseVersion,
    to: &ReleaseVersion,
) -> Option<RelupScript> {
    let up = target.and_then(|relup| relup.up_from(from));
    up.or_else(|| current.and_then(|relup| relup.down_to(to))).cloned()
}

fn applications(from: &ReleaseInfo, to: &ReleaseInfo) -> Vec<ApplicationChange> {
    let version = |of: &ReleaseInfo, name: &ApplicationName| {
        of.applications.iter().find(|one| one.name == *name).map(|one| one.version.clone())
    };
    let names: BTreeSet<_> = from.applications.iter().chain(&to.applications).map(|one| &one.name).collect();
    let change = |name: &ApplicationName| ApplicationChange {
        name: name.clone(),
        from: version(from, name),
        to: version(to, name),
        is_started: from.permanent.contains(name) || to.permanent.contains(name),
    };
    names.into_iter().map(change).filter(|change| change.from != change.to).collect()
}

/// Whether both releases have the same file, or neither has it.
fn same(one: Option<&ManifestEntry>, other: Option<&ManifestEntry>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => same_content(one, other),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}

/// Whether two entries have the same content. Permissions are ignored.
fn same_content(one: &ManifestEntry, other: &ManifestEntry) -> bool {
    match (&one.kind, &other.kind) {
        (EntryKind::File { digest, .. }, EntryKind::File { digest: other, .. }) => digest == other,
        (one, other) => one == other,
    }
}

/// Files in the release's own directory that each host evaluates: mix's `runtime.exs`, and relx's template.
const EVALUATED: [&str; 2] = ["runtime.exs", TEMPLATE];

/// The relx start script renders `sys.config` from this file.
const TEMPLATE: &str = "sys.config.src";

/// A changed parameter of the system configuration. Values are compared but never shown, since they may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    pub application: String,
    pub key: String,
    pub change: ChangeKind,
}

/// Returns no changes if either configuration is unreadable, because unreadable does not mean empty.
fn compare_parameters(from: Option<&Term>, to: Option<&Term>) -> Vec<KeyChange> {
    let (Some(from), Some(to)) = (from, to) else { return Vec::new() };
    let (from, to) = (parameters(from), parameters(to));
    let mut keys: Vec<_> = from.keys().chain(to.keys()).collect();
    keys.sort();
    keys.dedup();
    let change = |key: &&(String, String)| match (from.get(*key), to.get(*key)) {
        (Some(one), Some(other)) => (one != other).then_some(ChangeKind::Changed),
        (Some(_), None) => Some(ChangeKind::Removed),
        (None, _) => Some(ChangeKind::Added),
    };
    keys.into_iter()
        .filter_map(|key| {
            let change = change(&key)?;
            Some(KeyChange { application: key.0.clone(), key: key.1.clone(), change })
        })
        .collect()
}

/// Lists the changed files that only a host can evaluate, or that could not be read here.
fn evaluated_files<A, B>(from: &Side<'_, A>, to: &Side<'_, B>) -> Vec<&'static str>
where
    A: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
    B: FnMut(&ManifestEntry) -> io::Result<Vec<u8>>,
{
    let is_read = from.configuration.is_some() && to.configuration.is_some();
    let unread = (!is_read).then_some("sys.config");
    EVALUATED.into_iter().chain(unread).filter(|name| !same(from.own_file(name), to.own_file(name))).collect()
}

fn parameters(configuration: &Term) -> BTreeMap<(String, String), &Term> {
    let mut found = BTreeMap::new();
    for entry in configuration.as_list().unwrap_or_default() {
        let Some([application, parameters]) = entry.as_tuple() else { continue };
        for parameter in parameters.as_list().unwrap_or_default() {
            if let (Some(application), Some([key, value])) = (application.as_atom(), parameter.as_tuple()) {
                found.insert((application.to_owned(), key.to_string()), value);
            }
        }
    }
    // Mix writes the release's version into this key, so it differs between any two releases.
    found.remove(&("elixir".to_owned(), "config_provider_init".to_owned()));
    found
}
