//! The traffic, errors and memory of apps, and the disks of hosts.

use crate::api::context::{ApiContext, Rpc};
use crate::api::control::MemberHandles;
use crate::api::error::refused;
use crate::api::{access, resolve, view};
use crate::query::{AT_ONCE, AppQuery};
use crate::sites::meter::KEPT_FAILURES;
use crate::sites::survey::{Surveyor, decoded};
use crate::trail::Action;
use futures::{StreamExt as _, stream};
use relupd_core::driver::Running;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::message;
use relupd_core::site::SiteSurvey;
use relupd_core::spec::AppSpec;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::Role;
use relupd_host::limits::memory;
use relupd_proto::api::v1;
use relupd_proto::peer::v1::{AppAnswer, Nothing};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};

pub(super) struct UsageApi(pub(super) ApiContext);

impl v1::usage_service_server::UsageService for UsageApi {
    async fn get_usage(&self, request: Request<v1::GetUsageRequest>) -> Rpc<v1::GetUsageResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.local_state()?;
        let member = self.0.member()?;
        let surveyor = &surveyor(&state, &member);
        let only = match request.get_ref().app.as_str() {
            "" => None,
            name => Some(resolve::app(&state, name)?.name()),
        };
        let mut queries = Vec::new();
        for (app, node) in running(&state, only) {
            let node_name = view::node_name(&state, node);
            queries.push(async move {
                let (usage, reason) = match ask(surveyor, node, &app).await {
                    Ok(usage) => (usage, String::new()),
                    Err(reason) => (None, reason),
                };
                v1::InstanceUsage { app: app.to_string(), node_name, usage, reason }
            });
        }
        let disks = disks(&self.0.observed());
        let loads = loads(&self.0.observed());
        let instances = stream::iter(queries).buffered(AT_ONCE).collect().await;
        Ok(Response::new(v1::GetUsageResponse { instances, disks, loads }))
    }

    async fn get_usage_history(
        &self,
        request: Request<v1::GetUsageHistoryRequest>,
    ) -> Rpc<v1::GetUsageHistoryResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.local_state()?;
        let app = resolve::app(&state, &request.get_ref().app)?;
        let query = AppQuery::Minutes(Nothing {});
        let (of_hosts, unanswered) = self.gather(&state, app, &query, |answer| decoded(&answer)).await?;
        Ok(Response::new(v1::GetUsageHistoryResponse {
            minutes: view::site::minutes(&state, app, &of_hosts),
            unanswered,
        }))
    }

    async fn list_failed_requests(
        &self,
        request: Request<v1::ListFailedRequestsRequest>,
    ) -> Rpc<v1::ListFailedRequestsResponse> {
        self.0.admit(&request, Role::Operator)?;
        let state = self.0.local_state()?;
        let app = resolve::app(&state, &request.get_ref().app)?;
        access::record_read(&self.0, &request, Action::ReadFailedRequests, app.name().as_str());
        let query = AppQuery::FailedRequests(Nothing {});
        let (of_hosts, unanswered) =
            self.gather(&state, app, &query, |answer| Ok(answer.failed_requests)).await?;
        let mut requests = Vec::new();
        for (node, failed) in of_hosts {
            let named = |request| v1::FailedRequest { node_name: view::node_name(&state, node), ..request };
            requests.extend(failed.into_iter().map(named));
        }
        requests.sort_by_key(|request| Reverse(request.at.map(|at| (at.seconds, at.nanos))));
        requests.truncate(KEPT_FAILURES);
        Ok(Response::new(v1::ListFailedRequestsResponse { requests, unanswered }))
    }
}

impl UsageApi {
    /// What each host of the app has answered, and the hosts that have not.
    async fn gather<T>(
        &self,
        state: &ClusterState,
        app: &App,
        query: &AppQuery,
        read: fn(AppAnswer) -> Result<T, String>,
    ) -> Result<(BTreeMap<NodeId, T>, Vec<v1::Unanswered>), Status> {
        let member = self.0.member()?;
        let answers = surveyor(state, &member).ask_all(app, query).await;
        let mut found = BTreeMap::new();
        let mut unanswered = Vec::new();
        for (node, answer) in answers {
            match answer.and_then(read) {
                Ok(value) => drop(found.insert(node, value)),
                Err(reason) => {
                    unanswered.push(v1::Unanswered { node_name: view::node_name(state, node), reason })
                }
            }
        }
        Ok((found, unanswered))
    }
}

