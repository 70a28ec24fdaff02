//! This node's keys, certificate and trusted CAs. Each change is on disk before it is used.

use jiff::Timestamp;
use relupd_core::Message;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_net::identity::{
    IdentityDirectory, Keyring, NodeIdentity, PeerIdentity, Revocations, Validity, pem,
};
use relupd_net::transport::{Credentials, CredentialsError};
use std::sync::Arc;
use tokio::sync::Mutex;

pub(crate) struct OwnIdentity {
    stored: Mutex<NodeIdentity>,
    directory: Arc<IdentityDirectory>,
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) keyring: Keyring,
}

impl OwnIdentity {
    pub(crate) fn new(
        identity: NodeIdentity,
        directory: Arc<IdentityDirectory>,
    ) -> Result<Arc<Self>, CredentialsError> {
        let credentials = Credentials::new(&identity, Revocations::default())?;
        let keyring = Keyring::from(identity.sealing.clone());
        keyring.replace(identity.next.sealing.iter().chain([&identity.sealing]).cloned());
        Ok(Arc::new(Self { stored: Mutex::new(identity), directory, credentials, keyring }))
    }

    pub(super) async fn get(&self) -> NodeIdentity {
        self.stored.lock().await.clone()
    }

    /// `change` returns `None` to keep the identity as it is.
    pub(super) async fn update(
        &self,
        change: impl FnOnce(&NodeIdentity) -> Option<NodeIdentity>,
    ) -> Result<(), Message> {
        let mut stored = self.stored.lock().await;
        let Some(next) = change(&stored) else { return Ok(()) };
        self.directory
            .store(&next)
            .map_err(|error| Message::of(&error).context("cannot store this node's identity"))?;
        self.keyring.replace(next.next.sealing.iter().chain([&next.sealing]).cloned());
        self.credentials
            .replace(&next)
            .map_err(|error| Message::of(&error).context("cannot use this node's identity"))?;
        if next.certificate != stored.certificate {
            tracing::info!(until = %self.credentials.validity().until, "renewed this node's certificate");
        }
        *stored = next;
        Ok(())
    }

    /// Applies what the state says about this node's keys, and about whom to trust.
    pub(crate) async fn follow(&self, state: &ClusterState) {
        let followed = self.update(|identity| {
            let mut revocations = Revocations::of(state);
            // A node that missed the end of a rotation would otherwise refuse the peers that can tell it.
            revocations.pins.take_if(|_| state.authority.epoch < identity.epoch);
            self.credentials.set_revocations(revocations);
            following(identity, state)
        });
        if let Err(error) = followed.await {
            tracing::error!(
                error = relupd_core::chain(&error),
                "cannot apply a change of keys or certificates"
            );
        }
    }
}

/// The identity that this state calls for; `None` if it is the present one.
pub(super) fn following(identity: &NodeIdentity, state: &ClusterState) -> Option<NodeIdentity> {
    if state.authority.epoch < identity.epoch {
        return None;
    }
    let record = state.nodes.get(&identity.node)?;
    let mut keys = identity.next.keys.iter();
    let mut changed = keys.find_map(|key| identity.renewed(key.clone(), record.renewed.clone()?.into()).ok());
    if let Some(next) =
        identity.next.sealing.as_ref().filter(|next| next.public().as_bytes()[..] == record.sealing_key)
    {
        // Deleting the old secret is what deletes the copies in this node's log and snapshots.
        let changed = changed.get_or_insert_with(|| identity.clone());
        (changed.sealing, changed.next.sealing) = (next.clone(), None);
    }
    let trusted: Vec<_> = state.authority.trusted().filter_map(pem::decode).collect();
    if !trusted.is_empty() && trusted != identity.ca_certificates {
        let changed = changed.get_or_insert_with(|| identity.clone());
        (changed.ca_certificates, changed.epoch) = (trusted, state.authority.epoch);
    }
    changed
}

/// Whether the certificate was signed by a clock that was ahead. A clock that reads earlier than the node's own join is
/// wrong itself, and must not replace a certificate that the peers accept.
pub(super) fn is_postdated(validity: Validity, state: &ClusterState, node: NodeId, now: Timestamp) -> bool {
    state.nodes.get(&node).is_some_and(|record| (record.joined_at..validity.from).contains(&now))
}

pub(super) fn is_recorded(identity: &NodeIdentity, state: &ClusterState) -> bool {
    let serial =
        PeerIdentity::from_certificate(&identity.certificate).map(|(own, _)| own.serial().to_string());
    let recorded = state.nodes.get(&identity.node).into_iter().flat_map(|record| &record.certificates);
    serial.is_ok_and(|serial| recorded.into_iter().any(|known| known.serial == serial))
}
