//! Operators and their certificates.

use crate::api::caller::Peer;
use crate::api::context::{ApiContext, Rpc, peer};
use crate::api::error::{internal, invalid, refused};
use crate::api::{resolve, view};
use relupd_core::ids::Digest;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::node::{Certificate, KeyLimits, OperatorRecord, Role};
use relupd_core::state::rejection::Rejection;
use relupd_core::{Message, causes, message};
use relupd_net::identity::{CertificateDigests, OperatorName, api_server_name, pem};
use relupd_proto::api::v1;
use relupd_sys::clock::wall;
use std::time::Duration;
use tonic::{Request, Response, Status};

pub(crate) struct OperatorApi(pub(crate) ApiContext);

/// An operator's new certificate.
struct Signed {
    record: Certificate,
    key: Digest,
    der: Vec<u8>,
}

impl OperatorApi {
    fn sign(
        &self,
        state: &ClusterState,
        name: &OperatorName,
        role: Role,
        request: &[u8],
    ) -> Result<Signed, Status> {
        let issued = self.0.member()?.signer.sign_operator(state, name, role, request);
        let issued = issued.map_err(|error| self.0.status(error))?;
        let digests = CertificateDigests::of(&issued.der)
            .map_err(|error| internal(causes(&error).context("cannot read the new certificate")))?;
        Ok(Signed { record: issued.record, key: digests.key, der: issued.der })
    }

    /// The public part of an identity.
    fn identity(&self, record: &OperatorRecord, certificate: Vec<u8>) -> Rpc<v1::AddOperatorResponse> {
        let state = self.0.local_state()?;
        let addresses = state.present_nodes().map(|node| node.address.to_string()).collect();
        Ok(Response::new(v1::AddOperatorResponse {
            operator: Some(view::cluster::operator(record)),
            certificate: pem::encode(&certificate.into()),
            authority: state.authority.trusted().collect(),
            server_name: api_server_name(state.cluster),
            addresses,
            warnings: view::authority::limit_warnings(&state, record).iter().map(Message::line).collect(),
        }))
    }
}

