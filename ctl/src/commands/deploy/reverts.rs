//! Tells from the checkout's history whether a deploy undoes somebody's change to the spec.
//!
//! The daemon knows who wrote an entry, but not whether the deployer has seen it. A commit that removes an entry does so
//! on purpose, while a spec that never had it is only out of date.

use crate::project::Project;
use crate::project::git::Git;
use relupd_core::risk::{LostEntry, Risk};
use relupd_core::spec::ExplicitRefusals;
use relupd_proto::api::v1;
use std::collections::BTreeSet;

/// Each version of the spec costs a call of git.
const MAX_VERSIONS: &str = "--max-count=100";

/// The names and values of entries.
type Entries = BTreeSet<(String, String)>;

/// What the versions of the spec in a repository have had.
#[derive(Default)]
struct History {
    /// In the commits from the deployed one up to this checkout's.
    own: Entries,
    /// In the commits that this checkout does not include.
    elsewhere: Entries,
    /// Without the whole history, another value cannot be told from an old one.
    is_complete: bool,
}

/// `lost` has the entries of the cluster's spec that this deploy drops or changes.
pub(super) fn risk(
    project: &Project,
    environment: Option<&str>,
    deployed: Option<&v1::Commit>,
    lost: &[LostEntry],
) -> Option<Risk> {
    if lost.is_empty() {
        return None;
    }
    let history = History::read(project, environment, deployed);
    Risk::overwrites_spec(lost.iter().filter(|entry| history.is_undone(entry)))
}

impl History {
    fn read(project: &Project, environment: Option<&str>, deployed: Option<&v1::Commit>) -> Self {
        let git = Git(project.directory());
        let file = format!(":(literal){}", project.path.file_name().unwrap_or_default().display());
        // Outside a repository, there is no history.
        let commits = |range: &[&str]| {
            git.run(&[&["rev-list", MAX_VERSIONS], range, &["--", &file]].concat()).unwrap_or_default()
        };
        let entries = |commits: &str| -> Entries {
            let specs = commits.lines().filter_map(|id| project.at_commit(id)?.select(environment).ok());
            let entries = specs.flat_map(|mut selected| {
                selected.spec.upgrade.explicit = ExplicitRefusals::in_text(&selected.text);
                selected.spec.entries()
            });
            entries.collect()
        };
        let own = match deployed.and_then(|deployed| git.merge_base(&deployed.id)) {
            Some(base) => format!("{base}\n{}", commits(&["--full-history", &format!("{base}..HEAD")])),
            None => commits(&["--full-history", "HEAD"]),
        };
        let own = entries(&own);
        let elsewhere = entries(&commits(&["--branches", "--remotes", "--not", "HEAD"]));
        Self { is_complete: !own.is_empty() && !git.is_shallow(), own, elsewhere }
    }

    /// People share a key in CI, so an entry of another commit counts even if the caller has deployed it.
    fn is_undone(&self, entry: &LostEntry) -> bool {
        let written = (entry.name.clone(), entry.value.clone());
        let is_foreign = entry.by.is_some() || self.elsewhere.contains(&written);
        is_foreign && !self.own.contains(&written) && (entry.is_dropped || self.is_complete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_checkout_has_never_had_is_undone() {
        let entries = |value: &str| Entries::from([("keep".to_owned(), value.to_owned())]);
        let history = History { own: entries("1"), elsewhere: entries("2"), is_complete: true };
        let lost = |value: &str, by: Option<&str>, is_dropped| LostEntry {
            name: "keep".to_owned(),
            value: value.to_owned(),
            is_dropped,
            by: by.map(str::to_owned),
        };
        assert!(!history.is_undone(&lost("1", Some("ann"), true)), "a commit has removed it");
        assert!(history.is_undone(&lost("2", None, true)), "a later commit has added it");
        assert!(!history.is_undone(&lost("3", None, true)), "the caller has tried it out");
        assert!(history.is_undone(&lost("3", Some("ann"), false)));
        assert!(!History::default().is_undone(&lost("3", Some("ann"), false)));
        assert!(History::default().is_undone(&lost("3", Some("ann"), true)));
    }
}
