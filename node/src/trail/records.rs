//! Decides which accesses share a record, and which records are kept. Each action has its own limits, and within them
//! an actor's flood costs only that actor's records.

use jiff::Timestamp;
use relupd_core::clock::Monotonic;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The limit on one actor's open records for an action. Further accesses are counted without their details.
const OPEN_PER_ACTOR: usize = 20;

/// The limit on all open records for an action. Further accesses are counted without their actors. With two lines for
/// each record, this stays far below journald's default limit of 10,000 lines in 30 seconds.
const OPEN_PER_ACTION: usize = 200;

/// The number of closed records that are kept for each action.
const KEPT: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    Refused,
    /// Anyone who reaches the API's port can cause this, so it does not share the limits of `Refused`.
    RefusedCertificate,
    Backup,
    ReadLog,
    ReadRequestLog,
    ReadFailedRequests,
    ReadDump,
}

impl Action {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::RefusedCertificate => "refused-certificate",
            Self::Backup => "backup",
            Self::ReadLog => "read-log",
            Self::ReadRequestLog => "read-request-log",
            Self::ReadFailedRequests => "read-failed-requests",
            Self::ReadDump => "read-dump",
        }
    }

    const fn text(self) -> &'static str {
        match self {
            Self::Refused => "request refused",
            Self::RefusedCertificate => "certificate refused",
            Self::Backup => "backup taken",
            Self::ReadLog => "log read",
            Self::ReadRequestLog => "request log read",
            Self::ReadFailedRequests => "failed requests read",
            Self::ReadDump => "crash dump read",
        }
    }
}

/// Who did or tried what. It never has the content of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Access {
    pub(crate) actor: String,
    pub(crate) action: Action,
    pub(crate) app: Option<String>,
    pub(crate) detail: Option<String>,
}

impl Access {
    pub(super) fn text(&self) -> String {
        let action = self.action.text();
        self.detail.as_ref().map_or_else(|| action.to_owned(), |detail| format!("{action}: {detail}"))
    }
}

/// An access and its repetitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) access: Access,
    pub(super) at: Timestamp,
    pub(super) last_at: Timestamp,
    pub(super) count: u64,
    /// An open record counts repetitions.
    #[serde(skip)]
    open_since: Option<Monotonic>,
}

pub(super) struct Records {
    /// Oldest first.
    all: Vec<Record>,
    /// Whether a record was opened or closed since the file was written.
    pub(super) is_unsaved: bool,
}

impl Records {
    pub(super) const fn new(all: Vec<Record>) -> Self {
        Self { all, is_unsaved: false }
    }

    pub(super) fn all(&self) -> &[Record] {
        &self.all
    }

    pub(super) fn has_open(&self) -> bool {
        self.all.iter().any(|record| record.open_since.is_some())
    }

    fn open_record(&mut self, access: &Access) -> Option<&mut Record> {
        self.all.iter_mut().rfind(|record| record.open_since.is_some() && record.access == *access)
    }

    /// Returns the record if this access has opened one.
    pub(super) fn add(&mut self, access: Access, at: Timestamp, now: Monotonic) -> Option<Record> {
        let access = if self.open_record(&access).is_some() { access } else { self.within_limits(access) };
        if let Some(record) = self.open_record(&access) {
            record.count += 1;
            record.last_at = at;
            return None;
        }
        let record = Record { access, at, last_at: at, count: 1, open_since: Some(now) };
        self.all.push(record.clone());
        self.is_unsaved = true;
        Some(record)
    }

    /// Keeps the record of a read open while its parts are fetched. Returns whether there is such a record.
    pub(super) fn prolong(&mut self, access: &Access, at: Timestamp, now: Monotonic) -> bool {
        let Some(record) = self.open_record(access) else { return false };
        record.last_at = at;
        record.open_since = Some(now);
        true
    }

    fn within_limits(&self, access: Access) -> Access {
        let is_alike =
            |record: &&Record| record.open_since.is_some() && record.access.action == access.action;
        let open: Vec<&Record> = self.all.iter().filter(is_alike).collect();
        let own = open.iter().filter(|record| record.access.actor == access.actor).count();
        if own < OPEN_PER_ACTOR && open.len() < OPEN_PER_ACTION {
            return access;
        }
        let actor = if own < OPEN_PER_ACTOR { "other callers".to_owned() } else { access.actor };
        Access { actor, action: access.action, app: None, detail: Some("too many to list".to_owned()) }
    }

