//! Finds the data that an app keeps on its own hosts, and whether those hosts share it.

use super::draft::Draft;
use crate::project::inspect::facts::Facts;

/// Two instances cannot share the files of these.
const LOCAL: [&str; 9] =
    ["cubdb", "ecto_sqlite3", "eleveldb", "esqlite", "exqlite", "memento", "mnesia", "rocksdb", "sqlite3"];

/// These replicate with Raft, and stop working without a majority.
const WITH_QUORUM: [&str; 2] = ["khepri", "ra"];

/// These set up copies of Mnesia tables on every node.
const MNESIA_CLUSTERS: [&str; 3] = ["ekka", "mnesiac", "mria"];

/// A table or a schema on other nodes than this one.
const MNESIA_COPIES: &str = concat!(
    r"\b(?:extra_db_nodes|add_table_copy|MnesiaCache)\b",
    r"|\b(?:(?:ram|disc|disc_only)_copies\b|create_schema\()[^\n]{0,40}?\b(?:Node\.list|[Nn]odes)\b",
);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage<'f> {
    /// Each host has its own data in this database.
    Local(&'f str),
    ReplicatedMnesia,
    /// The hosts share their data through this library, which needs a majority of them.
    Quorum(&'f str),
}

impl<'f> Storage<'f> {
    pub(super) fn of(facts: &'f Facts) -> Option<Self> {
        if let Some(library) = WITH_QUORUM.into_iter().find(|name| facts.uses.contains(*name)) {
            return Some(Self::Quorum(library));
        }
        let is_mnesia = |name: &str| matches!(name, "memento" | "mnesia");
        let mut found = Vec::from_iter(LOCAL.into_iter().filter(|name| facts.uses.contains(*name)));
        found.extend(facts.find("", r"\b(mnesia|dets)[:.](?:open_file|create_table)"));
        let may_have_copies =
            found.iter().any(|name| is_mnesia(name)) && !facts.find("", MNESIA_COPIES).is_empty();
        if !may_have_copies && !facts.uses_any(&MNESIA_CLUSTERS) {
            return found.first().copied().map(Self::Local);
        }
        // Another host can only answer if it has all of the data.
        Some(found.into_iter().find(|name| !is_mnesia(name)).map_or(Self::ReplicatedMnesia, Self::Local))
    }

    pub(super) const fn name(self) -> &'f str {
        match self {
            Self::Local(name) | Self::Quorum(name) => name,
            Self::ReplicatedMnesia => "mnesia",
        }
    }

    pub(super) const fn is_replicated(self) -> bool {
        !matches!(self, Self::Local(_))
    }

    /// The daemon finds out the rest from the running app. But on a single host, replicated Mnesia looks local to it.
    pub(super) fn add(self, draft: &mut Draft) {
        let name = self.name();
        if self == Self::ReplicatedMnesia {
            let line = draft.guess("data = \"replicated\"", "the app copies Mnesia's tables to each host");
            draft.section("[nodes]", &[line]);
        }
        draft.note(match self {
            Self::Local(_) => format!("a host has its own files of {name}, so the app stays on one, and the others forward to it"),
            Self::ReplicatedMnesia | Self::Quorum(_) => format!(
                "{name} copies its data between the hosts. The health check must fail until an instance has caught up, \
                 because a rollout then stops the next one"
            ),
        });
    }
}
