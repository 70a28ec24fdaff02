//! Pings the VM in one slot, and publishes how long it has been silent.

use super::connections::{PING, VmConnection, VmRegistry, VmRequest, Vms};
use relupd_core::driver::Liveness;
use relupd_core::instance::{Contact, GRACE};
use relupd_core::slots::Slot;
use relupd_release::terms::Term;
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// The pause between pings, and the time to answer one. A VM also reconnects to a new daemon within this time.
const INTERVAL: Duration = Duration::from_secs(2);

/// Silence is counted in these steps, so time during which the daemon itself was stalled does not count.
const STEP: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Watchdog {
    pub(super) slot: Slot,
    pub(super) board: VmRegistry,
    /// Holds a pid and its seconds of silence. A hung VM never connects to the next daemon, which continues from here.
    pub(super) record: PathBuf,
}

/// Identifies what is being watched.
type Watched = (Option<u32>, Liveness);

impl Watchdog {
    pub(super) async fn run(self) {
        let mut changes = self.board.vms.subscribe();
        loop {
            let (watched, connection) = {
                let vms = changes.borrow_and_update();
                (self.watched(&vms), self.slot.of(&vms.each).connection.clone())
            };
            let watching = async {
                match (connection, watched.0) {
                    (Some(connection), _) => self.ping(&watched, &connection).await,
                    (None, Some(pid)) => self.await_connection(&watched, pid).await,
                    (None, None) => pending().await,
                }
            };
            tokio::select! {
                () = watching => {}
                _ = changes.wait_for(|vms| self.watched(vms) != watched) => {}
            }
        }
    }

    fn watched(&self, vms: &Vms) -> Watched {
        let vm = self.slot.of(&vms.each);
        (vm.pid, vm.liveness.clone())
    }

    /// Returns when the connection closes, or a silent VM answers.
    async fn ping(&self, watched: &Watched, connection: &VmConnection) {
        let _absent = tokio::fs::remove_file(&self.record).await;
        loop {
            sleep(INTERVAL).await;
            let mut is_answered = std::pin::pin!(async {
                let (answer, answered) = oneshot::channel();
                let request = VmRequest { term: Term::atom(PING), answer };
                connection.requests.send(request).await.is_ok() && answered.await.is_ok()
            });
            match timeout(INTERVAL, &mut is_answered).await {
                Ok(true) => continue,
                Ok(false) => return,
                Err(_) => {}
            }
            tokio::select! {
                _ = is_answered => {}
                () = self.count_silence(watched, connection.pid, 2 * INTERVAL) => {}
            }
            return self.publish(watched, Contact::Normal);
        }
    }

    async fn await_connection(&self, watched: &Watched, pid: u32) {
        sleep(INTERVAL).await;
        // Without a usable record the silence is counted from zero, which only delays the watchdog.
        let record = tokio::fs::read_to_string(&self.record).await.unwrap_or_default();
        let earlier = record.strip_prefix(&format!("{pid} ")).and_then(|seconds| seconds.parse().ok());
        if earlier.is_none() {
            // A boot is not silence.
            sleep(GRACE).await;
        }
        self.count_silence(watched, pid, Duration::from_secs(earlier.unwrap_or_default())).await;
    }

    async fn count_silence(&self, watched: &Watched, pid: u32, mut silent_for: Duration) {
        loop {
            self.publish(watched, Contact::Silent(silent_for));
            // Without the record, the next daemon only waits longer.
            let _unrecorded = tokio::fs::write(&self.record, format!("{pid} {}", silent_for.as_secs())).await;
            sleep(STEP).await;
            silent_for += STEP;
        }
    }

    fn publish(&self, watched: &Watched, contact: Contact) {
        self.board.change(|vms| {
            if self.watched(vms) == *watched {
                vms.each[self.slot as usize].contact = contact;
            }
        });
    }
}
