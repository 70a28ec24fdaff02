//! Stores events on each node for longer than the replicated state keeps them. Rollout steps, incidents and VM sessions
//! have their own files, so that they cannot evict the record of who joined, left or changed a spec.

use crate::trail::LoggedEvents;
use relupd_core::format::FactOrText;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::event::{Event, EventDetail};
use relupd_sys::durable::{blocking, if_found};
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A full file is rotated, replacing the previously rotated one.
const FILES: [&str; 5] = ["steps", "mishaps", "visits", "local-visits", "others"];

/// The number of events at which a file is rotated. At most twice as many are kept.
const FULL: usize = 10_000;

/// The pause after a write, so that a rollout's events share a few writes. The state buffers them in the meantime.
const PAUSE: Duration = Duration::from_millis(100);

/// The number of lines in each file that has been written to.
type Lengths = BTreeMap<&'static str, usize>;

/// Cheap to clone.
#[derive(Clone)]
pub struct EventHistory {
    directory: PathBuf,
}

const fn file_of(event: &Event) -> &'static str {
    match event.what {
        FactOrText::Fact(EventDetail::Incident(_)) => "mishaps",
        FactOrText::Fact(EventDetail::Session(_)) if matches!(event.actor, Actor::Local { uid: 1.., .. }) => {
            "local-visits"
        }
        FactOrText::Fact(EventDetail::Session(_)) => "visits",
        _ if event.rollout.is_some() && event.node.is_some() => "steps",
        _ => "others",
    }
}

impl EventHistory {
    #[must_use]
    pub fn new(state_dir: &Path) -> Self {
        Self { directory: state_dir.join("events") }
    }

    fn file(&self, name: &str, is_full: bool) -> PathBuf {
        self.directory.join(if is_full { format!("{name}.1") } else { name.to_owned() })
    }

    /// All stored events, oldest first. Skips anything unreadable.
    pub async fn read(&self) -> Vec<Event> {
        let history = self.clone();
        blocking(move || {
            let files = FILES.iter().flat_map(|name| [true, false].map(|full| history.file(name, full)));
            let mut events: Vec<Event> = files.flat_map(|path| read_file(&path)).collect();
            // A cluster that was restored from a backup reuses event numbers.
            events.sort_by_key(|event| (event.at, event.number));
            events
        })
        .await
    }

    /// Appends new events until the member stops, and logs those of people for the audit trail.
    pub async fn keep(self, mut states: watch::Receiver<Arc<ClusterState>>) {
        let stored = self.read().await;
        let mut last = stored.iter().map(|event| event.number).max().unwrap_or_default();
        let mut logged = LoggedEvents::new(&stored);
        drop(stored);
        let (mut has_failed, mut lengths) = (false, Lengths::new());
        loop {
            let state = states.borrow_and_update().clone();
            if state.next.event <= last {
                // The cluster was restored from a backup.
                last = 0;
            }
            let new: Vec<Arc<Event>> = state
                .events
                .range(state.events.partition_point(|event| event.number <= last)..)
                .cloned()
                .collect();
            // This comes first, so that neither a full disk nor a crash keeps an event out of the journal.
            for event in &new {
                logged.log(event, &*state);
            }
            // While a reader holds a published state, applying the next entries has to clone it.
            drop(state);
            if let Some(newest) = new.last().map(|event| event.number) {
                let (history, known) = (self.clone(), std::mem::take(&mut lengths));
                match blocking(move || history.add(&new, known)).await {
                    Ok(known) => (last, has_failed, lengths) = (newest, false, known),
                    Err(error) if !has_failed => {
                        tracing::warn!(%error, path = %self.directory.display(), "cannot write the event history");
                        has_failed = true;
                    }
                    Err(_) => {}
                }
                tokio::time::sleep(PAUSE).await;
            }
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    fn add(&self, events: &[Arc<Event>], mut lengths: Lengths) -> io::Result<Lengths> {
        fs::create_dir_all(&self.directory)?;
        for name in FILES {
            let mut lines = String::new();
            for event in events.iter().filter(|event| file_of(event) == name) {
                lines += &serde_json::to_string(&**event)?;
                lines.push('\n');
            }
            if lines.is_empty() {
                continue;
            }
            let path = self.file(name, false);
            let length = match lengths.entry(name) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    let stored = if_found(fs::read(&path))?.unwrap_or_default();
                    // An interrupted write leaves an unfinished line, which would swallow the next event.
                    if stored.last().is_some_and(|byte| *byte != b'\n') {
                        lines.insert(0, '\n');
                    }
                    unknown.insert(count_lines(&stored))
                }
            };
            if *length >= FULL {
                fs::rename(&path, self.file(name, true))?;
                *length = 0;
            }
            let mut file: File = OpenOptions::new().create(true).append(true).mode(0o600).open(&path)?;
            file.write_all(lines.as_bytes())?;
            *length += count_lines(lines.as_bytes());
        }
        Ok(lengths)
    }
}

fn count_lines(text: &[u8]) -> usize {
    text.iter().filter(|byte| **byte == b'\n').count()
}

fn read_file(path: &Path) -> Vec<Event> {
    let read = if_found(fs::read(path)).ok_or_warn(&format!("cannot read the events in {}", path.display()));
    let text = read.flatten().unwrap_or_default();
    // A crash can cut a line short, even within a character, and a newer relupd may have written unknown events.
    text.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::format::FactOrText;
    use relupd_core::ids::RolloutId;
    use relupd_core::samples::node;
    use relupd_core::state::actor::Actor;
    use relupd_core::state::event::EventDetail;

    fn event(number: u64, is_step: bool) -> Arc<Event> {
        Arc::new(Event {
            number,
            at: jiff::Timestamp::from_second(i64::try_from(number).expect("a small number")).expect("a time"),
            actor: Actor::Agent(node(1)),
            app: None,
            node: is_step.then(|| node(1)),
            rollout: is_step.then_some(RolloutId(1)),
            what: FactOrText::Fact(EventDetail::SpecChanged),
        })
    }

    #[tokio::test]
    async fn an_unfinished_line_costs_no_other_event() {
        let directory = tempfile::tempdir().expect("a directory");
        let history = EventHistory::new(directory.path());
        history.add(&[event(1, false)], Lengths::new()).expect("written");
        let mut file = OpenOptions::new().append(true).open(history.file("others", false)).expect("a file");
        file.write_all(b"{\"what\":\"\xc3").expect("written");
        history.add(&[event(2, false)], Lengths::new()).expect("written");
        let numbers = Vec::from_iter(history.read().await.iter().map(|event| event.number));
        assert_eq!(numbers, [1, 2]);
    }

    #[tokio::test]
    async fn rollout_steps_do_not_evict_other_events() {
        let directory = tempfile::tempdir().expect("a directory");
        let history = EventHistory::new(directory.path());
        let mut lengths = history.add(&[event(1, false)], Lengths::new()).expect("written");
        for round in 0..4 {
            let first = 2 + round * FULL as u64;
            let steps: Vec<_> = (first..first + FULL as u64).map(|number| event(number, true)).collect();
            if round == 2 {
                // The daemon restarts.
                lengths.clear();
            }
            lengths = history.add(&steps, lengths).expect("written");
        }
        let kept = history.read().await;
        assert_eq!(kept[0], *event(1, false));
        assert_eq!(kept.len(), 1 + 2 * FULL);
        assert_eq!(kept.last().map(|event| event.number), Some(1 + 4 * FULL as u64));
    }
}
