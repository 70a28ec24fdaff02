//! Nodes, and upgrades of relupd itself.

use super::risks;
use crate::api::context::{ApiContext, Rpc};
use crate::api::control::{ControlError, MemberHandles};
use crate::api::error::invalid;
use crate::api::view::node::UpgradeReports;
use crate::api::{labels, resolve, view};
use crate::config::{NODE_NAMES, is_node_name};
use crate::preflight::NoAnswer;
use crate::upgrade::PackageOrder;
use futures::{StreamExt as _, stream};
use jiff::{SignedDuration, Timestamp, Unit};
use relupd_core::ids::NodeId;
use relupd_core::risk::{Risk, RiskKind};
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::node::{Drain, HostAddresses, NodeRecord, Role};
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use relupd_sys::clock::wall;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// The number of nodes queried concurrently for their package.
const REPORTS_AT_ONCE: usize = 32;

/// The length limit for an SSH address. It fits a user, a DNS name and a port.
const MAX_SSH_ADDRESS: usize = 512;

pub(crate) struct NodeApi(pub(crate) ApiContext);

impl NodeApi {
    fn view(&self, state: &ClusterState, record: &NodeRecord) -> v1::Node {
        view::node::node(state, &self.0.observed(), record)
    }

    /// The risk for the apps that a drain of the node stops.
    fn downtime(&self, state: &ClusterState, node: NodeId) -> Option<Risk> {
        let observed = self.0.observed();
        let mut harms = Vec::new();
        for app in state.apps.values() {
            let app = view::node::app(state, &observed, app);
            harms.extend(app.downtime_without(&node.to_string()).map(|why| why.harm(&app.name)));
        }
        Risk::drains(&view::node_name(state, node), &harms)
    }

    /// The current view of a node, for the response to a change.
    fn now(&self, node: NodeId) -> Result<v1::Node, Status> {
        let state = self.0.local_state()?;
        Ok(self.view(&state, resolve::node(&state, &node.to_string())?))
    }
}

/// The end time of a drain that starts now.
fn end_after(lasts: prost_types::Duration) -> Result<Timestamp, Status> {
    let lasts = Duration::try_from(lasts).map_err(|error| invalid(format!("lasts: {error}")))?;
    if lasts.is_zero() {
        return Err(invalid("lasts: must be greater than zero"));
    }
    let lasts = SignedDuration::try_from(lasts).map_err(|error| invalid(format!("lasts: {error}")))?;
    let until = wall().checked_add(lasts).and_then(|until| until.round(Unit::Second));
    until.map_err(|error| invalid(format!("lasts: {error}")))
}

/// Validates the addresses in a request. relupctl checks the syntax of `ssh` before it uses it.
fn host_addresses(request: &v1::SetHostAddressesRequest) -> Result<HostAddresses, Status> {
    let ssh = request.ssh.clone();
    if !(1..=MAX_SSH_ADDRESS).contains(&ssh.len()) || !ssh.chars().all(|c| c.is_ascii_graphic()) {
        return Err(invalid("ssh: expected USER@HOST or ssh://USER@HOST:PORT"));
    }
    let public = request.public_addresses.iter().map(|address| address.parse()).collect::<Result<_, _>>();
    Ok(HostAddresses { ssh, public: public.map_err(|_| invalid("public_addresses: expected IP addresses"))? })
}

