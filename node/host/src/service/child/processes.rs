//! Stops all processes that an app has started. A port program has its own session. If it does not read its standard
//! input, it outlives its VM and holds the port that the next VM needs.

use crate::service::foreign::Root;
use crate::service::process::{self, Identity, Process, Stat};
use relupd_sys::clock::monotonic;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The environment variable that marks the app's process. Its descendants inherit it.
pub const MARK: &str = "RELUPD_START";

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How to recognize the processes of an app.
#[derive(Clone, Debug)]
pub(super) struct AppProcesses {
    leader: Identity,
    /// The prefix of the marks of all of this app's starts.
    marks: String,
    /// The mark of this start. An older relupd's marks have a different format.
    mark: Option<String>,
    /// Descendants seen while the leader was alive, since a program may overwrite its environment.
    seen: BTreeSet<Identity>,
    /// Processes that do not belong to the app, or that relupd may not signal.
    others: BTreeSet<Identity>,
}

impl AppProcesses {
    /// Looks for descendants, if the leader is still alive.
    pub(super) fn of(leader: Identity, marks: String) -> io::Result<Self> {
        let alive = process::is_alive(leader)?;
        // Without this mark, the processes are still found by their group, their parents and the prefix.
        let mark = if alive { process::variable(leader.pid, MARK).ok().flatten() } else { None };
        let seen = if alive { descendants(leader.pid, &process::all()?) } else { BTreeSet::new() };
        Ok(Self { leader, marks, mark, seen, others: BTreeSet::new() })
    }

    /// Stops the remaining processes with SIGTERM, then SIGKILL. Returns whether they exited in time.
    pub(super) async fn end(mut self, timeout: Duration) -> io::Result<bool> {
        let began = monotonic();
        let mut terminated = BTreeSet::new();
        loop {
            let listing = tokio::task::spawn_blocking(move || self.left().map(|left| (self, left)));
            let (processes, left) = listing.await.map_err(io::Error::other)??;
            self = processes;
            let waited = monotonic().since(began);
            if left.is_empty() || waited >= timeout {
                return Ok(left.is_empty());
            }
            for identity in left {
                let signal = if waited >= GRACE { Signal::KILL } else { Signal::TERM };
                if (signal == Signal::KILL || terminated.insert(identity)) && !send(identity, signal)? {
                    self.others.insert(identity);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn left(&mut self) -> io::Result<Vec<Identity>> {
        let all = process::all()?;
        // The kernel does not reuse the id of a group that still has members. So if the leader's pid belongs to a
        // process with another start time, our group is empty, and its id may belong to a new group.
        let is_reused =
            |stat: &Stat| stat.pid == self.leader.pid && stat.start_time != self.leader.start_time;
        let group = (!all.iter().any(is_reused)).then_some(self.leader.pid);
        // A process is never older than its parent. Kernel threads have no group.
        let may_be = |stat: &&Stat| {
            stat.is_alive()
                && stat.start_time >= self.leader.start_time
                && stat.group != 0
                && stat.pid != std::process::id()
                && !self.others.contains(&stat.identity())
        };
        let young: Vec<&Stat> = all.iter().filter(may_be).collect();
        let marks = process::with_variable(young.iter().map(|stat| stat.pid).collect(), MARK)?;
        let is_marked = |stat: &Stat| {
            let mark = marks.get(&stat.pid);
            mark.is_some_and(|mark| mark.starts_with(&self.marks) || Some(mark) == self.mark.as_ref())
        };
        let is_ours = |stat: &&Stat| {
            let related =
                Some(stat.group) == group || self.seen.contains(&stat.identity()) || is_marked(stat);
            related && !process::is_epmd(stat.pid)
        };
        let (ours, others): (Vec<&Stat>, Vec<&Stat>) = young.into_iter().partition(is_ours);
        let ours = ours.into_iter().map(Stat::identity).collect();
        let others: Vec<Identity> = others.into_iter().map(Stat::identity).collect();
        self.others.extend(others);
        Ok(ours)
    }
}

/// Signals a process. Returns `false` if that is not allowed, e.g. for a program that `sudo` runs.
fn send(identity: Identity, signal: Signal) -> io::Result<bool> {
    let Some(process) = Process::open(identity)? else { return Ok(true) };
    match process.signal(signal) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(
                pid = identity.pid,
                "cannot stop a process started by the app: it runs as another user"
            );
            Ok(false)
        }
        sent => sent.map(|()| true),
    }
}

/// The process that was started with this mark. It leads its group and is in the daemon's session. Its descendants also
/// carry the mark, but are younger.
pub(super) fn leader(mark: &str) -> io::Result<Option<Identity>> {
    oldest_leader(|_, found| found == mark)
}

/// The process that any daemon started as this instance in this release root, except with the mark `known`.
pub(super) fn leader_in(root: &Path, instance: &str, known: Option<&str>) -> io::Result<Option<Identity>> {
    let Some(root) = Root::open(root)? else { return Ok(None) };
    let infix = format!("/{instance}:");
    oldest_leader(|pid, mark| mark.contains(&infix) && Some(mark) != known && root.runs(pid))
}

fn oldest_leader(is_it: impl Fn(u32, &str) -> bool) -> io::Result<Option<Identity>> {
    let leads = |stat: &Stat| stat.is_alive() && stat.group == stat.pid && stat.session != stat.pid;
    let leaders: Vec<Stat> = process::all()?.into_iter().filter(leads).collect();
    let marks = process::with_variable(leaders.iter().map(|stat| stat.pid).collect(), MARK)?;
    let marked = leaders.iter().filter(|stat| marks.get(&stat.pid).is_some_and(|mark| is_it(stat.pid, mark)));
    Ok(marked.min_by_key(|stat| (stat.start_time, stat.pid)).map(Stat::identity))
}

fn descendants(ancestor: u32, all: &[Stat]) -> BTreeSet<Identity> {
    let mut found = BTreeSet::new();
    let mut parents = vec![ancestor];
    while let Some(parent) = parents.pop() {
        for child in all.iter().filter(|stat| stat.parent == parent) {
            found.insert(child.identity());
            parents.push(child.pid);
        }
    }
    found
}
