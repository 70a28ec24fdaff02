//! During an overlap an app has two instances on a host, each in a slot with its own port, node name, link and log. The
//! rest of relupd sees only the current slot; the other instance is tracked here until it exits.

use crate::driver::revision::Revision;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Overlaps alternate between the slots. After a reboot the app starts in `A`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Slot {
    #[default]
    A,
    B,
}

impl Slot {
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
        Self::BOTH.into_iter().find(|slot| slot.word() == word)
    }

    /// This slot's Erlang node name, derived from that of slot a (`NAME` or `NAME@HOST`).
    #[must_use]
    pub fn node_name(self, first: &str) -> String {
        let (name, host) = first.split_at(first.find('@').unwrap_or(first.len()));
        format!("{name}{}{host}", self.of(&["", "_b"]))
    }

    /// Selects this slot's element of `[a, b]`.
    pub const fn of<T>(self, both: &[T; 2]) -> &T {
        &both[self as usize]
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// The instance in the slot that is not current.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldInstance {
    /// `None` if the host has no record of it, or if a repair replaces it.
    #[serde(rename = "pair")]
    pub revision: Option<Revision>,
    pub role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Receives new connections while the current instance is being checked.
    Serving,
    /// Finishes its open connections; the current instance receives new ones.
    Draining,
    /// Was asked to stop, or has crashed. It never serves again.
    Ending,
}

impl OldInstance {
    /// Whether it runs this revision and could keep serving.
    #[must_use]
    pub fn still_runs(&self, revision: &Revision) -> bool {
        self.role != Role::Ending && self.revision.as_ref() == Some(revision)
    }
}

/// A host's record of an app's slots. It does not survive a reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slots {
    /// relupd only ever starts the instance in this slot.
    pub current: Slot,
    #[serde(rename = "beside")]
    pub old_instance: Option<OldInstance>,
}

impl Slots {
    /// The slot that receives new connections.
    #[must_use]
    pub fn serving(&self) -> Slot {
        match self.old_instance {
            Some(OldInstance { role: Role::Serving, .. }) => self.current.other(),
            Some(_) | None => self.current,
        }
    }

    /// Makes the other slot current without moving traffic. `running` is the revision in the slot that was current.
    #[must_use]
    pub fn swapped(&self, running: Option<Revision>) -> Self {
        let role = if self.serving() == self.current { Role::Serving } else { Role::Draining };
        Self { current: self.current.other(), old_instance: Some(OldInstance { revision: running, role }) }
    }

    /// Advances the old instance to this role. It never returns to an earlier one.
    #[must_use]
    pub fn with_role(&self, role: Role) -> Self {
        let later = |old_instance: &OldInstance| OldInstance {
            role: if old_instance.role == Role::Ending { Role::Ending } else { role },
            ..old_instance.clone()
        };
        Self { current: self.current, old_instance: self.old_instance.as_ref().map(later) }
    }

    #[must_use]
    pub const fn alone(&self) -> Self {
        Self { current: self.current, old_instance: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::version;

    #[test]
    fn only_a_handover_moves_traffic() {
        let [old, new]: [Revision; 2] = ["0.1.0", "0.2.0"].map(|text| version(text).into());
        let judged = Slots::default().swapped(Some(old.clone()));
        assert_eq!((judged.current, judged.serving()), (Slot::B, Slot::A));
        let given_up = judged.swapped(Some(new.clone()));
        assert_eq!((given_up.current, given_up.serving()), (Slot::A, Slot::A));

        let handed_over = judged.with_role(Role::Draining);
        assert_eq!((handed_over.current, handed_over.serving()), (Slot::B, Slot::B));
        let during_rollback = handed_over.swapped(Some(new));
        assert_eq!((during_rollback.current, during_rollback.serving()), (Slot::A, Slot::B));
        assert_eq!(handed_over.alone(), Slots { current: Slot::B, old_instance: None });
        assert!(handed_over.old_instance.is_some_and(|old_instance| old_instance.still_runs(&old)));
    }

    #[test]
    fn a_stopping_instance_is_not_a_rollback_target() {
        let old: Revision = version("0.1.0").into();
        let ending = Slots::default().swapped(Some(old.clone())).with_role(Role::Ending);
        assert_eq!(ending.with_role(Role::Draining), ending);
        assert!(ending.old_instance.is_some_and(|old_instance| !old_instance.still_runs(&old)));
    }
}