    /// Closes the records that have been open for `window`. Returns those that have repetitions.
    pub(super) fn close(&mut self, window: Duration, now: Monotonic) -> Vec<Record> {
        let mut closed = Vec::new();
        for record in &mut self.all {
            if record.open_since.is_some_and(|since| now.since(since) >= window) {
                record.open_since = None;
                closed.push(record.clone());
            }
        }
        for record in &closed {
            self.make_room(record.access.action);
            self.is_unsaved = true;
        }
        closed.retain(|record| record.count > 1);
        closed
    }

    /// If the action has too many records, drops the oldest one of the actor that has the most.
    fn make_room(&mut self, action: Action) {
        let mut places: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, record) in self.all.iter().enumerate() {
            if record.open_since.is_none() && record.access.action == action {
                places.entry(&record.access.actor).or_default().push(index);
            }
        }
        if places.values().map(Vec::len).sum::<usize>() <= KEPT {
            return;
        }
        let largest = places.values().max_by_key(|own| (own.len(), std::cmp::Reverse(own[0])));
        if let Some(oldest) = largest.map(|own| own[0]) {
            self.all.remove(oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: Timestamp = Timestamp::UNIX_EPOCH;
    const MINUTE: Duration = Duration::from_secs(60);

    fn second(second: u64) -> Monotonic {
        Monotonic::from_start(Duration::from_secs(second))
    }

    fn refusal(actor: &str, detail: usize) -> Access {
        Access {
            actor: actor.to_owned(),
            action: Action::Refused,
            app: None,
            detail: Some(detail.to_string()),
        }
    }

    #[test]
    fn the_first_access_is_reported_at_once_and_its_repetitions_as_a_count() {
        let mut records = Records::new(Vec::new());
        let opened = (0..50).filter_map(|now| records.add(refusal("ci", 0), AT, second(now))).count();
        assert_eq!(opened, 1);
        assert!(records.close(MINUTE, second(59)).is_empty());
        assert_eq!(records.close(MINUTE, second(60))[0].count, 50);
        assert!(records.add(refusal("ci", 0), AT, second(61)).is_some());
    }

    #[test]
    fn a_flood_opens_few_records_and_loses_no_count() {
        let mut records = Records::new(Vec::new());
        let opened = (0..500).filter_map(|detail| records.add(refusal("ci", detail), AT, second(0))).count();
        assert_eq!(opened, OPEN_PER_ACTOR + 1);
        assert_eq!(records.add(refusal("ada", 0), AT, second(0)).unwrap().access, refusal("ada", 0));
        for actor in 0..500 {
            records.add(refusal(&actor.to_string(), 0), AT, second(0));
        }
        assert_eq!(records.all().len(), OPEN_PER_ACTION + 1);
        assert_eq!(records.all().iter().map(|record| record.count).sum::<u64>(), 1001);
        let backup = Access { action: Action::Backup, ..refusal("root", 0) };
        assert_eq!(records.add(backup, AT, second(0)).unwrap().access.actor, "root");
    }

    #[test]
    fn a_long_flood_drops_only_its_own_records() {
        let mut records = Records::new(Vec::new());
        records.add(refusal("ada", 0), AT, second(0));
        records.add(Access { action: Action::ReadDump, ..refusal("ci", 0) }, AT, second(0));
        for detail in 0..KEPT + 50 {
            records.add(refusal("ci", detail), AT, second(0));
            records.close(MINUTE, second(60));
        }
        assert_eq!(records.all().len(), KEPT + 1);
        assert_eq!(records.all()[0].access.actor, "ada");
        assert_eq!(records.all()[1].access.action, Action::ReadDump);
        assert_eq!(records.all()[2].access, refusal("ci", 51));
    }

    #[test]
    fn a_slow_read_in_parts_counts_once() {
        let mut records = Records::new(Vec::new());
        let read = Access { action: Action::ReadDump, ..refusal("ada", 0) };
        assert!(!records.prolong(&read, AT, second(0)));
        records.add(read.clone(), AT, second(0));
        for now in [50, 100, 150] {
            records.close(MINUTE, second(now));
            assert!(records.prolong(&read, AT, second(now)));
        }
        assert_eq!(records.all().len(), 1);
        assert_eq!(records.all()[0].count, 1);
    }
}
