//! The state that the link shares with its sockets: which VMs are connected, and their pending requests.

use super::failure::FailureKind;
use relupd_core::driver::Liveness;
use relupd_core::ids::BootNonce;
use relupd_core::instance::Contact;
use relupd_core::slots::Slot;
use relupd_release::terms::Term;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum LinkError {
    #[error("no VM is connected")]
    Absent,
    /// The VM may or may not have carried out the request.
    #[error("the connection closed before the VM answered")]
    Gone,
    /// The VM may still be working on it.
    #[error("the VM did not answer within {0:?}")]
    TimedOut(Duration),
    #[error("the VM returned an error: {0}")]
    Failed(String, FailureKind),
    #[error("unexpected response from the VM to {request}: {answer}")]
    Malformed { request: &'static str, answer: String },
    #[error("cannot listen on {path}")]
    Listen {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl LinkError {
    pub(crate) const fn other(reason: String) -> Self {
        Self::Failed(reason, FailureKind::Other)
    }
}

pub(crate) struct VmRequest {
    pub(crate) term: Term,
    pub(crate) answer: oneshot::Sender<Result<Term, LinkError>>,
}

#[derive(Clone, Debug)]
pub(crate) struct VmConnection {
    pub boot_nonce: BootNonce,
    pub pid: u32,
    pub requests: mpsc::Sender<VmRequest>,
    /// The versions of the loaded applications when the VM connected.
    pub applications: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(crate) struct Vms {
    pub(super) current: Slot,
    pub(super) each: [SlotVm; 2],
}

#[derive(Debug)]
pub(super) struct SlotVm {
    pub(super) connection: Option<VmConnection>,
    pub(super) liveness: Liveness,
    /// The process in this slot, even if it is not connected.
    pub(super) pid: Option<u32>,
    pub(super) contact: Contact,
}

impl SlotVm {
    pub(super) const fn unconnected(liveness: Liveness) -> Self {
        Self { connection: None, liveness, pid: None, contact: Contact::Normal }
    }

    pub(super) fn connected(connection: VmConnection) -> Self {
        Self {
            liveness: Liveness::Up { boot_nonce: connection.boot_nonce.clone() },
            pid: Some(connection.pid),
            connection: Some(connection),
            contact: Contact::Normal,
        }
    }
}

/// Holds the [`Vms`], and publishes the current VM's liveness and contact whenever they change.
#[derive(Clone, Debug)]
pub(crate) struct VmRegistry {
    pub(crate) vms: watch::Sender<Vms>,
    pub(super) liveness: watch::Sender<Liveness>,
    pub(super) contact: watch::Sender<Contact>,
}

impl VmRegistry {
    pub(super) fn change(&self, change: impl FnOnce(&mut Vms)) {
        self.vms.send_modify(|vms| {
            change(vms);
            let SlotVm { liveness, contact, .. } = vms.current.of(&vms.each);
            self.contact.send_if_modified(|known| std::mem::replace(known, *contact) != *contact);
            self.liveness.send_if_modified(|known| std::mem::replace(known, liveness.clone()) != *liveness);
        });
    }
}

/// The name of a request, without its arguments.
pub(crate) fn name_of(request: &Term) -> String {
    let tag = request.as_atom().or_else(|| request.as_tuple()?.first()?.as_atom());
    tag.unwrap_or("something").to_owned()
}

/// The request that checks whether a VM responds. An outdated VM may answer with an error, which serves just as well.
pub(super) const PING: &str = "ping";
