//! Rotates the CA, and renews the certificates of nodes and operators that ask.

use crate::api::caller::Peer;
use crate::api::context::{ApiContext, Rpc, peer};
use crate::api::error::{Denied, internal, invalid, refused};
use crate::api::{resolve, view};
use relupd_core::ids::{Digest, NodeId};
use relupd_core::message;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::authority::rotation::{KeyCommand, Rotation, RotationStep};
use relupd_core::state::command::Command;
use relupd_core::state::node::Role;
use relupd_core::state::rejection::Rejection;
use relupd_net::identity::pem;
use relupd_proto::api::v1;
use relupd_sys::clock::wall;
use std::collections::{BTreeMap, BTreeSet};
use tonic::{Request, Response, Status};

pub(crate) struct AuthorityApi(pub(crate) ApiContext);

fn command(command: KeyCommand) -> Command {
    Command::Keys(Box::new(command))
}

impl v1::authority_service_server::AuthorityService for AuthorityApi {
    async fn get_authority(
        &self,
        request: Request<v1::GetAuthorityRequest>,
    ) -> Rpc<v1::GetAuthorityResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let authority = view::authority::authority(&*self.0.fresh_state().await?);
        Ok(Response::new(v1::GetAuthorityResponse { authority: Some(authority) }))
    }

    async fn rotate_ca(&self, request: Request<v1::RotateCaRequest>) -> Rpc<v1::RotateCaResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        self.0.propose(actor, command(KeyCommand::Rotate)).await?;
        Ok(Response::new(v1::RotateCaResponse {}))
    }

    async fn skip_operators(
        &self,
        request: Request<v1::SkipOperatorsRequest>,
    ) -> Rpc<v1::SkipOperatorsResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        self.0.propose(actor, command(KeyCommand::SkipOperators)).await?;
        Ok(Response::new(v1::SkipOperatorsResponse {}))
    }

    async fn replace_ca(&self, request: Request<v1::ReplaceCaRequest>) -> Rpc<v1::ReplaceCaResponse> {
        // The old CA cannot vouch for a remote caller.
        let actor = self.0.admit_local(&request)?;
        let (request, before) = (request.into_inner(), self.0.fresh_state().await?);
        let nodes = request.nodes.iter().map(|node| Ok(resolve::node(&before, node)?.id));
        let nodes = nodes.collect::<Result<BTreeSet<NodeId>, Status>>()?;
        let pins = self.0.control().presented_keys(&nodes).await;
        self.check_quorum(&before, &pins)?;
        let operators = request.operators.into_iter().collect();
        self.0.propose(actor, command(KeyCommand::Replace { nodes, operators, pins })).await?;
        Ok(Response::new(view::authority::replaced(&before, &*self.0.local_state()?)))
    }

    async fn rejoin(&self, request: Request<v1::RejoinRequest>) -> Rpc<v1::RejoinResponse> {
        self.0.admit_local(&request)?;
        let fingerprint = Some(&request.get_ref().fingerprint).filter(|text| !text.is_empty());
        let fingerprint = fingerprint.map(|text| resolve::parse(text)).transpose()?;
        let renewed = self.0.control().rejoin(fingerprint).await.map_err(|error| self.0.status(error))?;
        // Peers redial within a second, and an election may follow.
        let confirmed = self.0.read_barrier().await.is_ok() || self.0.read_barrier().await.is_ok();
        Ok(Response::new(v1::RejoinResponse { renewed, confirmed }))
    }

    async fn renew_operator(
        &self,
        request: Request<v1::RenewOperatorRequest>,
    ) -> Rpc<v1::RenewOperatorResponse> {
        let Peer::Certificate(current) = peer(&request)? else {
            return Err(invalid("the local socket needs no certificate"));
        };
        let (member, state) = (self.0.member()?, self.0.fresh_state().await?);
        let record = current.operator(&state)?;
        let (name, authority) = (record.name.clone(), &state.authority);
        if authority.locked_out.contains(&name) {
            // Until then, the caller may have authenticated this node by the compromised CA.
            if authority.rotation.as_ref().is_some_and(Rotation::is_urgent)
                && !authority.has_reached(RotationStep::Retiring)
            {
                return Err(self.0.status(Rejection::AuthoritySuspended));
            }
            // The handshake has checked nothing but the key.
            if record.key.is_none() || record.certificate.not_after < wall() {
                return Err(Denied::UnknownCertificate.into());
            }
        }
        let actor = Actor::Operator(name.clone());
        let mut response = v1::RenewOperatorResponse::default();
        if !view::authority::needs_certificate(&state, record, &current, wall()) {
            if view::authority::is_awaited(&state, &name) {
                self.0
                    .propose_fenced(actor, |state| {
                        let is_newest = current.digests.is_from(&state.authority.certificate);
                        is_newest
                            .then(|| (command(KeyCommand::ConfirmOperator { name: name.clone() }), ()))
                            .ok_or_else(|| self.0.status(Rejection::KeysChanged))
                    })
                    .await?;
            }
        } else if member.signer.can_sign(&state) {
            let signed = |state: &ClusterState| {
                let role = current.operator(state)?.role;
                let parsed = name.parse().map_err(|_| internal("the operator's recorded name is invalid"))?;
                let issued = member
                    .signer
                    .renew_operator(state, &parsed, role, &current.der)
                    .map_err(|error| self.0.status(error))?;
                let renewed = KeyCommand::RenewOperator {
                    name: name.clone(),
                    certificate: issued.record,
                    key: current.digests.key,
                };
                Ok((command(renewed), pem::encode(&issued.der.into())))
            };
            response.certificate = self.0.propose_fenced(actor, signed).await?;
        } else {
            let signers = state.present_nodes().filter(|node| authority.sealed_keys.contains_key(&node.id));
            response.signers = signers.map(|node| node.address.to_string()).collect();
        }
        response.authorities = self.0.local_state()?.authority.trusted().collect();
        Ok(Response::new(response))
    }
}

impl AuthorityApi {
    /// All nodes without a pin are cut off at once, before their votes can move.
    fn check_quorum(&self, state: &ClusterState, pins: &BTreeMap<NodeId, Digest>) -> Result<(), Status> {
        let (member, me) = (self.0.member()?, self.0.control().me());
        let voters = member.cluster.raft_status().membership.voters.clone();
        let voting = || state.present_nodes().filter(|node| voters.contains(&node.raft_id));
        let names = |keep: &dyn Fn(NodeId) -> bool| {
            Vec::from_iter(voting().filter(|node| keep(node.id)).map(|node| node.name.as_str()))
        };
        if names(&|node| node == me).is_empty() {
            return Err(refused(message!(
                "this host is not a voter";
                hint: "run the command on one of {}. If you trust none of them, shut them down and run \
                 `relupctl cluster recover` first", names(&|_| true).join(", ")
            )));
        }
        if !pins.contains_key(&me) {
            return Err(refused(message!(
                "this host is not among the nodes to keep"; hint: "run the command on a voter that you trust"
            )));
        }
        let lost = names(&|node| !pins.contains_key(&node));
        if 2 * lost.len() >= voters.len() {
            return Err(refused(message!(
                "without {}, the cluster would have no quorum", lost.join(", ");
                hint: "start the voters that you keep. Otherwise shut those hosts down, and run `relupctl \
                 cluster recover` first"
            )));
        }
        Ok(())
    }
}
