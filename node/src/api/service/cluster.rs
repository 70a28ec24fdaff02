//! Cluster status, joining and leaving, and recovery.

use crate::api::context::{ApiContext, Rpc};
use crate::api::control::ControlError;
use crate::api::error::{costs_quorum, invalid, refused, runs_apps};
use crate::api::view::cluster::StatusInput;
use crate::api::{resolve, view};
use crate::cluster::signer::CertificateSigner;
use crate::cluster::unix_ms;
use jiff::{SignedDuration, Timestamp};
use relupd_core::driver::Running;
use relupd_core::format::Format;
use relupd_core::ids::{AppName, TokenId};
use relupd_core::risk::Risk;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::command::Command;
use relupd_core::state::node::{NodeRecord, Role};
use relupd_core::{Message, message};
use relupd_net::identity::{JoinToken, TokenSecret, certificate_digest, random};
use relupd_proto::api::v1;
use relupd_sys::clock::wall;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

/// The maximum lifetime of a join token. One that lasts longer is effectively a forgotten password.
const MAX_TOKEN_TTL: Duration = Duration::from_secs(7 * 24 * 3600);

/// The default lifetime of a join token. It is long enough to type the token on the next host.
const DEFAULT_TOKEN_TTL: Duration = Duration::from_secs(3600);

/// How long a status request waits for a quorum. It then returns an unconfirmed status. An election takes about a second.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the note that no quorum has responded. Hosts on the same link find each other without `cluster find`.
fn no_quorum() -> Message {
    message!(
        "no response from a quorum yet";
        hint: "if hosts have moved to another network, give this host the new address of any other with \
         `relupctl cluster find ADDRESS:PORT`"
    )
}

pub(crate) struct ClusterApi(pub(crate) ApiContext);

impl v1::cluster_service_server::ClusterService for ClusterApi {
    async fn get_status(&self, request: Request<v1::GetStatusRequest>) -> Rpc<v1::GetStatusResponse> {
        self.0.admit_anywhere(&request, Role::Viewer)?;
        let control = self.0.control();
        if let Some(how) = control.removed() {
            return Ok(Response::new(view::cluster::removed(control.me(), how)));
        }
        // The survey fails only on a node that has no state or is not a member. The status then has no traffic.
        let surveying = async {
            if request.get_ref().with_traffic { super::usage::survey_sites(&self.0).await.ok() } else { None }
        };
        let (confirmed, troubles, surveys) =
            tokio::join!(timeout(CONFIRM_TIMEOUT, self.0.read_barrier()), control.troubles(), surveying);
        // They are not derived from the state, and may name any app.
        let troubles = if self.0.limited_key().is_some() { Vec::new() } else { troubles };
        let unconfirmed = match confirmed {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(Message::of(&error)),
            Err(_) => Some(no_quorum()),
        };
        let state = self.0.state();
        let input = StatusInput {
            me: control.me(),
            state: state.as_deref(),
            observed: &self.0.observed(),
            unconfirmed,
            troubles,
            with_digest: request.get_ref().with_state_digest,
            surveys: surveys.unwrap_or_default(),
            proxy_listen: self.0.member().ok().and_then(|member| member.proxy_listen),
        };
        Ok(Response::new(view::cluster::status(&input)))
    }

    async fn init_cluster(&self, request: Request<v1::InitClusterRequest>) -> Rpc<v1::InitClusterResponse> {
        self.0.admit_local(&request)?;
        self.refuse_member()?;
        let control = self.0.control();
        let cluster = control.init_cluster().await.map_err(|error| self.0.status(error))?;
        Ok(Response::new(v1::InitClusterResponse {
            cluster_id: cluster.to_string(),
            node_id: control.me().to_string(),
        }))
    }

    async fn join_cluster(&self, request: Request<v1::JoinClusterRequest>) -> Rpc<v1::JoinClusterResponse> {
        self.0.admit_local(&request)?;
        self.refuse_member()?;
        let control = self.0.control();
        let token = request.into_inner().token;
        let cluster = control.join_cluster(token.trim()).await.map_err(|error| self.0.status(error))?;
        Ok(Response::new(v1::JoinClusterResponse {
            cluster_id: cluster.to_string(),
            node_id: control.me().to_string(),
        }))
    }

