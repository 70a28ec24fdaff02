//! Signs certificates with the cluster's CA, and admits hosts that present a join token. Only voters hold the CA's key,
//! so learners can do neither.

use super::Cluster;
use async_trait::async_trait;
use relupd_core::ids::{Digest, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::app_cluster::AppCredentials;
use relupd_core::state::command::{Admission as NewNode, Applied, Command};
use relupd_core::state::node::Certificate;
use relupd_net::identity::{
    AppAuthority, AuthorityError, CertificateAuthority, InvalidPeer, OperatorName, PeerIdentity, Role,
    SealError, SealedKey, SealingPublic, SealingSecret, Serial, check_token, pem, random,
};
use relupd_net::transport::join::{Admitted, JoinError, JoinHandler, JoinRequest, KnownPeer};
use relupd_sys::clock::wall;
use std::collections::BTreeMap;

#[derive(Clone)]
pub struct CertificateSigner {
    cluster: Cluster,
    sealing: SealingSecret,
}

/// Keeps raft log entries small.
const CERTIFIED_AT_ONCE: usize = 50;

pub(crate) struct Issued {
    pub(crate) der: Vec<u8>,
    /// The certificate's record in the cluster's state.
    pub(crate) record: Certificate,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum IssueError {
    #[error("this node is not a voter and does not hold the CA's key; hint: use one of {voters}")]
    NotAVoter { voters: String },
    #[error("cannot parse the CA's certificate in the replicated state")]
    Certificate,
    #[error("cannot decrypt the CA's key on this node")]
    Seal(#[from] SealError),
    #[error("cannot sign the certificate")]
    Authority(#[from] AuthorityError),
    #[error("cannot parse the signed certificate")]
    Peer(#[from] InvalidPeer),
}

impl CertificateSigner {
    /// `sealing` opens this node's sealed copy of the CA's key.
    #[must_use]
    pub fn new(cluster: Cluster, sealing: SealingSecret) -> Self {
        Self { cluster, sealing }
    }

    /// Whether this node holds the CA's key.
    pub(crate) fn can_sign(&self, state: &ClusterState) -> bool {
        state.authority.sealed_keys.contains_key(&self.cluster.me())
    }

    /// The CA's public certificate, DER-encoded.
    pub(crate) fn ca_certificate(state: &ClusterState) -> Result<Vec<u8>, IssueError> {
        pem::decode(&state.authority.certificate).map(|der| der.to_vec()).ok_or(IssueError::Certificate)
    }

    pub(crate) fn sign_node(
        &self,
        state: &ClusterState,
        node: NodeId,
        request: &[u8],
    ) -> Result<Issued, IssueError> {
        let der = self.open(state)?.sign_node(request, node, Serial::from_random(random()), wall())?;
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
        let der = self.open(state)?.sign_operator(request, name, role, serial, wall())?;
        issued(&der)
    }

    /// Issues the certificates that are due in an app's Erlang cluster; `None` if there are none.
    pub(crate) fn certify(&self, state: &ClusterState, app: &App) -> Result<Option<Command>, IssueError> {
        let now = wall();
        let due: Vec<_> =
            app.to_certify(now).filter_map(|node| state.present(node).ok()).take(CERTIFIED_AT_ONCE).collect();
        let Some(cluster) = app.cluster.as_ref().filter(|_| !due.is_empty()) else { return Ok(None) };
        let authority = AppAuthority::derive(&self.open(state)?.key(), app.name(), cluster.number, now)?;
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
        Ok(Some(public.seal(&self.open(state)?.key())?.as_bytes().to_vec()))
    }

    pub(crate) fn webhook_sealing(&self, state: &ClusterState) -> Result<SealingSecret, IssueError> {
        Ok(SealingSecret::for_webhooks(&self.open(state)?.key()))
    }

    fn open(&self, state: &ClusterState) -> Result<CertificateAuthority, IssueError> {
        let Some(sealed) = state.authority.sealed_keys.get(&self.cluster.me()) else {
            let voters = state.authority.sealed_keys.keys().filter_map(|node| state.nodes.get(node));
            let voters = voters.map(|node| format!("{} ({})", node.name, node.address));
            return Err(IssueError::NotAVoter { voters: voters.collect::<Vec<_>>().join(", ") });
        };
        let key = self.sealing.open(&SealedKey::from_bytes(sealed.clone()))?;
        Ok(CertificateAuthority::open(state.cluster, &Self::ca_certificate(state)?, &key)?)
    }
}

pub(crate) fn issued(der: &[u8]) -> Result<Issued, IssueError> {
    let (peer, validity) = PeerIdentity::from_certificate(der)?;
    let record = Certificate { serial: peer.serial().to_string(), not_after: validity.until };
    Ok(Issued { der: der.to_vec(), record })
}

#[async_trait]
impl JoinHandler for CertificateSigner {
    /// Checks the token's secret. Whether the token is unused and still valid is decided when the admission
    /// is applied.
    async fn admit(&self, request: JoinRequest) -> Result<Admitted, JoinError> {
        self.cluster.read_barrier().await.map_err(|error| JoinError::Unavailable(error.to_string()))?;
        let state = self.cluster.state();
        let record = state.authority.tokens.get(&request.token.id);
        check_token(state.cluster, record, &request.token, request.node, wall())?;
        let issued = self.sign_node(&state, request.node, &request.signing_request);
        let issued = issued.map_err(|error| match error {
            IssueError::NotAVoter { .. } => JoinError::Unavailable(error.to_string()),
            IssueError::Certificate
            | IssueError::Seal(_)
            | IssueError::Authority(_)
            | IssueError::Peer(_) => JoinError::BadRequest(error.to_string()),
        })?;
        let node = NewNode {
            key: public_key_digest(&issued.der),
            id: request.node,
            name: request.name,
            address: request.address,
            labels: request.labels,
            sealing_key: request.sealing_key.as_bytes().to_vec(),
            certificate: issued.record,
            daemon_version: request.software_version,
            reads: request.reads,
        };
        let command = Command::AdmitNode { token: request.token.id, node };
        let outcome = self.cluster.propose(Actor::Agent(self.cluster.me()), command).await;
        let raft = match outcome.map_err(|error| JoinError::Unavailable(error.to_string()))? {
            Ok(Applied::Admitted { raft_id }) => raft_id,
            Ok(Applied::Done | Applied::Plan(_) | Applied::Rollout(_)) => {
                return Err(JoinError::Unavailable(
                    "the cluster returned an unexpected result for the join".to_owned(),
                ));
            }
            Err(rejection) => return Err(JoinError::BadRequest(rejection.to_string())),
        };
        let certificate =
            Self::ca_certificate(&state).map_err(|error| JoinError::BadRequest(error.to_string()))?;
        let present = state.present_nodes();
        Ok(Admitted {
            cluster: state.cluster,
            raft,
            certificate: issued.der.into(),
            ca_certificates: vec![certificate.into()],
            peers: present
                .map(|peer| KnownPeer { node: peer.id, raft: peer.raft_id, address: peer.address })
                .collect(),
        })
    }
}

/// The certificate is for the key that the host has just proved it holds.
fn public_key_digest(certificate: &[u8]) -> Digest {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    parsed.map_or_else(|_| Digest::of(&[]), |(_, certificate)| Digest::of(certificate.public_key().raw))
}
