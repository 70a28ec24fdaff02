//! An app may have two lives on a host while it restarts: two VMs, each with its own port, name, link and log. Everything
//! else in relupd looks at the current life. The other one stands beside it until it has ended.

use crate::driver::Pair;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Overlapping restarts use them by turns. A host boots into `A`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Life {
    #[default]
    A,
    B,
}

impl Life {
    pub const BOTH: [Self; 2] = [Self::A, Self::B];

    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }

    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::A => "a",
            Self::B => "b",
        }
    }

    #[must_use]
    pub fn of_word(word: &str) -> Option<Self> {
        Self::BOTH.into_iter().find(|life| life.word() == word)
    }

    /// Its name as an Erlang node, from `NAME` or `NAME@HOST`, which is that of life a.
    #[must_use]
    pub fn node_name(self, first: &str) -> String {
        let (name, host) = first.split_at(first.find('@').unwrap_or(first.len()));
        format!("{name}{}{host}", self.of(&["", "_b"]))
    }

    /// Its own of two things, which are given in the order a, b.
    pub const fn of<T>(self, both: &[T; 2]) -> &T {
        &both[self as usize]
    }
}

impl fmt::Display for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// The life beside the current one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beside {
    /// What it runs. `None` if the host has no record of it.
    pub pair: Option<Pair>,
    pub role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// It gets the new connections, while the current life is judged.
    Serving,
    /// The current life gets the new connections. This one finishes those that it has.
    Draining,
    /// It was told to stop, or has died. It never serves again.
    Ending,
}

impl Beside {
    /// Whether it runs this pair, and could go on with it.
    #[must_use]
    pub fn still_runs(&self, pair: &Pair) -> bool {
        self.role != Role::Ending && self.pair.as_ref() == Some(pair)
    }
}

/// A host's record of an app's lives. It does not survive a reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lives {
    /// Only this one is ever started.
    pub current: Life,
    pub beside: Option<Beside>,
}

impl Lives {
    /// The life that gets new connections.
    #[must_use]
    pub fn serving(&self) -> Life {
        match self.beside {
            Some(Beside { role: Role::Serving, .. }) => self.current.other(),
            Some(_) | None => self.current,
        }
    }

    /// The other life becomes the current one; `running` is what this one runs. The same life serves as before.
    #[must_use]
    pub fn swapped(&self, running: Option<Pair>) -> Self {
        let role = if self.serving() == self.current { Role::Serving } else { Role::Draining };
        Self { current: self.current.other(), beside: Some(Beside { pair: running, role }) }
    }

    /// The life beside has come this far. It never goes back to an earlier role.
    #[must_use]
    pub fn with_role(&self, role: Role) -> Self {
        let later = |beside: &Beside| Beside {
            role: if beside.role == Role::Ending { Role::Ending } else { role },
            ..beside.clone()
        };
        Self { current: self.current, beside: self.beside.as_ref().map(later) }
    }

    #[must_use]
    pub const fn alone(&self) -> Self {
        Self { current: self.current, beside: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::version;

    #[test]
    fn only_a_hand_over_changes_who_serves() {
        let [old, new]: [Pair; 2] = ["0.1.0", "0.2.0"].map(|text| version(text).into());
        let judged = Lives::default().swapped(Some(old.clone()));
        assert_eq!((judged.current, judged.serving()), (Life::B, Life::A));
        let given_up = judged.swapped(Some(new.clone()));
        assert_eq!((given_up.current, given_up.serving()), (Life::A, Life::A));

        let handed_over = judged.with_role(Role::Draining);
        assert_eq!((handed_over.current, handed_over.serving()), (Life::B, Life::B));
        let on_the_way_back = handed_over.swapped(Some(new));
        assert_eq!((on_the_way_back.current, on_the_way_back.serving()), (Life::A, Life::B));
        assert_eq!(handed_over.alone(), Lives { current: Life::B, beside: None });
        assert!(handed_over.beside.is_some_and(|beside| beside.still_runs(&old)));
    }

    #[test]
    fn a_life_that_was_told_to_stop_is_no_way_back() {
        let old: Pair = version("0.1.0").into();
        let ending = Lives::default().swapped(Some(old.clone())).with_role(Role::Ending);
        assert_eq!(ending.with_role(Role::Draining), ending);
        assert!(ending.beside.is_some_and(|beside| !beside.still_runs(&old)));
    }
}