    async fn find_node(&self, request: Request<v1::FindNodeRequest>) -> Rpc<v1::FindNodeResponse> {
        self.0.admit_local(&request)?;
        let text = request.into_inner().address;
        let address = text.parse().map_err(|_| {
            invalid(message!("{text:?} is not an address with a port"; hint: "use e.g. 10.0.0.9:7400"))
        })?;
        let node = self.0.control().find_node(address).await.map_err(|error| self.0.status(error))?;
        let state = self.0.local_state()?;
        Ok(Response::new(v1::FindNodeResponse {
            node_id: node.to_string(),
            name: view::node_name(&state, node),
        }))
    }

    async fn create_token(&self, request: Request<v1::CreateTokenRequest>) -> Rpc<v1::CreateTokenResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let ttl = token_ttl(request.into_inner().ttl)?;
        let (token, expires_at) = self.issue_token(actor, ttl).await?;
        Ok(Response::new(v1::CreateTokenResponse { token, expires_at: Some(view::time(expires_at)) }))
    }

    async fn remove_node(&self, request: Request<v1::RemoveNodeRequest>) -> Rpc<v1::RemoveNodeResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let state = self.0.fresh_state().await?;
        let request = request.into_inner();
        let node = resolve::node(&state, &request.node)?;
        // A cluster that waits for the raise of its format cannot drain, and the last node cannot be removed.
        let can_drain = !request.keep_apps && state.is_live() && state.present_nodes().count() > 1;
        // No flag leaves an instance running that another host would start at once.
        let has_lease = |app: &&App| app.placement.is_held_indefinitely_by(node.id);
        let singleton = state.apps.values().find(has_lease).map(App::name);
        let needs_drain = match singleton.or(running_app(&state, node).filter(|_| can_drain)) {
            Some(app) => Box::pin(super::queries::responds(&self.0, node.id, app)).await?,
            None => false,
        };
        let checked = |state: &ClusterState| {
            let voters = self.0.member()?.cluster.raft_status().membership.voters.clone();
            if voters.iter().eq([&node.raft_id])
                && let Some(reason) = needs_voter(state, node)
            {
                return Err(refused(reason));
            }
            if !request.force {
                super::risks::refuse(Risk::loses_data(state, node).as_slice())?;
            }
            if !request.keep_apps && !needs_drain {
                super::risks::refuse(Risk::starts_second_instance(state, node).as_slice())?;
            }
            if !request.force
                && let Some(reason) = view::quorum::removal_costs_quorum(&self.0.observed(), state, node.id)
            {
                if !needs_drain {
                    return Err(costs_quorum(reason));
                }
                let name = &node.name;
                return Err(costs_quorum(reason.with_hint(format!(
                    "a forced removal leaves the apps of {name} running; to stop them, run `relupctl node drain {name}` first"
                ))));
            }
            if needs_drain {
                return Err(runs_apps(message!(
                    "{} still runs apps, which would keep their secrets and get no more deploys", node.name;
                    hint: "run `relupctl node drain {}` first", node.name
                )));
            }
            Ok(Command::RemoveNode { node: node.id, unavailable: Some(state.unavailable()) })
        };
        self.0.propose_checked(actor, checked).await?;
        Ok(Response::new(v1::RemoveNodeResponse { node_id: node.id.to_string(), name: node.name.clone() }))
    }

    async fn recover_cluster(
        &self,
        request: Request<v1::RecoverClusterRequest>,
    ) -> Rpc<v1::RecoverClusterResponse> {
        let actor = self.0.admit_local(&request)?;
        // Without a quorum there is no fresher state.
        let state = self.0.local_state()?;
        let lost = request.into_inner().lost;
        let lost = lost.iter().map(|node| resolve::node(&state, node)).collect::<Result<Vec<_>, _>>()?;
        let ids = lost.iter().map(|node| node.id).collect();
        let control = self.0.control();
        control.recover(actor, &ids).await.map_err(|error| self.0.status(error))?;
        let removed = lost.iter().map(|node| node.name.clone()).collect();
        Ok(Response::new(v1::RecoverClusterResponse { removed }))
    }

    async fn backup_cluster(
        &self,
        request: Request<v1::BackupClusterRequest>,
    ) -> Rpc<v1::BackupClusterResponse> {
        // A backup gives access to the CA's key, so remote operators never get one, whatever their role.
        self.0.admit_local(&request)?;
        let backup = self.0.control().backup().await.map_err(|error| self.0.status(error))?;
        Ok(Response::new(v1::BackupClusterResponse { backup: backup.to_vec() }))
    }

    async fn restore_cluster(
        &self,
        request: Request<v1::RestoreClusterRequest>,
    ) -> Rpc<v1::RestoreClusterResponse> {
        let actor = self.0.admit_local(&request)?;
        self.refuse_member()?;
        let control = self.0.control();
        let v1::RestoreClusterRequest { backup, operators } = request.into_inner();
        let kept = operators.map(|kept| kept.names);
        let restored = control.restore(actor, &backup, kept).await;
        let cluster = restored.map_err(|error| self.0.status(error))?;
        Ok(Response::new(v1::RestoreClusterResponse { cluster_id: cluster.to_string() }))
    }

    async fn raise_format(&self, request: Request<v1::RaiseFormatRequest>) -> Rpc<v1::RaiseFormatResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let state = self.0.fresh_state().await?;
        // The state machine rejects a format that some nodes cannot read, and names them. It also reports when there is
        // nothing to raise.
        let newest = state.present_nodes().map(|record| record.reads).fold(Format::NEWEST, Format::max);
        let to = state.next_format().unwrap_or(newest);
        self.0.propose(actor, Command::RaiseFormat { to }).await?;
        let raised = self.0.local_state()?;
        Ok(Response::new(v1::RaiseFormatResponse {
            format: to.0.into(),
            notes: view::format::gains(&raised),
        }))
    }
}

