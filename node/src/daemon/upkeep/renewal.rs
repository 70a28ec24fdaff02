//! What this node asks of the cluster for itself: a new sealing key, a new certificate, and the next step of a rotation.
//!
//! A signing request goes through the log, so no response can be lost and the next leader handles what is pending. The
//! serial number is then in the state before it is used, so removing the node revokes it. The private key is on disk
//! before the request is proposed, so the node always has the key that is on record.

use super::context::{INTERVAL, RETRY, Upkeep};
use super::identity::{following, is_postdated, is_recorded};
use crate::apps::peer_lists;
use relupd_core::AnyError;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::authority::rotation::{KeyCommand, Rotation, RotationStep};
use relupd_core::state::authority::sealed::SealedItems;
use relupd_core::state::command::Command;
use relupd_net::identity::{CertificateDigests, NodeIdentity, PrivateKey, SealingSecret, random};
use relupd_sys::clock::{Monotonic, monotonic, wall};
use std::time::Duration;

/// The minimum time between routine renewals. On a host whose clock is weeks ahead, each new certificate is due at once.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);

/// The interval between checks during a renewal or a rotation. Files change without the state changing.
const POLL: Duration = Duration::from_millis(100);

/// How long VMs get to read a changed peer list. They check it four times a second.
const VM_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Progress {
    requested: Option<Monotonic>,
    failure: Option<String>,
}

enum Need {
    Rekey(SealedItems),
    Certificate,
    Confirm(u64, RotationStep),
}

type Outcome = Result<(), AnyError>;

impl Upkeep {
    /// Takes the next step in renewing this node's keys, if one is due. Returns the delay until the next check.
    pub(super) async fn renew(&self, state: &ClusterState, progress: &mut Progress) -> Duration {
        if self.need(state, progress).await.is_none() {
            return if self.awaited_in(state).is_some() { POLL } else { INTERVAL };
        }
        let failure = self.act(progress).await.err().map(|error| relupd_core::chain(&*error));
        if failure.is_some() && failure != progress.failure {
            tracing::warn!(error = failure, "cannot renew this node's keys yet");
        }
        progress.failure = failure;
        if progress.failure.is_some() { RETRY } else { POLL }
    }

    async fn act(&self, progress: &mut Progress) -> Outcome {
        // The local state may be far behind.
        self.cluster.read_barrier().await?;
        let (state, node) = (self.cluster.state(), self.cluster.me());
        match self.need(&state, progress).await {
            None => {}
            Some(Need::Rekey(kept)) => self.rekey(&state, kept).await?,
            Some(Need::Certificate) => {
                let request = self.next_key(false).await?.signing_request()?;
                self.propose(Command::RequestCertificate { node, request }).await?;
                progress.requested = Some(monotonic());
            }
            Some(Need::Confirm(number, step)) => {
                let changes_trust = matches!(step, RotationStep::Trusting | RotationStep::Retiring);
                if changes_trust && !peer_lists::written(&self.node, &self.open, &state).is_empty() {
                    tokio::time::sleep(VM_DELAY).await;
                }
                self.propose(Command::Keys(Box::new(KeyCommand::Confirm { node, number, step }))).await?;
            }
        }
        Ok(())
    }

    async fn need(&self, state: &ClusterState, progress: &Progress) -> Option<Need> {
        let (identity, me) = (self.identity.get().await, self.cluster.me());
        if following(&identity, state).is_some() {
            return None;
        }
        let record = state.present(me).ok()?;
        let membership = self.cluster.raft_status().membership;
        if state.is_live()
            && membership.outgoing.is_empty()
            && let Some(kept) = state.to_rekey(me, &membership.voters)
        {
            return Some(Need::Rekey(kept));
        }
        let may_ask = progress.requested.is_none_or(|at| monotonic().since(at) > MIN_RENEWAL_INTERVAL);
        let (validity, now) = (self.identity.credentials.validity(), wall());
        // The leader signs by its own clock, so it cannot ask in vain. A follower's clock may be behind instead.
        let is_due = (may_ask && validity.renewal_due(now))
            || ((may_ask || self.leads()) && is_postdated(validity, state, me, now));
        let is_current = is_current(&identity, state);
        if !is_current || is_due {
            let request = identity.next.keys.last().and_then(|key| key.signing_request().ok());
            if request.is_none() || request != record.renewal {
                return Some(Need::Certificate);
            }
        }
        let rotation = self.awaited_in(state).filter(|rotation| rotation.step != RotationStep::Rekeying)?;
        let is_renewed = |app: &App| {
            !app.instances.contains_key(&me)
                || app.cluster.as_ref().is_none_or(|cluster| !cluster.outdated.contains(&me))
        };
        let is_done = (rotation.step < RotationStep::Renewing
            || (is_current && state.apps.values().all(is_renewed)))
            && peer_lists::written(&self.node, &self.open, state).values().all(|is_written| *is_written);
        is_done.then_some(Need::Confirm(rotation.number, rotation.step))
    }

    fn awaited_in<'a>(&self, state: &'a ClusterState) -> Option<&'a Rotation> {
        if state.is_live() && state.pending_nodes().contains(&self.cluster.me()) {
            state.authority.rotation.as_ref()
        } else {
            None
        }
    }

    async fn rekey(&self, state: &ClusterState, kept: SealedItems) -> Outcome {
        let node = self.cluster.me();
        let next = match self.identity.get().await.next.sealing {
            Some(next) => next,
            None => {
                // A backup may hold the TLS key that is waiting for the next renewal.
                self.next_key(state.authority.outdated.contains(&node)).await?;
                let next = SealingSecret::from_bytes(random());
                let with_next = |identity: &NodeIdentity| {
                    let mut identity = identity.clone();
                    identity.next.sealing = Some(next.clone());
                    Some(identity)
                };
                self.identity.update(with_next).await?;
                next
            }
        };
        let public = next.public();
        // What this node cannot open is dropped, and another node seals it again.
        let sealed =
            kept.filter_map(|old| public.seal_bytes(&self.identity.keyring.open_bytes(old).ok()?).ok());
        let (sealing_key, replaces) = (public.as_bytes().to_vec(), state.sealed_for(node).digest());
        Ok(self
            .propose(Command::Keys(Box::new(KeyCommand::Rekey { node, sealing_key, replaces, sealed })))
            .await?)
    }

    /// The key for the next certificate. Each certificate gets a new one.
    async fn next_key(&self, must_be_new: bool) -> Result<PrivateKey, AnyError> {
        if !must_be_new && let Some(key) = self.identity.get().await.next.keys.pop() {
            return Ok(key);
        }
        let key = PrivateKey::generate()?;
        let with_key = |identity: &NodeIdentity| {
            let mut identity = identity.clone();
            identity.next.keys.push(key.clone());
            Some(identity)
        };
        self.identity.update(with_key).await?;
        Ok(key)
    }
}

/// Whether the certificate is on record, unlike that of a rejoin, and from the CA that signs now.
fn is_current(identity: &NodeIdentity, state: &ClusterState) -> bool {
    is_recorded(identity, state)
        && (state.authority.rotation.is_none()
            || CertificateDigests::of(&identity.certificate)
                .is_ok_and(|own| own.is_from(state.authority.signer(RotationStep::Renewing))))
}
