//! Admits hosts that present a join token, and nodes whose certificate is no longer accepted.

use super::signer::{CertificateSigner, IssueError};
use async_trait::async_trait;
use relupd_core::ids::{Digest, RaftId};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::authority::rotation::{Rotation, RotationStep};
use relupd_core::state::command::{Admission as NewNode, Applied, Command};
use relupd_core::{Message, message};
use relupd_net::identity::{CertificateDigests, check_token, is_request_for, pem};
use relupd_net::transport::join::{Admitted, JoinError, JoinHandler, JoinRequest, KnownPeer, RejoinRequest};
use relupd_sys::clock::wall;
use std::time::Duration;

/// A rejoin does not need a quorum, because the rejoining node may be what the quorum lacks.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

#[async_trait]
impl JoinHandler for CertificateSigner {
    /// Checks the token's secret. Whether the token is unused and still valid is decided when the admission
    /// is applied.
    async fn admit(&self, request: JoinRequest) -> Result<Admitted, JoinError> {
        self.cluster.read_barrier().await.map_err(|error| JoinError::Unavailable(Message::of(&error)))?;
        let state = self.cluster.state();
        let record = state.authority.tokens.get(&request.token.id);
        check_token(state.cluster, record, &request.token, request.node, wall())?;
        let issued = self.sign_node(&state, request.node, &request.signing_request)?;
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
        let raft = match outcome.map_err(|error| JoinError::Unavailable(Message::of(&error)))? {
            Ok(Applied::Admitted { raft_id }) => raft_id,
            Ok(Applied::Done | Applied::Plan(_) | Applied::Rollout(_)) => {
                return Err(JoinError::Unavailable(
                    "the cluster returned an unexpected result for the join".into(),
                ));
            }
            Err(rejection) => return Err(JoinError::BadRequest(Message::of(&rejection))),
        };
        Ok(admitted(&state, raft, issued.der))
    }

    /// Changes no state. The node then renews its certificate the usual way, with a new key.
    async fn readmit(&self, request: RejoinRequest) -> Result<Admitted, JoinError> {
        let _or_local = tokio::time::timeout(QUORUM_TIMEOUT, self.cluster.read_barrier()).await;
        let state = self.cluster.state();
        let raft = check_rejoin(&state, &request)?;
        Ok(admitted(&state, raft, self.sign_node(&state, request.node, &request.signing_request)?.der))
    }
}

impl From<IssueError> for JoinError {
    fn from(error: IssueError) -> Self {
        match error {
            IssueError::NotAVoter { .. } | IssueError::Suspended | IssueError::Seal(_) => {
                Self::Unavailable(Message::of(&error))
            }
            IssueError::Certificate | IssueError::Authority(_) | IssueError::Peer(_) => {
                Self::BadRequest(Message::of(&error))
            }
        }
    }
}

fn check_rejoin(state: &ClusterState, request: &RejoinRequest) -> Result<RaftId, JoinError> {
    let refuse = |why: &str| {
        JoinError::BadRequest(message!("{why}"; hint: "remove the node, and join the host as a new one"))
    };
    let (authority, node) = (&state.authority, request.node);
    // Until then this node may present a certificate from the compromised CA, which must not vouch for the new one.
    if authority.rotation.as_ref().is_some_and(Rotation::is_urgent)
        && !authority.has_reached(RotationStep::Retiring)
    {
        return Err(IssueError::Suspended.into());
    }
    let record = state.present(node).map_err(|_| {
        JoinError::BadRequest(
            message!("this host is not a member"; hint: "empty its state directory, and join it as a new node"),
        )
    })?;
    let key = record.renewed.as_deref().map_or(record.key, public_key_digest);
    if !is_request_for(&request.signing_request, key) {
        return Err(refuse("this host does not have the node's current key"));
    }
    // An old disk or backup of a node that missed a rotation has the same key.
    if authority.outdated.contains(&node) && request.source.to_canonical() != record.address.ip() {
        return Err(refuse(
            "the node has missed a CA rotation, and can rejoin only from its recorded address",
        ));
    }
    Ok(record.raft_id)
}

fn admitted(state: &ClusterState, raft: RaftId, certificate: Vec<u8>) -> Admitted {
    let peers = state.present_nodes().map(|peer| KnownPeer {
        node: peer.id,
        raft: peer.raft_id,
        address: peer.address,
    });
    Admitted {
        cluster: state.cluster,
        raft,
        certificate: certificate.into(),
        ca_certificates: state.authority.trusted().filter_map(pem::decode).collect(),
        peers: peers.collect(),
        epoch: state.authority.epoch,
    }
}

fn public_key_digest(certificate: &[u8]) -> Digest {
    CertificateDigests::of(certificate).map_or_else(|_| Digest::of(&[]), |digests| digests.key)
}