impl v1::node_service_server::NodeService for NodeApi {
    async fn list_nodes(&self, request: Request<v1::ListNodesRequest>) -> Rpc<v1::ListNodesResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.local_state()?;
        let observed = self.0.observed();
        let nodes = state.present_nodes().map(|record| view::node::node(&state, &observed, record)).collect();
        Ok(Response::new(v1::ListNodesResponse { nodes }))
    }

    async fn get_node(&self, request: Request<v1::GetNodeRequest>) -> Rpc<v1::GetNodeResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.local_state()?;
        let record = resolve::node(&state, &request.into_inner().node)?;
        let mut node = self.view(&state, record);
        // An unreachable node is shown without its package.
        if let Ok(member) = self.0.member()
            && let Some(Ok(report)) = upgrade_reports(&member, &[record.id]).await.remove(&record.id)
        {
            node.upgrade = report.progress.map(view::node::host_upgrade);
        }
        Ok(Response::new(v1::GetNodeResponse { node: Some(node) }))
    }

    async fn rename_node(&self, request: Request<v1::RenameNodeRequest>) -> Rpc<v1::RenameNodeResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let request = request.into_inner();
        if !is_node_name(&request.name) {
            return Err(invalid(message!("invalid node name {:?}", request.name; hint: "{NODE_NAMES}")));
        }
        let state = self.0.fresh_state().await?;
        let node = resolve::node(&state, &request.node)?.id;
        self.0.propose(actor, Command::RenameNode { node, name: request.name }).await?;
        Ok(Response::new(v1::RenameNodeResponse { node: Some(self.now(node)?) }))
    }

    async fn set_node_labels(
        &self,
        request: Request<v1::SetNodeLabelsRequest>,
    ) -> Rpc<v1::SetNodeLabelsResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let v1::SetNodeLabelsRequest { node, set, remove } = request.into_inner();
        let state = self.0.fresh_state().await?;
        let before = resolve::node(&state, &node)?;
        let (node, changes) = (before.id, labels::changes(before, set, &remove).map_err(invalid)?);
        self.0.propose(actor, Command::SetNodeLabels { node, changes }).await?;
        let notes = view::labels::notes(&*self.0.local_state()?, before).iter().map(Message::line).collect();
        Ok(Response::new(v1::SetNodeLabelsResponse { node: Some(self.now(node)?), notes }))
    }

    async fn set_host_addresses(
        &self,
        request: Request<v1::SetHostAddressesRequest>,
    ) -> Rpc<v1::SetHostAddressesResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let addresses = host_addresses(request.get_ref())?;
        let state = self.0.fresh_state().await?;
        let node = resolve::node(&state, &request.get_ref().node)?.id;
        self.0.propose(actor, Command::SetHostAddresses { node, addresses }).await?;
        Ok(Response::new(v1::SetHostAddressesResponse {}))
    }

    async fn drain_node(&self, request: Request<v1::DrainNodeRequest>) -> Rpc<v1::DrainNodeResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let v1::DrainNodeRequest { node, lasts, keep_apps, force, allow_downtime } = request.into_inner();
        let until = lasts.map(end_after).transpose()?;
        let state = self.0.fresh_state().await?;
        let node = resolve::node(&state, &node)?.id;
        let checked = |state: &ClusterState| {
            let drain = Drain { until, keeps_apps: keep_apps };
            let quorum = view::quorum::drain_costs_quorum(&self.0.observed(), state, node).filter(|_| !force);
            let mut risks = Vec::from_iter(quorum.map(|reason| Risk::new(RiskKind::CostsQuorum, reason)));
            risks.extend(self.downtime(state, node).filter(|_| !keep_apps && !allow_downtime));
            risks::refuse(&risks)?;
            Ok(Command::DrainNode { node, drain, unavailable: Some(state.unavailable()) })
        };
        self.0.propose_checked(actor, checked).await?;
        Ok(Response::new(v1::DrainNodeResponse { node: Some(self.now(node)?) }))
    }

    async fn undrain_node(&self, request: Request<v1::UndrainNodeRequest>) -> Rpc<v1::UndrainNodeResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let state = self.0.fresh_state().await?;
        let node = resolve::node(&state, &request.into_inner().node)?.id;
        self.0.propose(actor, Command::UndrainNode { node, due: None }).await?;
        Ok(Response::new(v1::UndrainNodeResponse { node: Some(self.now(node)?) }))
    }

    async fn repair_node(&self, request: Request<v1::RepairNodeRequest>) -> Rpc<v1::RepairNodeResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let request = request.into_inner();
        let state = self.0.fresh_state().await?;
        let node = resolve::node(&state, &request.node)?.id;
        let app = resolve::app_filter(&state, &request.app)?.cloned();
        self.0.propose(actor, Command::RepairNode { node, app }).await?;
        Ok(Response::new(v1::RepairNodeResponse { node: Some(self.now(node)?) }))
    }
}

pub(crate) struct UpgradeApi(pub(crate) ApiContext);

impl v1::upgrade_service_server::UpgradeService for UpgradeApi {
    async fn get_upgrade(&self, request: Request<v1::GetUpgradeRequest>) -> Rpc<v1::GetUpgradeResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.local_state()?;
        let named = request.into_inner().nodes;
        let nodes: Vec<NodeId> = if named.is_empty() {
            state.present_nodes().map(|node| node.id).collect()
        } else {
            named.iter().map(|node| Ok(resolve::node(&state, node)?.id)).collect::<Result<_, Status>>()?
        };
        let reports = upgrade_reports(&*self.0.member()?, &nodes).await;
        Ok(Response::new(view::node::upgrade(&state, &self.0.observed(), reports)))
    }

    async fn upgrade_node(&self, request: Request<v1::UpgradeNodeRequest>) -> Rpc<v1::UpgradeNodeResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let v1::UpgradeNodeRequest { node, order, statement, signature } = request.into_inner();
        let state = self.0.fresh_state().await?;
        let node = resolve::node(&state, &node)?;
        refuse_rollouts(&state)?;
        tracing::info!(%actor, node = node.name, order, "upgrading relupd");
        let order = PackageOrder { order, statement, signature };
        let member = self.0.member()?;
        let taken = if node.id == member.cluster.me() {
            member.upgrades.take(node.id, order).await
        } else {
            member.upgrade_peers.order(node.id, order).await
        };
        taken
            .map_err(|reason| invalid(reason.context(format!("node {} rejected the package", node.name))))?;
        Ok(Response::new(v1::UpgradeNodeResponse {}))
    }

    async fn hand_over(&self, request: Request<v1::HandOverRequest>) -> Rpc<v1::HandOverResponse> {
        let actor = self.0.admit(&request, Role::Admin)?;
        let state = self.0.fresh_state().await?;
        let node = resolve::node(&state, &request.into_inner().node)?;
        tracing::info!(%actor, node = node.name, "transferring leadership");
        let handed = self.0.member()?.cluster.transfer_leadership(node.raft_id).await;
        handed.map_err(|error| self.0.status(ControlError::Unavailable(Message::of(&error))))?;
        Ok(Response::new(v1::HandOverResponse {}))
    }
}

/// Each node's report on its package, or the error from querying it.
async fn upgrade_reports(member: &MemberHandles, nodes: &[NodeId]) -> UpgradeReports {
    let me = member.cluster.me();
    stream::iter(nodes.iter().copied())
        .map(async |node| {
            let report = if node == me {
                Ok(member.upgrades.report().await)
            } else {
                member.upgrade_peers.report(node).await
            };
            (node, report.map_err(NoAnswer))
        })
        .buffer_unordered(REPORTS_AT_ONCE)
        .collect()
        .await
}

/// Fails if a rollout is running. relupctl checks this too, but only this check sees the latest state.
fn refuse_rollouts(state: &ClusterState) -> Result<(), Status> {
    match state.rollouts.values().find(|rollout| !rollout.phase.is_terminal()) {
        None => Ok(()),
        Some(rollout) => Err(invalid(message!(
            "rollout {} of {} is running", rollout.id, rollout.plan.app; hint: "upgrade relupd after it finishes"
        ))),
    }
}
