//! Operators and their certificates.

use crate::api::caller::Peer;
use crate::api::context::{ApiContext, Rpc, peer};
use crate::api::error::{internal, invalid};
use crate::api::view;
use relupd_core::format::Change;
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::node::{OperatorRecord, Role};
use relupd_core::{causes, message};
use relupd_net::identity::{CertificateDigests, OperatorName, api_server_name, pem};
use relupd_proto::api::v1;
use relupd_sys::clock::wall;
use tonic::{Request, Response, Status};

pub(crate) struct OperatorApi(pub(crate) ApiContext);

impl v1::operator_service_server::OperatorService for OperatorApi {
    async fn add_operator(&self, request: Request<v1::AddOperatorRequest>) -> Rpc<v1::AddOperatorResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let request = request.into_inner();
        let role = role(request.role())?;
        let member = self.0.member()?;
        let name: OperatorName = request.name.parse().map_err(|error| invalid(format!("{error}")))?;
        let signed = |state: &ClusterState| {
            let issued = member.signer.sign_operator(state, &name, role, &request.certificate_request);
            let issued = issued.map_err(|error| self.0.status(error))?;
            let digests = CertificateDigests::of(&issued.der)
                .map_err(|error| internal(causes(&error).context("cannot read the new certificate")))?;
            let digests = if state.format.has(Change::Rotation) { Some(digests) } else { None };
            let record = OperatorRecord {
                name: name.to_string(),
                role,
                certificate: issued.record,
                added_at: wall(),
                console: false,
                key: digests.map(|digests| digests.key),
            };
            Ok((Command::AddOperator { operator: record.clone() }, (record, issued.der)))
        };
        let (record, certificate) = self.0.propose_fenced(actor, signed).await?;
        let state = self.0.local_state()?;
        let addresses = state.present_nodes().map(|node| node.address.to_string()).collect();
        Ok(Response::new(v1::AddOperatorResponse {
            operator: Some(view::cluster::operator(&record)),
            certificate: pem::encode(&certificate.into()),
            authority: state.authority.trusted().collect(),
            server_name: api_server_name(state.cluster),
            addresses,
        }))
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
            caller.role = view::cluster::operator(record).role;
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
