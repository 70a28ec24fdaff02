//! Collects how an app's processes end, and tells crashes from relupd's own stops.

use relupd_core::duration;
use relupd_core::instance::Exit;
use relupd_core::{Message, message};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{broadcast, watch};

/// `relupd launch` exits with this code if the app is not meant to run.
const NOT_STARTED: Exit = Exit::Code(78);

/// A process has ended although relupd did not stop it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crash {
    pub instance: String,
    pub exit: Exit,
}

/// Belongs to one app. Clones share their state.
#[derive(Clone, Debug)]
pub struct Exits {
    /// The process that relupd last stopped, by instance.
    stopped: watch::Sender<BTreeMap<String, u32>>,
    crashes: broadcast::Sender<Crash>,
    forced: watch::Sender<Vec<String>>,
}

impl Default for Exits {
    fn default() -> Self {
        Self {
            stopped: watch::Sender::default(),
            crashes: broadcast::Sender::new(64),
            forced: watch::Sender::default(),
        }
    }
}

impl Exits {
    /// Call this before stopping a process.
    pub(super) fn expect(&self, instance: &str, pid: u32) {
        self.stopped.send_modify(|stopped| {
            stopped.insert(instance.to_owned(), pid);
        });
    }

    pub(super) fn record(&self, instance: &str, pid: u32, exit: Exit) {
        if self.stopped.borrow().get(instance) != Some(&pid) && exit != NOT_STARTED {
            let _nobody_listens = self.crashes.send(Crash { instance: instance.to_owned(), exit });
        }
    }

    #[must_use]
    pub fn crashes(&self) -> broadcast::Receiver<Crash> {
        self.crashes.subscribe()
    }

    /// A caller that allows no time at all has its own reason to report.
    pub(super) fn killed_after(&self, grace: Duration) {
        if !grace.is_zero() {
            self.forced(&message!(
                "the instance was killed, because it did not stop within {}", duration::format(grace);
                hint: "to wait longer, raise `service.stop_grace`"
            ));
        }
    }

    /// Records that a stop has cut work short.
    pub(crate) fn forced(&self, what: &Message) {
        self.forced.send_modify(|all| all.push(what.line()));
    }

    /// Returns each of those messages once.
    #[must_use]
    pub fn take_forced(&self) -> Vec<String> {
        self.forced.send_replace(Vec::new())
    }
}
