//! Compares two releases and determines which changes a hot upgrade applies. The comparison uses only the files of
//! both releases, and reports where they are inconclusive.

mod modules;
mod processes;
pub(crate) mod side;
pub(crate) mod summary;
mod unapplied;

pub use modules::{ModuleChange, Rebuilt};
pub use processes::PendingChange;
pub use summary::{Children, KeyChange, ReleaseDiff, SupervisorChange};

use crate::ids::{ApplicationName, Digest, ReleaseVersion};
use crate::info::{ReleaseError, ReleaseInfo};
use crate::manifest::{EntryKind, ManifestEntry};
use crate::relup::{Relup, RelupScript};
use crate::terms::Term;
pub use side::{ApplicationChange, ChangeKind, Side};
use side::{TEMPLATE, same};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The script that the release handler would use: the upgrade in the target's relup, or else the downgrade in the
/// current release's relup.
pub(crate) fn script(
    current: Option<&Relup>,
    target: Option<&Relup>,
    from: &ReleaseVersion,
    to: &ReleaseVersion,
) -> Option<RelupScript> {
    let up = target.and_then(|relup| relup.up_from(from));
    up.or_else(|| current.and_then(|relup| relup.down_to(to))).cloned()
}

pub(crate) fn applications(from: &ReleaseInfo, to: &ReleaseInfo) -> Vec<ApplicationChange> {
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

/// Files in the release's own directory that each host evaluates: mix's `runtime.exs`, and relx's template.
const EVALUATED: [&str; 2] = ["runtime.exs", TEMPLATE];

/// Returns no changes if either configuration is unreadable, because unreadable does not mean empty.
pub(crate) fn compare_parameters(from: Option<&Term>, to: Option<&Term>) -> Vec<KeyChange> {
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
pub(crate) fn evaluated_files<A, B>(from: &Side<'_, A>, to: &Side<'_, B>) -> Vec<&'static str>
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
            restart: None,
        };
        diff.not_applied = unapplied::list(&diff, from, to);
        diff.restart = unapplied::restart(&diff, from, to);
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
