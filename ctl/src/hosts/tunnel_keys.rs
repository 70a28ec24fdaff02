//! Decides which ssh keys may use the tunnel account. Only root can write them, so they are kept on the hosts and not in
//! the cluster's state. A comment after each key says whose it is, so that a host that has missed a change cannot bring
//! an old key back.

use super::facts::{Facts, Operator};
use std::collections::BTreeSet;
use std::fmt;

/// Followed by the number of times that `--ci-key` was used.
const CI: &str = " ci=";

/// Followed by a name and the time at which that operator was added, because a name can be used again.
const OPERATOR: &str = " operator=";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TunnelKeys {
    generation: u64,
    ci: BTreeSet<String>,
    /// Keys and their owners.
    teammates: BTreeSet<(String, String)>,
}

impl TunnelKeys {
    /// Before 0.5.0, all keys were CI's, and had no comment.
    pub(crate) fn of(host: &Facts) -> Self {
        let mut keys = Self::default();
        for line in host.tunnel.keys.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if let Some((key, owner)) = line.split_once(OPERATOR) {
                keys.teammates.insert((key.to_owned(), owner.to_owned()));
            } else {
                let (key, generation) = line.split_once(CI).unwrap_or((line, ""));
                keys.generation = keys.generation.max(generation.parse().unwrap_or_default());
                keys.ci.insert(key.to_owned());
            }
        }
        keys
    }

    /// What `host` should accept, judging by the cluster's `members`.
    pub(crate) fn wanted(host: &Facts, members: &[&Facts]) -> Self {
        let all = Vec::from_iter(members.iter().map(|member| Self::of(member)));
        // A host that joins may have keys from an earlier cluster.
        let mut wanted = if host.cluster().is_some() { Self::of(host) } else { Self::default() };
        let newest = all.iter().map(|keys| keys.generation).max().unwrap_or_default();
        if wanted.ci.is_empty() || wanted.generation < newest {
            let current = all.iter().filter(|keys| keys.generation == newest && !keys.ci.is_empty());
            wanted.ci =
                current.map(|keys| keys.ci.clone()).reduce(|one, other| &one & &other).unwrap_or_default();
            wanted.generation = newest;
        }
        if let Some(operators) = members.iter().find_map(|member| member.operators.as_ref()) {
            wanted.teammates = all.into_iter().flat_map(|keys| keys.teammates).collect();
            wanted.teammates.retain(|(_, known)| operators.iter().any(|operator| owner(operator) == *known));
        }
        wanted
    }

    pub(crate) fn replace_ci(&mut self, keys: &str) {
        self.generation = self.generation.saturating_add(1);
        self.ci = keys.lines().map(str::to_owned).collect();
    }

    pub(crate) fn add_teammate(&mut self, operator: &Operator, keys: &str) {
        self.teammates.extend(keys.lines().map(|key| (key.to_owned(), owner(operator))));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ci.is_empty() && self.teammates.is_empty()
    }
}

fn owner(operator: &Operator) -> String {
    format!("{}/{}", operator.name, operator.added_at)
}

/// In the format of `authorized_keys`.
impl fmt::Display for TunnelKeys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "# Written by relupctl, which copies these keys to the cluster's other hosts.")?;
        for key in &self.ci {
            writeln!(formatter, "{key}{CI}{}", self.generation)?;
        }
        self.teammates.iter().try_for_each(|(key, owner)| writeln!(formatter, "{key}{OPERATOR}{owner}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::facts::Status;

    /// The keys of the first of these members, and those of a new host.
    fn wanted(files: [&str; 2]) -> [String; 2] {
        let members = files.map(|keys| {
            let mut facts = Facts::default();
            facts.tunnel.keys = keys.to_owned();
            facts.status = Some(Status { cluster_id: "A".into(), ..Status::default() });
            facts.operators = Some(vec![Operator { name: "oncall".into(), added_at: "today".into() }]);
            facts
        });
        [&members[0], &Facts::default()].map(|host| {
            let text = TunnelKeys::wanted(host, &members.each_ref()).to_string();
            Vec::from_iter(text.lines().skip(1)).join(", ")
        })
    }

    #[test]
    fn a_replaced_or_revoked_key_never_spreads() {
        assert_eq!(wanted(["old", "new ci=1"]), ["new ci=1"; 2]);
        assert_eq!(wanted(["", "old"]), ["old ci=0"; 2]);
        assert_eq!(wanted(["one", "other"]), ["one ci=0", ""]);
        let teammates = ["a operator=oncall/yesterday\nb operator=gone/today", "c operator=oncall/today"];
        assert_eq!(wanted(teammates), ["c operator=oncall/today"; 2]);
    }
}
