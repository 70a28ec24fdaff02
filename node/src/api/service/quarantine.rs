//! Lists and lifts quarantines.

use crate::api::context::{ApiContext, Rpc};
use crate::api::{resolve, view};
use relupd_core::state::command::Command;
use relupd_core::state::node::Role;
use relupd_proto::api::v1;
use tonic::{Request, Response};

pub(crate) struct QuarantineApi(pub(crate) ApiContext);

impl v1::quarantine_service_server::QuarantineService for QuarantineApi {
    async fn list_quarantines(
        &self,
        request: Request<v1::ListQuarantinesRequest>,
    ) -> Rpc<v1::ListQuarantinesResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.fresh_state().await?;
        Ok(Response::new(v1::ListQuarantinesResponse { quarantines: view::release::quarantines(&state) }))
    }

    async fn lift_quarantine(
        &self,
        request: Request<v1::LiftQuarantineRequest>,
    ) -> Rpc<v1::LiftQuarantineResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let state = self.0.fresh_state().await?;
        let digest = resolve::quarantined(&state, &request.into_inner().digest)?;
        self.0.propose(actor, Command::LiftQuarantine { digest }).await?;
        let lifted = state.quarantine.get(&digest).map(|found| view::release::quarantine(&digest, found));
        Ok(Response::new(v1::LiftQuarantineResponse { lifted }))
    }
}
