//! The state that the link shares with its sockets: which VMs are connected, and their pending requests.

use relupd_core::driver::Liveness;
use relupd_core::ids::BootNonce;
use relupd_core::slots::Slot;
use relupd_release::terms::{Term, consult_one};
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

/// What an error from the VM means. Callers decide by this, and only display the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// A process stayed suspended past `max_suspend`, or a `code_change` timed out in OTP.
    Stuck,
    /// The console session no longer exists.
    SessionEnded,
    /// An older relupd started the VM, and its link does not know the request.
    UnknownRequest,
    Other,
}

impl LinkError {
    /// The link of every version sends its errors printed, to a bounded depth. Those of a stuck installation hold pids
    /// and `...`, which do not parse, so they are recognized by their tags.
    pub(super) fn from_vm(printed: String) -> Self {
        let term = consult_one(format!("{printed}.").as_bytes()).ok();
        let is_stuck =
            ["{still_suspended,", "{timeout,{sys,change_code"].iter().any(|tag| printed.contains(tag));
        let kind = match term {
            Some(term) if term == Term::atom("ended") => FailureKind::SessionEnded,
            Some(Term::Tuple(parts)) if parts == ["error", "function_clause"].map(Term::atom) => {
                FailureKind::UnknownRequest
            }
            _ if is_stuck => FailureKind::Stuck,
            _ => FailureKind::Other,
        };
        Self::Failed(printed, kind)
    }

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
    pub requests: mpsc::Sender<VmRequest>,
}

#[derive(Debug)]
pub(crate) struct Vms {
    pub(super) current: Slot,
    pub(super) each: [(Option<VmConnection>, Liveness); 2],
}

/// Holds the [`Vms`], and publishes the current VM's liveness whenever it changes.
#[derive(Clone, Debug)]
pub(crate) struct VmRegistry {
    pub(crate) vms: watch::Sender<Vms>,
    pub(super) liveness: watch::Sender<Liveness>,
}

impl VmRegistry {
    pub(super) fn change(&self, change: impl FnOnce(&mut Vms)) {
        self.vms.send_modify(|vms| {
            change(vms);
            let (_, now) = vms.current.of(&vms.each);
            self.liveness.send_if_modified(|known| std::mem::replace(known, now.clone()) != *now);
        });
    }
}

/// The name of a request, without its arguments.
pub(crate) fn name_of(request: &Term) -> String {
    let tag = request.as_atom().or_else(|| request.as_tuple()?.first()?.as_atom());
    tag.unwrap_or("something").to_owned()
}
