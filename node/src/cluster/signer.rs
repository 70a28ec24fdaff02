//! Signs certificates with the cluster's CA, and creates its successor. Only voters hold the CA's key.

use super::Cluster;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::app::cluster::{AppCluster, AppCredentials};
use relupd_core::state::authority::rotation::{NewAppAuthority, NewAuthority, RotationStep};
use relupd_core::state::command::Command;
use relupd_core::state::node::Certificate;
use relupd_core::state::rejection::Rejection;
use relupd_net::identity::{
    AppAuthority, AuthorityError, CertificateAuthority, InvalidPeer, Keyring, OperatorName, PeerIdentity,
    Role, SealError, SealingPublic, SealingSecret, Serial, pem, random,
};
use relupd_sys::clock::wall;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone)]
pub struct CertificateSigner {
    pub(super) cluster: Cluster,
    sealing: Keyring,
}

/// Keeps raft log entries small.
const CERTIFIED_AT_ONCE: usize = 50;

pub(crate) struct Issued {
    pub(crate) der: Vec<u8>,
    /// The certificate's record in the cluster's state.
    pub(crate) record: Certificate,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub(crate) enum IssueError {
    #[error("this node is not a voter and does not hold the CA's key")]
    #[diagnostic(help("use one of {voters}"))]
    NotAVoter { voters: String },
    #[error("{}", Rejection::AuthoritySuspended)]
    #[diagnostic(help("try again when `relupctl cluster rotate-ca` has completed"))]
    Suspended,
    #[error("cannot parse the CA's certificate in the replicated state")]
    Certificate,
    #[error("cannot decrypt the CA's key on this node")]
    Seal(#[from] SealError),
    #[error("cannot sign the certificate")]
    #[diagnostic(forward(0))]
    Authority(#[from] AuthorityError),
    #[error("cannot parse the signed certificate")]
    Peer(#[from] InvalidPeer),
}

impl CertificateSigner {
    /// `sealing` opens this node's sealed copy of the CA's key.
    #[must_use]
    pub fn new(cluster: Cluster, sealing: Keyring) -> Self {
        Self { cluster, sealing }
    }

    /// Whether this node holds the CA's key.
    pub(crate) fn can_sign(&self, state: &ClusterState) -> bool {
        state.authority.sealed_keys.contains_key(&self.cluster.me())
    }

    /// The certificate of the CA that signs for nodes, DER-encoded.
    pub(crate) fn ca_certificate(state: &ClusterState) -> Result<Vec<u8>, IssueError> {
        der(state.authority.signer(RotationStep::Renewing))
    }

    pub(crate) fn sign_node(
        &self,
        state: &ClusterState,
        node: NodeId,
        request: &[u8],
    ) -> Result<Issued, IssueError> {
        let der = self.signing(state, RotationStep::Renewing)?.sign_node(
            request,
            node,
            Serial::from_random(random()),
            wall(),
        )?;
        issued(&der)
    }

    pub(crate) fn sign_operator(
        &self,
        state: &ClusterState,
        name: &OperatorName,
        role: Role,
        request: &[u8],
    ) -> Result<Issued, IssueError> {
        let serial = Serial::from_random(random());
        let der = self.signing(state, RotationStep::Operators)?.sign_operator(
            request,
            name,
            role,
            serial,
            wall(),
        )?;
        issued(&der)
    }

    /// `current` is the certificate with which the operator has authenticated.
    pub(crate) fn renew_operator(
        &self,
        state: &ClusterState,
        name: &OperatorName,
        role: Role,
        current: &[u8],
    ) -> Result<Issued, IssueError> {
        let authority = self.signing(state, RotationStep::Operators)?;
        issued(&authority.renew_operator(current, name, role, Serial::from_random(random()), wall())?)
    }

    /// Issues the certificates that are due in an app's Erlang cluster; `None` if there are none.
    pub(crate) fn certify(&self, state: &ClusterState, app: &App) -> Result<Option<Command>, IssueError> {
        let now = wall();
        let due: Vec<_> = state.uncertified(app, now).take(CERTIFIED_AT_ONCE).collect();
        if due.is_empty() {
            return Ok(None);
        }
        let Some(cluster) = app.cluster.as_ref() else { return Ok(None) };
        // An app that got its first CA during the rotation has only the new one.
        let root = match cluster.other_authorities.is_empty() {
            true => self.newest(state)?,
            false => self.signing(state, RotationStep::Renewing)?,
        };
        let mut authority = match cluster.authority.as_slice() {
            [] => AppAuthority::derive(&root.key(), app.name(), cluster.number, now)?,
            known => AppAuthority::open(&root.key(), app.name(), cluster.number, known)?,
        };
        authority.cookie = self.kept_cookie(state, cluster)?.unwrap_or(authority.cookie);
        let lifetime = app.spec.distribution.certificate_lifetime.try_into().unwrap_or_default();
        let mut credentials = BTreeMap::new();
        for node in due {
            let (certificate, secrets) = authority.certify(node.id, now, lifetime)?;
            let sealed = SealingPublic::from_slice(&node.sealing_key)?.seal_bytes(&secrets.0)?;
            credentials.insert(node.id, AppCredentials { certificate, sealed, until: now + lifetime });
        }
        let (app, number) = (app.name().clone(), cluster.number);
        Ok(Some(Command::Certify { app, number, authority: authority.certificate, credentials }))
    }

    /// The CA's key, sealed for another node; `None` if the cluster has no such node.
    pub(crate) fn seal_for(&self, state: &ClusterState, node: NodeId) -> Result<Option<Vec<u8>>, IssueError> {
        let Ok(record) = state.present(node) else { return Ok(None) };
        let public = SealingPublic::from_slice(&record.sealing_key)?;
        Ok(Some(public.seal(&self.newest(state)?.key())?))
    }

    /// Creates the next CA, for these nodes to hold, and everything that derives from its key.
    pub(crate) fn successor(
        &self,
        state: &ClusterState,
        holders: &BTreeSet<NodeId>,
    ) -> Result<NewAuthority, IssueError> {
        let (old, now) = (self.newest(state)?.key(), wall());
        let authority = CertificateAuthority::create(state.cluster, Serial::from_random(random()), now)?;
        let key = authority.key();
        let shared = SealingSecret::for_voters(&key).public();
        let mut new = NewAuthority {
            certificate: pem::encode(authority.certificate()),
            previous_key: shared.seal(&old)?,
            ..NewAuthority::default()
        };
        for node in state.present_nodes().filter(|node| holders.contains(&node.id)) {
            let sealed = SealingPublic::from_slice(&node.sealing_key)?.seal(&key)?;
            new.sealed_keys.insert(node.id, sealed);
        }
        for (name, app) in &state.apps {
            let Some(cluster) = app.cluster.as_ref().filter(|cluster| !cluster.authority.is_empty()) else {
                continue;
            };
            let number = cluster.number;
            let cookie = match self.kept_cookie(state, cluster)? {
                Some(cookie) => cookie,
                None => AppAuthority::derive(&old, name, number, now)?.cookie,
            };
            let certificate = AppAuthority::successor(&key, name, number, now)?.certificate;
            new.apps.insert(
                name.clone(),
                NewAppAuthority { number, certificate, cookie: shared.seal_bytes(&cookie)? },
            );
        }
        for (name, webhook) in &state.webhooks {
            // One that cannot be opened already fails, and `status` says so.
            if let Ok(receiver) = SealingSecret::for_voters(&old).open_bytes(&webhook.settings.sealed) {
                new.webhooks.insert(name.clone(), shared.seal_bytes(&receiver)?);
            }
        }
        Ok(new)
    }

    pub(crate) fn shared_sealing(&self, state: &ClusterState) -> Result<SealingSecret, IssueError> {
        Ok(SealingSecret::for_voters(&self.newest(state)?.key()))
    }

    fn kept_cookie(
        &self,
        state: &ClusterState,
        cluster: &AppCluster,
    ) -> Result<Option<[u8; 32]>, IssueError> {
        if cluster.cookie.is_empty() {
            return Ok(None);
        }
        let cookie = self.shared_sealing(state)?.open_bytes(&cluster.cookie)?;
        Ok(Some(cookie.try_into().map_err(|_| SealError::DoesNotOpen)?))
    }

    /// The old CA until a rotation reaches the step `from`, and otherwise the newest.
    fn signing(&self, state: &ClusterState, from: RotationStep) -> Result<CertificateAuthority, IssueError> {
        if state.authority.is_suspended() {
            return Err(IssueError::Suspended);
        }
        match &state.authority.rotation {
            Some(rotation) if (RotationStep::Trusting..from).contains(&rotation.step) => {
                let key = self.shared_sealing(state)?.open(&rotation.previous_key)?;
                Ok(CertificateAuthority::open(state.cluster, &der(state.authority.signer(from))?, &key)?)
            }
            _ => self.newest(state),
        }
    }

    fn newest(&self, state: &ClusterState) -> Result<CertificateAuthority, IssueError> {
        let Some(sealed) = state.authority.sealed_keys.get(&self.cluster.me()) else {
            let voters = state.authority.sealed_keys.keys().filter_map(|node| state.nodes.get(node));
            let voters = voters.map(|node| format!("{} ({})", node.name, node.address));
            return Err(IssueError::NotAVoter { voters: voters.collect::<Vec<_>>().join(", ") });
        };
        let key = self.sealing.open(sealed)?;
        Ok(CertificateAuthority::open(state.cluster, &der(&state.authority.certificate)?, &key)?)
    }
}

fn der(certificate: &str) -> Result<Vec<u8>, IssueError> {
    pem::decode(certificate).map(|der| der.to_vec()).ok_or(IssueError::Certificate)
}

pub(crate) fn issued(der: &[u8]) -> Result<Issued, IssueError> {
    let (peer, validity) = PeerIdentity::from_certificate(der)?;
    let record = Certificate { serial: peer.serial().to_string(), not_after: validity.until };
    Ok(Issued { der: der.to_vec(), record })
}
