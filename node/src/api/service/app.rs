//! Apps and their secrets.

use super::{certificates, domains, logs, placement, queries, risks};
use crate::api::context::{Answers, ApiContext, Rpc};
use crate::api::error::{forbidden, internal, invalid};
use crate::api::{access, published, resolve, view};
use crate::cluster::{Sealed, SecretKeeper};
use relupd_core::ids::AppName;
use relupd_core::risk::{self, Risk};
use relupd_core::spec::{self};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::Removal;
use relupd_core::state::command::Command;
use relupd_core::state::node::Role;
use relupd_core::state::rejection::Rejection;
use relupd_core::{Message, chain, message};
use relupd_proto::api::v1;
use tonic::{Request, Response, Status};

pub(crate) struct AppApi(pub(crate) ApiContext);

impl AppApi {
    fn view(&self, name: &str) -> Result<v1::App, Status> {
        let state = self.0.local_state()?;
        Ok(view::node::app(&state, &self.0.observed(), resolve::app(&state, name)?))
    }

    async fn set_running(&self, actor: Actor, name: &str, running: bool) -> Result<v1::App, Status> {
        let app: AppName = resolve::parse(name)?;
        self.0.propose(actor, Command::SetRunning { app, running }).await?;
        self.view(name)
    }

    fn secret(&self, app: &AppName, name: &str) -> Result<v1::Secret, Status> {
        let state = self.0.local_state()?;
        let secrets = view::secrets::secrets(&state, app).unwrap_or_default();
        secrets.into_iter().find(|secret| secret.name == name).ok_or_else(|| internal("secret not found"))
    }
}

impl v1::app_service_server::AppService for AppApi {
    type FollowLogsStream = Answers<v1::FollowLogsResponse>;
    type SearchRequestsStream = Answers<v1::FollowLogsResponse>;
    type SearchLogsStream = Answers<v1::FollowLogsResponse>;

    async fn follow_logs(&self, request: Request<v1::FollowLogsRequest>) -> Rpc<Self::FollowLogsStream> {
        logs::start(&self.0, &request, request.get_ref().clone(), None).map(Response::new)
    }

    async fn search_logs(&self, request: Request<v1::SearchLogsRequest>) -> Rpc<Self::SearchLogsStream> {
        logs::search(&self.0, &request, logs::LogKind::Output).map(Response::new)
    }

    async fn search_requests(
        &self,
        request: Request<v1::SearchLogsRequest>,
    ) -> Rpc<Self::SearchRequestsStream> {
        logs::search(&self.0, &request, logs::LogKind::Requests).map(Response::new)
    }

    async fn list_peers(&self, request: Request<v1::ListPeersRequest>) -> Rpc<v1::ListPeersResponse> {
        self.0.admit(&request, Role::Viewer)?;
        queries::list_peers(&self.0, &request.into_inner().app).await.map(Response::new)
    }

