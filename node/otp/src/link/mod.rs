//! The daemon's end of the link: a Unix socket per slot that the app's VM connects to. The newest connection is the
//! current one. When the kernel closes it, the daemon knows immediately that the VM is gone.

mod connections;
mod failure;
mod socket;
mod watchdog;

pub use connections::LinkError;
use connections::{SlotVm, VmConnection, VmRegistry, VmRequest, Vms, name_of};
pub use failure::FailureKind;
use relupd_core::driver::Liveness;
use relupd_core::ids::BootNonce;
use relupd_core::instance::Contact;
use relupd_core::slots::Slot;
use relupd_host::redact::Redactor;
use relupd_release::terms::Term;
use relupd_sys::fail_point;
use relupd_sys::supervisor::Supervisor;
use socket::{Acceptor, bind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use watchdog::Watchdog;

const END_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends requests to the VM in the current slot. Cheap to clone. The sockets close when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Link {
    board: VmRegistry,
    /// The slot to use instead of the current one.
    pinned: Option<Slot>,
    uid: Arc<AtomicU32>,
    pub(super) redactor: Redactor,
    _open: Arc<DropGuard>,
}

impl Link {
    /// Listens for the VMs of an app that runs as `uid`. The directory must be writable only by relupd: any process
    /// that can create a socket there can impersonate the daemon.
    pub fn listen(sockets: &[(Slot, PathBuf)], uid: u32) -> Result<Self, LinkError> {
        let vms = Vms { current: Slot::A, each: Slot::BOTH.map(|_| SlotVm::unconnected(Liveness::Unknown)) };
        let board = VmRegistry {
            vms: watch::Sender::new(vms),
            liveness: watch::Sender::new(Liveness::Unknown),
            contact: watch::Sender::default(),
        };
        let mut tasks = Supervisor::default();
        let uid = Arc::new(AtomicU32::new(uid));
        for (slot, path) in sockets {
            let listener = bind(path).map_err(|source| LinkError::Listen { path: path.clone(), source })?;
            let acceptor = Acceptor {
                slot: *slot,
                uid: Arc::clone(&uid),
                board: board.clone(),
                refused: watch::Sender::new(None),
                closed: tasks.stopped(),
            };
            tasks.spawn_essential(&format!("link at {}", path.display()), acceptor.accept(listener));
            let watchdog =
                Watchdog { slot: *slot, board: board.clone(), record: path.with_extension("silent") };
            tasks.spawn_restarting(&format!("watchdog of {}", path.display()), watchdog, Watchdog::run);
        }
        Ok(Self {
            board,
            pinned: None,
            uid,
            redactor: Redactor::default(),
            _open: Arc::new(tasks.take_guard()),
        })
    }

    /// Makes `slot` the current slot.
    pub(super) fn follow(&self, slot: Slot) {
        if self.board.vms.borrow().current != slot {
            self.board.change(|vms| vms.current = slot);
        }
    }

    /// A clone that always uses `slot`, regardless of which is current.
    pub(super) fn of(&self, slot: Slot) -> Self {
        Self { pinned: Some(slot), ..self.clone() }
    }

    pub(super) fn slot(&self) -> Slot {
        self.pinned.unwrap_or_else(|| self.board.vms.borrow().current)
    }

    fn connection<'v>(&self, vms: &'v Vms) -> Option<&'v VmConnection> {
        self.pinned.unwrap_or(vms.current).of(&vms.each).connection.as_ref()
    }

    /// A clone that does not keep the socket open.
    pub(super) fn borrowed(&self) -> Self {
        Self { _open: Arc::new(CancellationToken::new().drop_guard()), ..self.clone() }
    }

    /// Sets the user whose VMs are accepted.
    pub(super) fn admit(&self, uid: u32) {
        self.uid.store(uid, Ordering::Relaxed);
    }

    pub(super) fn uid(&self) -> u32 {
        self.uid.load(Ordering::Relaxed)
    }

    /// Reports each change of the current VM's liveness.
    #[must_use]
    pub fn liveness(&self) -> watch::Receiver<Liveness> {
        self.board.liveness.subscribe()
    }

    pub(crate) fn liveness_of(&self, slot: Slot) -> Liveness {
        slot.of(&self.board.vms.borrow().each).liveness.clone()
    }

    /// Reports each change of the contact with the current VM.
    pub(crate) fn contact(&self) -> watch::Receiver<Contact> {
        self.board.contact.subscribe()
    }

    pub(crate) fn contact_of(&self, slot: Slot) -> Contact {
        slot.of(&self.board.vms.borrow().each).contact
    }

    /// Call this when the service manager reports a process that has not connected.
    pub(crate) fn awaits(&self, pid: u32) {
        let slot = self.slot();
        self.board.change(|vms| {
            let vm = &mut vms.each[slot as usize];
            if vm.connection.is_none() && vm.pid != Some(pid) {
                vm.pid = Some(pid);
                vm.contact = Contact::Awaited;
            }
        });
    }

    #[must_use]
    pub fn boot_nonce(&self) -> Option<BootNonce> {
        self.connection(&self.board.vms.borrow()).map(|connection| connection.boot_nonce.clone())
    }

    pub(crate) fn version_of(&self, application: &str) -> Option<String> {
        self.connection(&self.board.vms.borrow())?.applications.get(application).cloned()
    }

    /// Call this when the service manager reports no process. Changes an unknown liveness to down.
    pub fn no_process(&self) {
        let slot = self.slot();
        self.board.change(|vms| {
            let vm = &mut vms.each[slot as usize];
            if vm.connection.is_none() {
                *vm = SlotVm::unconnected(Liveness::Down);
            }
        });
    }

    /// Call this after the process has exited, to wait for the link's end of file. Timing out is harmless.
    pub(super) async fn disconnected(&self) {
        let mut vms = self.board.vms.subscribe();
        let _late = timeout(END_TIMEOUT, vms.wait_for(|vms| self.connection(vms).is_none())).await.map(drop);
    }

    /// Waits until a VM with a boot nonce other than `before` is connected.
    pub async fn connected(
        &self,
        before: Option<&BootNonce>,
        limit: Duration,
    ) -> Result<BootNonce, LinkError> {
        let mut vms = self.board.vms.subscribe();
        let another = vms.wait_for(|vms| self.connection(vms).is_some_and(|c| Some(&c.boot_nonce) != before));
        match timeout(limit, another).await {
            Ok(Ok(vms)) => self.connection(&vms).map(|c| c.boot_nonce.clone()).ok_or(LinkError::Absent),
            Ok(Err(_)) => Err(LinkError::Absent),
            Err(_) => Err(LinkError::TimedOut(limit)),
        }
    }

    pub(super) async fn request(&self, term: Term, limit: Duration) -> Result<Term, LinkError> {
        let name = name_of(&term);
        fail_point::step("ask", &name).await;
        let connection = self.connection(&self.board.vms.borrow()).cloned().ok_or(LinkError::Absent)?;
        let slot = self.slot();
        let is_spent = |vms: &Vms| slot.of(&vms.each).contact.time_left(limit).is_zero();
        let mut vms = self.board.vms.subscribe();
        if is_spent(&vms.borrow()) {
            return Err(LinkError::TimedOut(limit));
        }
        let (answer, answered) = oneshot::channel();
        let asked = async {
            connection.requests.send(VmRequest { term, answer }).await.map_err(|_| LinkError::Gone)?;
            answered.await.map_err(|_| LinkError::Gone)?
        };
        // A VM that recovers gets the whole limit, and so does one that this request itself keeps busy.
        let was_silent = matches!(self.contact_of(slot), Contact::Silent(_));
        let answer = tokio::select! {
            answer = timeout(limit, asked) => answer.map_err(|_| LinkError::TimedOut(limit))?,
            _ = vms.wait_for(is_spent), if was_silent => return Err(LinkError::TimedOut(limit)),
        };
        fail_point::step("answered", &name).await;
        // A crash reason may contain the entire state of a process.
        let mask = |text: &str| self.redactor.mask(text);
        answer.map_err(|error| match error {
            LinkError::Failed(reason, kind) => LinkError::Failed(mask(&reason), kind.masked(mask)),
            error => error,
        })
    }
}
