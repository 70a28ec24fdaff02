//! When the leader checks where a listed name points. It keeps the schedule in memory, so a check that finds nothing new
//! writes nothing.

use super::orders;
use crate::clock::Monotonic;
use crate::ids::Digest;
use crate::state::app::App;
use crate::state::app::listed::DnsState;
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// The proxies learn a new name at the same time as the leader, and need a moment to load it.
const BEFORE_FIRST: Duration = Duration::from_secs(2);

const FIRST_PAUSE: Duration = Duration::from_secs(15);
const LONGEST_PAUSE: Duration = Duration::from_mins(5);

/// Names that need no certificate take turns, so 5,000 of them are checked within a day.
const TURN: Duration = Duration::from_secs(15);
const PAUSE_WHEN_CERTIFIED: Duration = Duration::from_hours(6);

/// How many names are checked at once.
const BATCH: usize = 32;

/// The checks of one app's names.
#[derive(Default)]
pub struct CheckSchedule {
    /// When each name that waits for its DNS record was last checked or first seen, and how many checks it has had.
    waiting: BTreeMap<String, (Monotonic, u32)>,
    /// The value of `refreshes` that the schedule has acted on.
    refreshes: u64,
    /// The last name whose turn it was, and when the next turn is.
    turn: (String, Monotonic),
}

#[derive(Debug, PartialEq, Eq)]
pub struct DueChecks {
    pub names: Vec<String>,
    /// How long nothing more is due, unless the list changes.
    pub pause: Duration,
}

impl CheckSchedule {
    /// Returns the names to check now, new ones first, and counts them as checked.
    pub fn take_due(&mut self, app: &App, now: Monotonic, wall: Timestamp) -> DueChecks {
        let Some(acme) = orders::acme(app) else { return DueChecks { names: Vec::new(), pause: TURN } };
        if std::mem::replace(&mut self.refreshes, app.listed.refreshes) != app.listed.refreshes {
            self.waiting.clear();
        }
        let ca = Digest::of(acme.directory.as_bytes());
        let waits = |name: &str| {
            app.listed.names.get(name).is_some_and(|known| {
                known.dns == DnsState::Unchecked
                    || (known.dns != DnsState::Ready && orders::needs_certificate(app, ca, name, known, wall))
            })
        };
        self.waiting.retain(|name, _| waits(name));
        for (name, known) in app.listed.names.iter().filter(|(_, known)| known.dns != DnsState::Ready) {
            if !self.waiting.contains_key(name) && waits(name) {
                // An earlier leader has checked it, or an operator has asked for another check.
                let entry = if known.dns == DnsState::Unchecked { (now, 0) } else { (now, u32::MAX) };
                self.waiting.insert(name.clone(), entry);
            }
        }
        let mut due = self.take_waiting(now);
        due.names.extend(self.take_turn(app, now));
        due
    }

    fn take_waiting(&mut self, now: Monotonic) -> DueChecks {
        let waiting = self.waiting.len();
        let left =
            |(at, checks): (Monotonic, u32)| pause_after(checks, waiting).saturating_sub(now.since(at));
        let mut due = Vec::from_iter(self.waiting.iter_mut().filter(|(_, entry)| left(**entry).is_zero()));
        due.sort_by_key(|(_, (at, checks))| (*checks, std::cmp::Reverse(*at)));
        let mut names = Vec::new();
        for (name, entry) in due.into_iter().take(BATCH) {
            *entry = (now, entry.1.checked_add(1).unwrap_or(2));
            names.push(name.clone());
        }
        DueChecks { names, pause: self.waiting.values().copied().map(left).fold(TURN, Duration::min) }
    }

    /// Each of these checks also asks the CA whether to renew early.
    fn take_turn(&mut self, app: &App, now: Monotonic) -> Option<String> {
        if now < self.turn.1 {
            return None;
        }
        let names = &app.listed.names;
        let mut later =
            names.range(self.turn.0.clone()..).map(|(name, _)| name).filter(|name| **name != self.turn.0);
        let name = later.next().or_else(|| names.keys().next())?;
        let share = PAUSE_WHEN_CERTIFIED / u32::try_from(names.len()).unwrap_or(u32::MAX);
        self.turn = (name.clone(), now + share.max(TURN));
        Some(name.clone()).filter(|name| !self.waiting.contains_key(name))
    }
}

/// The pause after this many checks of a name. With many waiting names, the pauses grow so that they share one check a
/// second. `u32::MAX` stands for a name that is due at once, but after new ones.
fn pause_after(checks: u32, waiting: usize) -> Duration {
    match checks {
        u32::MAX => Duration::ZERO,
        0 => BEFORE_FIRST,
        1 => FIRST_PAUSE,
        _ => {
            let own = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(checks - 1)).min(LONGEST_PAUSE);
            own.max(Duration::from_secs(waiting as u64))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_names_are_checked_within_minutes_and_thousands_share_one_check_a_second() {
        assert_eq!(
            [0, 1, 2, 3, 6, 900].map(|checks| pause_after(checks, 3).as_secs()),
            [2, 15, 30, 60, 300, 300]
        );
        assert_eq!([1, 2, 900].map(|checks| pause_after(checks, 5_000).as_secs()), [15, 5_000, 5_000]);
    }
}