    async fn list_errors(&self, request: Request<v1::ListErrorsRequest>) -> Rpc<v1::ListErrorsResponse> {
        self.0.admit(&request, Role::Viewer)?;
        queries::list_errors(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn list_dumps(&self, request: Request<v1::ListDumpsRequest>) -> Rpc<v1::ListDumpsResponse> {
        // A slogan may contain an old secret that relupd cannot mask because it has discarded the value.
        self.0.admit(&request, Role::Operator)?;
        queries::list_dumps(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn read_dump(&self, request: Request<v1::ReadDumpRequest>) -> Rpc<v1::ReadDumpResponse> {
        self.0.admit(&request, Role::Admin)?;
        access::record_dump(&self.0, &request);
        queries::read_dump(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn apply_app(&self, request: Request<v1::ApplyAppRequest>) -> Rpc<v1::ApplyAppResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        // What may be stored depends on the current format, and the reported changes on the previous spec.
        let state = self.0.fresh_state().await?;
        let is_admin = self.0.admit(&request, Role::Admin).is_ok();
        let v1::ApplyAppRequest { spec, consent } = request.into_inner();
        let (spec, mut unheeded) = resolve::spec(&state, &spec, is_admin)?;
        let spec = Box::pin(super::defaults::complete(&self.0, &state, &spec, None)).await?;
        let spec = risks::to_store(&state, spec, &actor);
        self.0.check_limits(|key, state| key.may_apply(state, &spec))?;
        let name = spec.name.clone();
        if spec.memory_max.is_some() {
            let usage = Box::pin(super::usage::of_app(&self.0, &state, &name)).await;
            super::usage::refuse_low_limit(&self.0, &state, &spec, &usage)?;
        }
        risks::require_consent(risk::of_spec(&state, &spec, &actor), consent.as_ref())?;
        let before = state.apps.get(&name).map(|app| app.spec.clone());
        let dropped_domains = risks::dropped_domains(&state, &spec);
        self.0.propose(actor, Command::ApplyApp { spec }).await?;
        let (state, observed) = (placement::await_hosts(&self.0, name.as_str()).await?, self.0.observed());
        let app = resolve::app(&state, name.as_str())?;
        let unset = app.unset_secrets();
        if !unset.is_empty() {
            unheeded.push(chain(&Rejection::SecretsNotSet { app: name, names: unset }));
        }
        Ok(Response::new(v1::ApplyAppResponse {
            app: Some(view::node::app(&state, &observed, app)),
            unheeded,
            dropped_domains,
            changes: view::settings::changes(&state, app, before.as_ref()),
        }))
    }

    async fn list_apps(&self, request: Request<v1::ListAppsRequest>) -> Rpc<v1::ListAppsResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.fresh_state().await?;
        let observed = self.0.observed();
        let apps = state.apps.values().map(|app| view::node::app(&state, &observed, app)).collect();
        Ok(Response::new(v1::ListAppsResponse { apps }))
    }

    async fn get_app(&self, request: Request<v1::GetAppRequest>) -> Rpc<v1::GetAppResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.fresh_state().await?;
        let observed = self.0.observed();
        let app = resolve::app(&state, &request.into_inner().name)?;
        Ok(Response::new(v1::GetAppResponse {
            app: Some(view::node::app(&state, &observed, app)),
            history: view::settings::history(&state, app),
        }))
    }

    async fn start_app(&self, request: Request<v1::StartAppRequest>) -> Rpc<v1::StartAppResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let v1::StartAppRequest { name, without_lease } = request.into_inner();
        let app = if without_lease {
            Box::pin(placement::start_without_lease(&self.0, &name)).await?;
            self.view(&name)?
        } else {
            self.set_running(actor, &name, true).await?
        };
        Ok(Response::new(v1::StartAppResponse { app: Some(app) }))
    }

    async fn stop_app(&self, request: Request<v1::StopAppRequest>) -> Rpc<v1::StopAppResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let v1::StopAppRequest { name, consent } = request.into_inner();
        let state = self.0.fresh_state().await?;
        let app = view::node::app(&state, &self.0.observed(), resolve::app(&state, &name)?);
        // The cluster refuses a stop during a rollout, so consent would not help.
        if app.may_be_serving() && app.rollout.is_empty() {
            risks::require_consent(vec![Risk::stops_app(&name)], consent.as_ref())?;
        }
        let app = self.set_running(actor, &name, false).await?;
        Ok(Response::new(v1::StopAppResponse { app: Some(app) }))
    }

    async fn diff_app(&self, request: Request<v1::DiffAppRequest>) -> Rpc<v1::DiffAppResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.fresh_state().await?;
        let name = resolve::app(&state, &request.into_inner().name)?.name().clone();
        queries::await_variables(&self.0, &name).await;
        let state = self.0.fresh_state().await?;
        let app = resolve::app(&state, name.as_str())?;
        let Some(current) = &app.current else {
            return Err(self.0.status(Rejection::NeverRolledOut { app: app.name().clone() }));
        };
        Ok(Response::new(view::settings::diff(&state, app, current)))
    }