/// Explains why the only voter cannot be removed: the other nodes reject a removed node immediately, so it could not
/// hand over its vote. Removing the last node is rejected by the state machine.
fn needs_voter(state: &ClusterState, node: &NodeRecord) -> Option<Message> {
    let others: Vec<_> = state.present_nodes().filter(|other| other.id != node.id).collect();
    let voter = &node.name;
    match others.as_slice() {
        [] => None,
        [other] => Some(message!(
            "node {voter} is the only voter, so removing it would lose the quorum";
            hint: "join a third host first, or run `systemctl disable --now relupd` on {voter}, then \
             `relupctl cluster recover --lost {voter}` on {}", other.name
        )),
        _ => Some(message!(
            "node {voter} is still the only voter";
            hint: "try again once `relupctl cluster status` shows three voters"
        )),
    }
}

impl ClusterApi {
    /// Creates a join token. It is committed by the time this returns.
    async fn issue_token(&self, actor: Actor, ttl: Duration) -> Result<(String, Timestamp), Status> {
        let state = self.0.member()?.cluster.state();
        let lifetime = SignedDuration::try_from(ttl).map_err(|error| invalid(error.to_string()))?;
        let expires_at = wall().checked_add(lifetime).map_err(|error| invalid(error.to_string()))?;
        let certificate = CertificateSigner::ca_certificate(&state)
            .map_err(|error| self.0.status(ControlError::internal("create a token", error)))?;
        let signers = state.authority.sealed_keys.keys();
        let token = JoinToken {
            cluster: state.cluster,
            id: TokenId::from_parts(unix_ms(), u128::from_be_bytes(random())),
            secret: TokenSecret::from_bytes(random()),
            ca_digest: certificate_digest(&certificate),
            seeds: signers.filter_map(|node| state.nodes.get(node)).map(|node| node.address).collect(),
        };
        let record = token.record(expires_at, actor.to_string());
        self.0.propose(actor, Command::IssueToken { token: record }).await?;
        Ok((token.to_text(), expires_at))
    }

    fn refuse_member(&self) -> Result<(), Status> {
        let control = self.0.control();
        let error = match (control.removed(), self.0.state()) {
            (Some(how), _) => ControlError::Unavailable(how),
            (None, Some(state)) => ControlError::AlreadyMember(state.cluster),
            (None, None) => return Ok(()),
        };
        Err(self.0.status(error))
    }
}

fn token_ttl(requested: Option<prost_types::Duration>) -> Result<Duration, Status> {
    let Some(requested) = requested else { return Ok(DEFAULT_TOKEN_TTL) };
    let ttl = Duration::try_from(requested).map_err(|error| invalid(format!("ttl: {error}")))?;
    if ttl.is_zero() || ttl > MAX_TOKEN_TTL {
        return Err(invalid("ttl: must be greater than zero and at most 7 days"));
    }
    Ok(ttl)
}

/// An app that runs on the node. An instance that has not reported yet may be running.
fn running_app<'s>(state: &'s ClusterState, node: &NodeRecord) -> Option<&'s AppName> {
    state.apps.iter().find_map(|(name, app)| {
        let instance = app.instances.get(&node.id).filter(|instance| !instance.is_empty())?;
        instance.observed.as_ref().is_none_or(|seen| seen.running != Running::Down).then_some(name)
    })
}
