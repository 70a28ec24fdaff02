//! The kinds of risks, with their names and the flags that accept them. `docs/reference/risks.md` has the same table.

use crate::Message;

pub const ALLOW_DOWNTIME: &str = "--allow-downtime";
pub const ALLOW_PUBLIC: &str = "--allow-public";
pub const FORCE: &str = "--force";
pub const RESTORE_SECRETS: &str = "--restore-secrets";
pub const RETRY: &str = "--retry";
pub const SKIP_NODE: &str = "--skip-node";
pub const TO: &str = "--to";

/// Declares the enum from its table, so that no kind can be missing from `ALL`.
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal, $flag:ident;)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum RiskKind {
            $($(#[$doc])* $kind,)+
        }

        impl RiskKind {
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// Its name in JSON and in the API, which never changes.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)+
                }
            }

            /// The flag that accepts it.
            #[must_use]
            pub const fn flag(self) -> &'static str {
                match self {
                    $(Self::$kind => $flag,)+
                }
            }
        }
    };
}

kinds! {
    /// A private site becomes public. It has a flag of its own, so that no other consent opens a site.
    PublicSite = "public-site", ALLOW_PUBLIC;
    /// A spec loses a domain or a key that somebody else added.
    OverwritesSpec = "overwrites-spec", FORCE;
    /// A deploy replaces changes that somebody else has deployed but not committed.
    UncommittedWork = "uncommitted-work", FORCE;
    /// Somebody else changed the app while the deploy was building or asking.
    ConcurrentChange = "concurrent-change", FORCE;
    /// The commit is a strict ancestor of the deployed one.
    OlderCommit = "older-commit", FORCE;
    /// The release has failed, or a person has rolled it back.
    FailedRelease = "failed-release", RETRY;
    /// A release has new migrations, and the spec has no task.
    MissingTask = "missing-task", FORCE;
    /// A task of `--local` may reach a real database.
    RemoteHost = "remote-host", FORCE;
    /// Phoenix would refuse the websockets of LiveViews on a domain.
    PhoenixOrigin = "phoenix-origin", FORCE;
    /// An adopted app restarts without variables that it has now.
    DropsVariables = "drops-variables", FORCE;
    /// The last deploy has failed, so a rollback removes the good revision before it.
    AlreadyRolledBack = "already-rolled-back", TO;
    /// An earlier release meets a migrated database.
    CrossesMigration = "crosses-migration", FORCE;
    /// A rollback brings back earlier values of secrets.
    RestoresSecrets = "restores-secrets", RESTORE_SECRETS;
    /// A rollout leaves out a host that may still be serving.
    UnreachableHost = "unreachable-host", SKIP_NODE;
    /// An app goes down, or below its `min_healthy`.
    Downtime = "downtime", ALLOW_DOWNTIME;
    /// An app loses the host with its data, or gets hosts that may lack it.
    LocalData = "local-data", FORCE;
    /// An app with `instances = 1` moves away from a host that may still be running it.
    SecondInstance = "second-instance", FORCE;
    /// A hot upgrade may keep old state, and the spec has not decided whether that is better than a restart.
    KeepsState = "keeps-state", FORCE;
    /// The default of `keep` deletes releases from before format 16.
    RemovesReleases = "removes-releases", FORCE;
    /// The default of `distribution.mode` connects VMs that were separate.
    JoinsVms = "joins-vms", FORCE;
    /// A release has files that git ignores.
    IgnoredFiles = "ignored-files", FORCE;
    /// The app would not get the value that the spec or a secret gives a variable.
    ShadowedVariable = "shadowed-variable", FORCE;
    /// Too few voters would be left.
    CostsQuorum = "costs-quorum", FORCE;
    /// A file of secrets is named after another environment.
    WrongEnvironment = "wrong-environment", FORCE;
    /// An upgrade of relupd raises the format, which cannot be undone.
    RaisesFormat = "raises-format", FORCE;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Risk {
    pub kind: RiskKind,
    /// The harm. Its hints say how to avoid it.
    pub what: Message,
    /// The kind's flag as it has to be typed, with any values.
    pub flags: String,
}

impl Risk {
    pub fn new(kind: RiskKind, what: impl Into<Message>) -> Self {
        Self { kind, what: what.into(), flags: kind.flag().to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_risk_with_its_flag() {
        let page = include_str!("../../../../docs/reference/risks.md");
        let rows = page.lines().filter_map(|line| {
            let cells = Vec::from_iter(line.strip_prefix("| `")?.split('|'));
            Some((cells[0].split('`').next()?, cells[2].split(['`', ' ']).find(|word| !word.is_empty())?))
        });
        let kinds = RiskKind::ALL.iter().map(|kind| (kind.name(), kind.flag()));
        assert_eq!(Vec::from_iter(rows), Vec::from_iter(kinds));
    }
}