    async fn remove_app(&self, request: Request<v1::RemoveAppRequest>) -> Rpc<v1::RemoveAppResponse> {
        // Purged files cannot be recovered.
        let needed = if request.get_ref().purge { Role::Admin } else { Role::Operator };
        let actor = self.0.admit(&request, needed)?;
        let is_admin = self.0.admit(&request, Role::Admin).is_ok();
        let v1::RemoveAppRequest { name, purge } = request.into_inner();
        let name: AppName = resolve::parse(&name)?;
        let state = self.0.fresh_state().await?;
        if !is_admin && state.apps.get(&name).is_some_and(|app| !published::services(&app.spec).is_empty()) {
            return Err(forbidden(message!(
                "only an admin can remove app {name}, because it publishes services";
                hint: "have an admin remove the app, or its `proxy.services`"
            )));
        }
        let removal = if purge { Removal::Purge } else { Removal::KeepFiles };
        self.0.propose(actor, Command::RemoveApp { app: name.clone(), removal }).await?;
        let state = self.0.local_state()?;
        // The state drops the app once it has stopped on every node.
        let remaining = state.apps.get(&name).map(|app| view::node_names(&state, app.instances.keys()));
        Ok(Response::new(v1::RemoveAppResponse { remaining: remaining.unwrap_or_default() }))
    }

