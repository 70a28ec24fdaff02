//! The catalog of releases.

mod rebuilds;

use crate::driver::Revision;
use crate::ids::{AppName, Digest, NodeId, PlanId, ReleaseName, ReleaseVersion, SettingsId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Identifies a release by name, version and content.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReleaseId {
    /// As in its `.rel` file.
    pub name: ReleaseName,
    pub version: ReleaseVersion,
    /// Digest of its manifest, which covers every byte.
    pub manifest: Digest,
}

impl fmt::Display for ReleaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ({})", self.name, self.version, self.manifest.short())
    }
}

/// A release plus its settings. A rollout moves each node from one revision to another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RevisionId {
    pub name: ReleaseName,
    pub version: ReleaseVersion,
    pub manifest: Digest,
    #[serde(default, skip_serializing_if = "SettingsId::is_unnumbered")]
    pub settings: SettingsId,
}

impl RevisionId {
    #[must_use]
    pub fn release(&self) -> ReleaseId {
        let Self { name, version, manifest, settings: _ } = self.clone();
        ReleaseId { name, version, manifest }
    }

    /// The revision as hosts identify it, without the release name and manifest.
    #[must_use]
    pub fn revision(&self) -> Revision {
        Revision { version: self.version.clone(), settings: self.settings }
    }

    #[must_use]
    pub fn is_of(&self, release: &ReleaseId) -> bool {
        self.manifest == release.manifest && self.version == release.version && self.name == release.name
    }
}

impl ReleaseId {
    #[must_use]
    pub fn with(&self, settings: SettingsId) -> RevisionId {
        let Self { name, version, manifest } = self.clone();
        RevisionId { name, version, manifest, settings }
    }
}

impl fmt::Display for RevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.release().fmt(f)
    }
}

/// The metadata that planning needs, so that it does not have to open the release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRecord {
    pub id: ReleaseId,
    /// `None` if the release contains no ERTS.
    pub erts: Option<String>,
    /// As `name-version`.
    pub applications: Vec<String>,
    /// Versions that its relup upgrades from.
    pub hot_up_from: BTreeSet<ReleaseVersion>,
    /// Versions that its relup downgrades to.
    pub hot_down_to: BTreeSet<ReleaseVersion>,
    /// Unpacked size in bytes.
    pub size: u64,
    pub files: u64,
    pub pushed_by: String,
    pub pushed_at: Timestamp,
    /// Set if the cluster generated the release's relup.
    #[serde(default)]
    pub made_from: Option<Box<MadeFrom>>,
    /// Whether a rollout has installed it, after which its content cannot change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_run: bool,
    #[serde(default, skip_serializing_if = "Attachments::is_empty")]
    pub attachments: Attachments,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<Origin>>,
    /// The only apps that may run it, if a key that is limited to them has pushed it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub only_for: BTreeSet<AppName>,
}

/// What a release was built from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The version in its files.
    pub built_as: ReleaseVersion,
    /// The same for every build of the same source.
    pub content: Digest,
    pub commit: Option<Commit>,
}

/// A git commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub id: String,
    pub subject: String,
    pub author: String,
    /// Whether the checkout had uncommitted changes.
    pub is_dirty: bool,
}

/// What is stored beside a release, each as the digest of a manifest of its own. The release's files stay as they are,
/// so it can gain attachments while it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachments {
    /// What its build directory showed when it was pushed.
    pub build: Option<Digest>,
    /// The relups that were derived from other versions to this one.
    pub relups: BTreeMap<ReleaseVersion, Digest>,
}

impl Attachments {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attachment {
    Build(Digest),
    Relup { from: ReleaseId, content: Digest },
}

/// Origin of a release with a generated relup. All other files are as they were pushed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MadeFrom {
    /// The manifest that this release replaced.
    pub replaces: Digest,
    /// The manifest as pushed.
    pub pushed: Digest,
    /// The versions that the relup covers.
    pub versions: BTreeSet<ReleaseVersion>,
}

impl ReleaseRecord {
    /// Whether the app may run it, provided that its spec names this release.
    #[must_use]
    pub fn is_for(&self, app: &AppName) -> bool {
        self.only_for.is_empty() || self.only_for.contains(app)
    }

    /// Whether no other app than these can ever run it.
    #[must_use]
    pub fn is_only_for(&self, apps: &BTreeSet<AppName>) -> bool {
        !self.only_for.is_empty() && self.only_for.is_subset(apps)
    }

    /// The version of one of its applications.
    #[must_use]
    pub fn library(&self, name: &str) -> Option<&str> {
        self.applications.iter().find_map(|known| known.strip_prefix(name)?.strip_prefix('-'))
    }

    /// The version to order it by: a commit that was added to it says nothing about order.
    #[must_use]
    pub fn built_as(&self) -> &ReleaseVersion {
        self.origin.as_ref().map_or(&self.id.version, |origin| &origin.built_as)
    }

    /// The manifest as pushed, before the cluster generated any relup.
    #[must_use]
    pub fn pushed_manifest(&self) -> Digest {
        self.made_from.as_ref().map_or(self.id.manifest, |made| made.pushed)
    }
}

/// The record of a removed release. Hosts delete only releases that have one, never those that the cluster merely does
/// not know, because the cluster may have been restored from an older backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedRelease {
    /// Its manifest as pushed, if it has run. A VM may still use those files, so the version's content stays fixed.
    pub ran_as: Option<Digest>,
}

/// Why an app needs a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Need {
    /// It is running, or is the source or target of a rollout.
    Use { node: Option<NodeId> },
    /// It is a rollback target.
    #[serde(rename = "WayBack")]
    Rollback,
    /// It is the target of a plan that can still be started.
    Plan(PlanId),
}

#[cfg(test)]
mod tests {
    use crate::samples::release;

    #[test]
    fn a_release_is_displayed_with_a_short_digest() {
        let release = release("0.2.0");
        assert_eq!(release.to_string(), format!("shop 0.2.0 ({})", release.manifest.short()));
    }
}