impl v1::operator_service_server::OperatorService for OperatorApi {
    async fn add_operator(&self, request: Request<v1::AddOperatorRequest>) -> Rpc<v1::AddOperatorResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let request = request.into_inner();
        let role = role(request.role())?;
        let name: OperatorName = request.name.parse().map_err(|error| invalid(format!("{error}")))?;
        let signed = |state: &ClusterState| {
            let limits = key_limits(state, role, &request)?;
            let Signed { record, key, der } = self.sign(state, &name, role, &request.certificate_request)?;
            let record = OperatorRecord {
                name: name.to_string(),
                role,
                certificate: record,
                added_at: wall(),
                console: false,
                key: Some(key),
                limits,
            };
            Ok((Command::AddOperator { operator: record.clone() }, (record, der)))
        };
        let (record, certificate) = self.0.propose_fenced(actor, signed).await?;
        self.identity(&record, certificate)
    }

    async fn replace_operator_key(
        &self,
        request: Request<v1::ReplaceOperatorKeyRequest>,
    ) -> Rpc<v1::AddOperatorResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let request = request.into_inner();
        let name: OperatorName = request.name.parse().map_err(|error| invalid(format!("{error}")))?;
        // If the response were lost, the caller would be locked out.
        if actor == Actor::Operator(request.name.clone()) {
            return Err(refused(message!(
                "you cannot replace your own key";
                hint: "ask another admin. An identity in a writable directory renews automatically"
            )));
        }
        let signed = |state: &ClusterState| {
            let Some(old) = state.authority.operators.get(&request.name) else {
                return Err(self.0.status(Rejection::NoSuchOperator(request.name.clone())));
            };
            if old.limits.has_expired(wall()) {
                return Err(refused(message!(
                    "the key of operator {name} has expired, and cannot be renewed";
                    hint: "run `relupctl operator revoke {name}`, and add the operator again"
                )));
            }
            let Signed { record, key, der } =
                self.sign(state, &name, old.role, &request.certificate_request)?;
            let new = OperatorRecord { certificate: record.clone(), key: Some(key), ..old.clone() };
            Ok((Command::ReplaceOperatorKey { name: old.name.clone(), certificate: record, key }, (new, der)))
        };
        let (record, certificate) = self.0.propose_fenced(actor, signed).await?;
        self.identity(&record, certificate)
    }

    async fn get_caller(&self, request: Request<v1::GetCallerRequest>) -> Rpc<v1::GetCallerResponse> {
        let (actor, state) = (self.0.admit(&request, Role::Viewer)?, self.0.local_state()?);
        let mut caller = v1::GetCallerResponse {
            name: view::cluster::actor(&state, &actor),
            local_uid: actor.local_uid(),
            role: v1::Role::Admin.into(),
            routes: state.nodes.values().filter_map(|node| view::node::route(node)).collect(),
            ..Default::default()
        };
        if let Peer::Certificate(certificate) = peer(&request)? {
            let record = certificate.operator(&state)?;
            let operator = view::cluster::operator(record);
            caller.role = operator.role;
            caller.apps = operator.apps;
            caller.renewal = view::authority::renewal(&state, record, &certificate, wall()).into();
            caller.expires_at = Some(view::time(certificate.validity.until));
            if state.authority.trusted().any(|ca| certificate.digests.is_from(ca)) {
                caller.authorities = state.authority.trusted().collect();
            }
        }
        Ok(Response::new(caller))
    }

    async fn list_operators(
        &self,
        request: Request<v1::ListOperatorsRequest>,
    ) -> Rpc<v1::ListOperatorsResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.fresh_state().await?;
        let operators = state.authority.operators.values().map(view::cluster::operator).collect();
        Ok(Response::new(v1::ListOperatorsResponse { operators }))
    }

    async fn revoke_operator(
        &self,
        request: Request<v1::RevokeOperatorRequest>,
    ) -> Rpc<v1::RevokeOperatorResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let name = request.into_inner().name;
        self.0.propose(actor, Command::RevokeOperator { name }).await?;
        Ok(Response::new(v1::RevokeOperatorResponse {}))
    }

    async fn set_console_right(
        &self,
        request: Request<v1::SetConsoleRightRequest>,
    ) -> Rpc<v1::SetConsoleRightResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let v1::SetConsoleRightRequest { name, console } = request.into_inner();
        self.0.propose(actor, Command::SetConsoleRight { name, console }).await?;
        Ok(Response::new(v1::SetConsoleRightResponse {}))
    }
}

fn key_limits(
    state: &ClusterState,
    role: Role,
    request: &v1::AddOperatorRequest,
) -> Result<KeyLimits, Status> {
    let mut limits = KeyLimits::default();
    for app in &request.apps {
        limits.apps.insert(resolve::app(state, app)?.name().clone());
    }
    if let Some(valid_for) = request.valid_for {
        let lifetime = Duration::try_from(valid_for).ok().filter(|lifetime| !lifetime.is_zero());
        let until = lifetime.and_then(|lifetime| wall().checked_add(lifetime).ok());
        limits.until = Some(until.ok_or_else(|| invalid("the key's lifetime is zero or too long"))?);
    }
    if role == Role::Admin && !limits.is_empty() {
        return Err(invalid(message!(
            "an admin's key cannot be limited or expire, because an admin can add other keys";
            hint: "use the role operator or viewer"
        )));
    }
    Ok(limits)
}

fn role(role: v1::Role) -> Result<Role, Status> {
    match role {
        v1::Role::Unspecified => {
            Err(invalid(message!("no role given"; hint: "use viewer, operator or admin")))
        }
        v1::Role::Viewer => Ok(Role::Viewer),
        v1::Role::Operator => Ok(Role::Operator),
        v1::Role::Admin => Ok(Role::Admin),
    }
}