    async fn set_secret(&self, request: Request<v1::SetSecretRequest>) -> Rpc<v1::SetSecretResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let v1::SetSecretRequest { app, name, value } = request.into_inner();
        let app: AppName = resolve::parse(&app)?;
        spec::check_secret(&name, &value).map_err(|error| invalid(Message::of(&error)))?;
        let member = self.0.member()?;
        let state = self.0.fresh_state().await?;
        let newest = state.newest_secret(&app, &name);
        // Setting a secret again releases it to the app, even with the same value.
        if newest.is_some_and(|newest| {
            newest.origin.is_operator() && member.secrets.open(newest).is_ok_and(|known| known == value)
        }) {
            let secret = Some(self.secret(&app, &name)?);
            return Ok(Response::new(v1::SetSecretResponse { secret, unchanged: true, replaced: false }));
        }
        let sealed = |state: &ClusterState| {
            let keepers = state.keepers(&app, &name, &member.cluster.raft_status().membership.voters);
            let sealed = SecretKeeper::seal(state, &value, &keepers);
            let Sealed { value, keys } = sealed.map_err(|error| internal(error.to_string()))?;
            Ok((Command::SetSecret { app: app.clone(), name: name.clone(), value, keys }, ()))
        };
        self.0.propose_fenced(actor, sealed).await?;
        let secret = Some(self.secret(&app, &name)?);
        Ok(Response::new(v1::SetSecretResponse { secret, unchanged: false, replaced: newest.is_some() }))
    }

    async fn set_freeze(&self, request: Request<v1::SetFreezeRequest>) -> Rpc<v1::SetFreezeResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let v1::SetFreezeRequest { app: name, reason } = request.into_inner();
        let freeze = Command::SetFreeze { app: resolve::parse(&name)?, reason: resolve::reason(&reason)? };
        self.0.propose(actor, freeze).await?;
        Ok(Response::new(v1::SetFreezeResponse { app: Some(self.view(&name)?) }))
    }

    async fn set_maintenance(
        &self,
        request: Request<v1::SetMaintenanceRequest>,
    ) -> Rpc<v1::SetMaintenanceResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let v1::SetMaintenanceRequest { app: name, on } = request.into_inner();
        self.0.propose(actor, Command::SetMaintenance { app: resolve::parse(&name)?, on }).await?;
        let state = self.0.local_state()?;
        let unreachable =
            view::maintenance::unreachable(&state, &self.0.observed(), resolve::app(&state, &name)?);
        Ok(Response::new(v1::SetMaintenanceResponse { app: Some(self.view(&name)?), unreachable }))
    }

    async fn set_certificate(
        &self,
        request: Request<v1::SetCertificateRequest>,
    ) -> Rpc<v1::SetCertificateResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        certificates::set(&self.0, actor, request.get_ref()).await?;
        Ok(Response::new(v1::SetCertificateResponse { app: Some(self.view(&request.get_ref().app)?) }))
    }

    async fn remove_certificate(
        &self,
        request: Request<v1::RemoveCertificateRequest>,
    ) -> Rpc<v1::RemoveCertificateResponse> {
        let (actor, app) = (self.0.admit(&request, Role::Operator)?, request.into_inner().app);
        certificates::remove(&self.0, actor, &app).await?;
        Ok(Response::new(v1::RemoveCertificateResponse { app: Some(self.view(&app)?) }))
    }

    async fn renew_certificates(
        &self,
        request: Request<v1::RenewCertificatesRequest>,
    ) -> Rpc<v1::RenewCertificatesResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let v1::RenewCertificatesRequest { app, force } = request.into_inner();
        certificates::renew(&self.0, actor, &app, force).await?;
        Ok(Response::new(v1::RenewCertificatesResponse { app: Some(self.view(&app)?) }))
    }

    async fn check_certificates(
        &self,
        request: Request<v1::CheckCertificatesRequest>,
    ) -> Rpc<v1::CheckCertificatesResponse> {
        self.0.admit(&request, Role::Viewer)?;
        queries::check_certificates(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn list_domains(&self, request: Request<v1::ListDomainsRequest>) -> Rpc<v1::ListDomainsResponse> {
        let v1::ListDomainsRequest { app, refresh } = request.get_ref();
        let actor = self.0.admit(&request, if *refresh { Role::Operator } else { Role::Viewer })?;
        if *refresh {
            Box::pin(domains::refresh(&self.0, &actor, app)).await?;
        }
        Box::pin(domains::list(&self.0, app)).await.map(Response::new)
    }

    async fn drop_domains(&self, request: Request<v1::DropDomainsRequest>) -> Rpc<v1::DropDomainsResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let names = Box::pin(domains::drop_names(&self.0, actor, request.get_ref())).await?;
        Ok(Response::new(v1::DropDomainsResponse { names }))
    }

    async fn list_samples(&self, request: Request<v1::ListSamplesRequest>) -> Rpc<v1::ListSamplesResponse> {
        self.0.admit(&request, Role::Viewer)?;
        queries::list_samples(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn compare_migrations(
        &self,
        request: Request<v1::CompareMigrationsRequest>,
    ) -> Rpc<v1::CompareMigrationsResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let request = request.into_inner();
        let state = self.0.local_state()?;
        let app = resolve::app(&state, &request.app)?;
        let version = match &app.current {
            Some(current) if request.version.is_empty() => current.version.clone(),
            Some(_) | None => resolve::parse(&request.version)?,
        };
        let release =
            state.release(&app.spec.release, &version).map_err(|rejection| self.0.status(rejection))?;
        let migrations = Box::pin(super::migrations::compare(&self.0, &state, app, &release.id)).await;
        Ok(Response::new(v1::CompareMigrationsResponse { migrations }))
    }

    async fn list_secrets(&self, request: Request<v1::ListSecretsRequest>) -> Rpc<v1::ListSecretsResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.fresh_state().await?;
        let name = request.into_inner().app;
        let secrets = match name.parse().ok().and_then(|app| view::secrets::secrets(&state, &app)) {
            Some(secrets) => secrets,
            None => resolve::app(&state, &name).map(|_| Vec::new())?,
        };
        Ok(Response::new(v1::ListSecretsResponse { secrets }))
    }

    async fn remove_secret(
        &self,
        request: Request<v1::RemoveSecretRequest>,
    ) -> Rpc<v1::RemoveSecretResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let v1::RemoveSecretRequest { app, name } = request.into_inner();
        spec::check_secret_name(&name).map_err(|error| invalid(Message::of(&error)))?;
        self.0.propose(actor, Command::RemoveSecret { app: resolve::parse(&app)?, name }).await?;
        Ok(Response::new(v1::RemoveSecretResponse {}))
    }
}