pub(super) async fn survey_sites(context: &ApiContext) -> Result<BTreeMap<AppName, SiteSurvey>, Status> {
    let state = context.local_state()?;
    let member = context.member()?;
    Ok(surveyor(&state, &member).all_sites().await)
}

const fn surveyor<'s>(state: &'s ClusterState, member: &'s MemberHandles) -> Surveyor<'s> {
    Surveyor { state, gossip: &member.gossip, hosts: &member.queries }
}

/// The usage of an app on each node that reports one.
pub(super) async fn of_app(
    context: &ApiContext,
    state: &ClusterState,
    app: &AppName,
) -> BTreeMap<NodeId, v1::Usage> {
    let Ok(member) = context.member() else { return BTreeMap::new() };
    let surveyor = &surveyor(state, &member);
    let mut queries = Vec::new();
    for (app, node) in running(state, Some(app)) {
        queries.push(async move {
            match ask(surveyor, node, &app).await {
                Ok(usage) => usage.map(|usage| (node, usage)),
                Err(error) => {
                    tracing::debug!(%node, %app, %error, "cannot query the app's usage");
                    None
                }
            }
        });
    }
    let answers: Vec<_> = stream::iter(queries).buffer_unordered(AT_ONCE).collect().await;
    answers.into_iter().flatten().collect()
}

/// The limit is not part of a revision, so a rollback would run out of memory too.
pub(super) fn refuse_low_limit(
    context: &ApiContext,
    state: &ClusterState,
    spec: &AppSpec,
    usage: &BTreeMap<NodeId, v1::Usage>,
) -> Result<(), Status> {
    let applied = state.apps.get(&spec.name).and_then(|app| app.spec.memory_max);
    let Some(limit) = spec.memory_max.filter(|limit| Some(*limit) != applied) else { return Ok(()) };
    let gossip = context.observed().gossip;
    for (node, usage) in usage {
        let total = gossip.members.get(node).and_then(|member| member.facts.memory);
        if total.is_some_and(|total| usage.memory_bytes >= limit.on_host_with(total)) {
            return Err(refused(message!(
                "`service.memory_max` is {limit}, but {} already uses {} on {}",
                spec.name, memory::text(usage.memory_bytes), view::node_name(state, *node);
                hint: "raise the limit; if the app has leaked, run `relupctl app restart {}` first", spec.name
            )));
        }
    }
    Ok(())
}

/// The instances that are not known to be down.
fn running(state: &ClusterState, only: Option<&AppName>) -> Vec<(AppName, NodeId)> {
    let mut found = Vec::new();
    for app in state.apps.values().filter(|app| only.is_none_or(|only| only == app.name())) {
        for (node, instance) in &app.instances {
            let is_down =
                instance.observed.as_ref().is_some_and(|seen| matches!(seen.running, Running::Down));
            if !is_down && state.present(*node).is_ok() {
                found.push((app.name().clone(), *node));
            }
        }
    }
    found
}

async fn ask(surveyor: &Surveyor<'_>, node: NodeId, app: &AppName) -> Result<Option<v1::Usage>, String> {
    Ok(surveyor.ask(node, app, AppQuery::Usage(Nothing {})).await?.usage)
}

fn disks(observed: &view::Observed) -> Vec<v1::HostDisk> {
    let reachable = observed.gossip.members.iter().filter(|(node, _)| !observed.is_silent(**node));
    let disks = reachable.filter_map(|(node, member)| {
        let disk = member.facts.fullest_disk.as_ref()?;
        Some(v1::HostDisk {
            node_id: node.to_string(),
            path: disk.path.clone(),
            free_bytes: disk.free,
            size_bytes: disk.size,
            low: member.facts.is_low_on_space,
            free_inodes: disk.free_inodes,
        })
    });
    disks.collect()
}

fn loads(observed: &view::Observed) -> Vec<v1::HostLoad> {
    let loads = observed.gossip.alive().filter_map(|(node, member)| {
        let load = member.facts.load?;
        Some(v1::HostLoad {
            node_id: node.to_string(),
            memory_bytes: member.facts.memory?,
            used_memory_percent: load.used_memory_percent,
            load_average: f64::from(load.average_tenths) / 10.0,
            cpus: load.cpus,
        })
    });
    loads.collect()
}
