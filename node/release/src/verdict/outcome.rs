//! Whether an upgrade is hot, and the line that says so.

use super::reason::{Reason, RestartCause};
use super::words::{count, first_few};
use crate::function::FunctionId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeVerdict {
    /// Why the upgrade needs a restart, the most specific first. It is hot if there is no reason.
    pub reasons: Vec<Reason>,
    /// What the plan points out, such as the changes that a shipped relup leaves until the next boot.
    pub warnings: Vec<Reason>,
    pub is_shipped: bool,
    /// Rebuilt modules that stay loaded, because replacing them could disturb something and would change nothing.
    pub kept: BTreeSet<String>,
    /// Whether the load waits until no request or job is in the middle of the changed code.
    pub needs_safe_point: bool,
    /// What outlives a hot upgrade. `None` for a relup from appups, and for one that was derived under older rules.
    pub holders: Option<Holders>,
    /// What a hot upgrade does, such as `4 modules`.
    pub summary: Vec<String>,
    pub not_inspected: Vec<String>,
    /// The names in `restart_children` that have no effect, in words. They may be why a reason remains.
    pub unknown_children: Vec<String>,
    /// The value of `safe_modules` that would accept the holders which no VM can look for. It is empty if there are none.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub accepting_modules: BTreeSet<String>,
    /// The functions that have never run, if the verdict relies on that. The load checks them again.
    #[serde(skip)]
    pub unrun: BTreeSet<FunctionId>,
    /// The calls that the boot has only checked or logged. The load repeats them.
    #[serde(skip)]
    pub checks: BTreeSet<Call>,
}

/// A call that has constant arguments and no side effects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Call {
    pub function: FunctionId,
    /// A list in the external term format.
    pub arguments: Vec<u8>,
    /// Whether the result must stay the same. Otherwise the call only has to return.
    pub is_checked: bool,
}

/// The holders that exist and are not renewed, in words.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holders {
    /// The holders that may keep what the old code made.
    pub kept: Vec<String>,
    pub converted: Vec<String>,
    pub accepted: Vec<String>,
}

impl UpgradeVerdict {
    #[must_use]
    pub const fn is_hot(&self) -> bool {
        self.reasons.is_empty()
    }

    /// The verdict in one line, without its first word.
    #[must_use]
    pub fn details(&self) -> String {
        if self.is_hot() { self.details_of_hot() } else { self.details_of_restart() }
    }

    fn details_of_hot(&self) -> String {
        let when = if self.needs_safe_point { ", at a safe point" } else { "" };
        let Holders { kept, converted, accepted } = self.holders.clone().unwrap_or_default();
        let lists = [
            ("keeps state", &kept),
            ("converted", &converted),
            ("accepted", &accepted),
            ("not inspected", &self.not_inspected),
        ];
        let mut parts = vec![self.summary.join(", ") + when];
        for (label, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
            parts.push(format!("{label}: {}", first_few(list, ", ")));
        }
        parts.join("; ")
    }

    fn details_of_restart(&self) -> String {
        let mut parts = Vec::new();
        if let Some(Reason { cause: RestartCause::Stateful { path, .. }, description, .. }) =
            self.reasons.first()
        {
            parts.push(format!("{description} ({})", path.join(" -> ")));
            let others = self.reasons.len() as u64 - 1;
            if others > 0 {
                parts.push(format!("so may {}", count(others, "other holder", "other holders")));
            }
            parts.push("a deploy with --hot would keep that state".to_owned());
            if !self.accepting_modules.is_empty() {
                let names = Vec::from_iter(self.accepting_modules.iter().map(|name| format!("{name:?}")));
                parts.push(format!(
                    "to accept the holders that relupd cannot look for, set safe_modules = [{}] in [upgrade]",
                    names.join(", ")
                ));
            }
        } else {
            parts.push(first_few(self.reasons.iter().map(|reason| &reason.description), "; "));
        }
        if !self.unknown_children.is_empty() {
            parts.push(format!("ignored: {}", first_few(&self.unknown_children, ", ")));
        }
        parts.join("; ")
    }
}

/// `hot: 4 modules, 1 protocol`, or `restart: struct Shop.Cart gained :adds, and 212 processes hold one`.
impl fmt::Display for UpgradeVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", if self.is_hot() { "hot" } else { "restart" }, self.details())
    }
}
