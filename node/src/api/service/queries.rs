//! Requests that only an app's hosts can answer: errors, crash dumps, peers and audits.

use crate::api::context::{ApiContext, Rpc};
use crate::api::error::{invalid, refused, unavailable};
use crate::api::{resolve, view};
use crate::query::{AppQuery, QueryError};
use crate::sites::survey::Surveyor;
use relupd_core::failover::site_hosts;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::node::Role;
use relupd_core::{Message, chain, message};
use relupd_proto::api::v1;
use relupd_proto::peer::v1::{AppAnswer, Domains, DumpQuestion, Nothing};
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::{Request, Response, Status};

const VARIABLES_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The node with this name or id, or all of the app's nodes if `node` is empty.
pub(super) fn nodes_of(state: &ClusterState, app: &App, node: &str) -> Result<Vec<NodeId>, Status> {
    if node.is_empty() {
        return Ok(app.instances.keys().copied().filter(|node| state.present(*node).is_ok()).collect());
    }
    let (node, name) = (resolve::node(state, node)?, app.name());
    if app.instances.contains_key(&node.id) {
        return Ok(vec![node.id]);
    }
    Err(refused(
        message!("app {name} is not placed on {}", node.name; hint: "see `relupctl app show {name}`"),
    ))
}

/// Like [`nodes_of`], and also the nodes whose proxies forward the app's requests.
pub(super) fn site_nodes_of(state: &ClusterState, app: &App, node: &str) -> Result<Vec<NodeId>, Status> {
    let all = Vec::from_iter(site_hosts(state, app).map(|host| host.id));
    if node.is_empty() {
        return Ok(all);
    }
    let named = resolve::node(state, node)?.id;
    if all.contains(&named) { Ok(vec![named]) } else { nodes_of(state, app, node) }
}

/// Whether the node's proxy has the app's site, or should have it.
fn has_site(state: &ClusterState, app: &App, node: NodeId) -> bool {
    let serves_every_app = state.present(node).is_ok_and(|node| node.runs_proxy);
    serves_every_app || app.instances.get(&node).is_some_and(|instance| !instance.is_empty())
}

/// The responses from an app's nodes, with the node names.
#[derive(Default)]
struct Replies {
    answers: Vec<(String, AppAnswer)>,
    unanswered: Vec<v1::Unanswered>,
}

/// Works without a quorum, because operators need it most during an outage.
async fn ask(context: &ApiContext, app: &str, node: &str, query: AppQuery) -> Result<Replies, Status> {
    let state = context.local_state()?;
    let app = resolve::app(&state, app)?;
    ask_nodes(context, Some(app.name()), nodes_of(&state, app, node)?, query).await
}

async fn ask_nodes(
    context: &ApiContext,
    app: Option<&AppName>,
    mut nodes: Vec<NodeId>,
    query: AppQuery,
) -> Result<Replies, Status> {
    let state = context.local_state()?;
    nodes.sort_by_cached_key(|node| view::node_name(&state, *node));
    let asked = nodes.into_iter().map(|node| (node, query.clone())).collect();
    let mut replies = Replies::default();
    for (node, answer) in context.member()?.queries.ask_each(app, asked).await {
        let node_name = view::node_name(&state, node);
        match answer {
            Ok(answer) => replies.answers.push((node_name, answer)),
            Err(error) => replies.unanswered.push(v1::Unanswered { node_name, reason: chain(&error) }),
        }
    }
    Ok(replies)
}

/// Asks each host that serves the app, drained ones included, and waits only briefly for one that does not respond.
async fn ask_installed(context: &ApiContext, app: &str, query: AppQuery) -> Result<Replies, Status> {
    let (state, member) = (context.fresh_state().await?, context.member()?);
    let app = resolve::app(&state, app)?;
    let surveyor = Surveyor { state: &state, gossip: &member.gossip, hosts: &member.queries };
    let mut answers = Box::pin(surveyor.ask_all(app, &query)).await;
    answers.retain(|(node, _)| has_site(&state, app, *node));
    answers.sort_by_cached_key(|(node, _)| view::node_name(&state, *node));
    let mut replies = Replies::default();
    for (node, answer) in answers {
        let node_name = view::node_name(&state, node);
        match answer {
            Ok(answer) => replies.answers.push((node_name, answer)),
            Err(reason) => replies.unanswered.push(v1::Unanswered { node_name, reason }),
        }
    }
    Ok(replies)
}

/// Makes the app's hosts report recently edited variables. A host that misses the timeout reports them later.
pub(super) async fn await_variables(context: &ApiContext, app: &AppName) {
    let (Some(state), observed) = (context.state(), context.observed()) else { return };
    let nodes = state.apps.get(app).into_iter().flat_map(|app| app.instances.keys().copied());
    let nodes = nodes.filter(|node| !observed.is_silent(*node)).collect();
    let asking = ask_nodes(context, Some(app), nodes, AppQuery::Variables(Nothing {}));
    let _late = tokio::time::timeout(VARIABLES_TIMEOUT, asking).await;
}

/// Whether the node's daemon answers a question about this app now. Gossip takes a while to notice that a host has died.
pub(super) async fn responds(context: &ApiContext, node: NodeId, app: &AppName) -> Result<bool, Status> {
    if context.observed().is_silent(node) {
        return Ok(false);
    }
    let member = context.member()?;
    let asking = member.queries.ask(node, app, AppQuery::Variables(Nothing {}));
    Ok(matches!(
        tokio::time::timeout(RESPONSE_TIMEOUT, asking).await,
        Ok(Ok(_) | Err(QueryError::Refused(_)))
    ))
}

pub(super) async fn check_certificates(
    context: &ApiContext,
    request: v1::CheckCertificatesRequest,
) -> Result<v1::CheckCertificatesResponse, Status> {
    let (state, observed) = (context.local_state()?, context.observed());
    let app = resolve::app(&state, &request.app)?;
    let mut nodes = site_nodes_of(&state, app, "")?;
    let serves_every_app = |node: &NodeId| state.present(*node).is_ok_and(|node| node.runs_proxy);
    // Any other proxy takes an app's domains only when the app is installed on its host.
    let is_installed = |node: &NodeId| app.instances.get(node).is_some_and(|found| found.settled.is_some());
    nodes.retain(|node| {
        (serves_every_app(node) || (is_installed(node) && !app.ends_on(*node))) && !observed.is_silent(*node)
    });
    let query = AppQuery::Certificates(Domains { names: request.domains });
    let replies = ask_nodes(context, Some(app.name()), nodes, query).await?;
    Ok(v1::CheckCertificatesResponse { unconfirmed: replies.unanswered })
}

pub(super) async fn list_dumps(
    context: &ApiContext,
    request: v1::ListDumpsRequest,
) -> Result<v1::ListDumpsResponse, Status> {
    let Replies { answers, unanswered } =
        ask(context, &request.app, &request.node, AppQuery::Dumps(Nothing {})).await?;
    let mut dumps = Vec::new();
    for (node, answer) in answers {
        dumps.extend(answer.dumps.into_iter().map(|dump| v1::Dump { node_name: node.clone(), ..dump }));
    }
    dumps.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(v1::ListDumpsResponse { dumps, unanswered })
}

pub(super) async fn list_errors(
    context: &ApiContext,
    request: v1::ListErrorsRequest,
) -> Result<v1::ListErrorsResponse, Status> {
    let Replies { answers, mut unanswered } =
        ask(context, &request.app, &request.node, AppQuery::Errors(Nothing {})).await?;
    let mut errors = Vec::new();
    for (node_name, answer) in answers {
        let named = |error| v1::AppError { node_names: vec![node_name.clone()], ..error };
        errors.extend(answer.errors.into_iter().map(named));
        let reason = Some(answer.no_collector).filter(|reason| !reason.is_empty());
        unanswered.extend(reason.map(|reason| v1::Unanswered { node_name, reason }));
    }
    Ok(v1::ListErrorsResponse { errors: view::gates::merged(errors), unanswered })
}

pub(super) async fn list_samples(
    context: &ApiContext,
    request: v1::ListSamplesRequest,
) -> Result<v1::ListSamplesResponse, Status> {
    let state = context.local_state()?;
    let app = resolve::app(&state, &request.app)?;
    // The caller names the nodes of a rollout, of which some may have been removed since.
    let nodes = request.nodes.iter().filter_map(|node| resolve::node(&state, node).ok()).map(|node| node.id);
    let Replies { answers, unanswered } =
        ask_nodes(context, Some(app.name()), nodes.collect(), AppQuery::Samples(Nothing {})).await?;
    let named = |(node, answer): (String, AppAnswer)| {
        answer.samples.into_iter().map(move |sample| v1::Sample { node_name: node.clone(), ..sample })
    };
    Ok(v1::ListSamplesResponse { samples: answers.into_iter().flat_map(named).collect(), unanswered })
}

/// Only the leader's clock and time zone rules count, so that every node gives the same answer.
pub(super) async fn expect_open_window(
    context: &ApiContext,
    state: &ClusterState,
    app: &App,
) -> Result<(), Status> {
    if app.spec.upgrade.window.is_empty() {
        return Ok(());
    }
    let (member, name) = (context.member()?, app.name());
    let unknown = |why: Message| {
        unavailable(why.context(message!("cannot check the deploy window of {name}"; hint: "try again")))
    };
    let leader = member.cluster.raft_status().leader;
    let leader = state
        .present_nodes()
        .find(|node| Some(node.raft_id) == leader)
        .ok_or_else(|| unknown("there is no leader".into()))?;
    let answer = member.queries.ask(leader.id, name, AppQuery::Window(Nothing {})).await;
    match answer.map_err(|error| unknown(Message::of(&error)))?.verdict.as_str() {
        "" => Ok(()),
        closed => Err(refused(Message::from_line(closed).context(message!(
            "app {name} is outside its deploy window"; hint: "wait for it, or pass --override with a reason"
        )))),
    }
}

pub(super) async fn read_dump(
    context: &ApiContext,
    request: v1::ReadDumpRequest,
) -> Result<v1::ReadDumpResponse, Status> {
    let v1::ReadDumpRequest { app, node, name, from } = request;
    if node.is_empty() {
        return Err(invalid(message!("no node given"; hint: "specify the node that has the dump")));
    }
    let mut replies = ask(context, &app, &node, AppQuery::Dump(DumpQuestion { name, from })).await?;
    let data = replies.answers.pop().map(|(_, answer)| v1::ReadDumpResponse { data: answer.data });
    data.ok_or_else(|| {
        unavailable(format!("{node}: {}", replies.unanswered.pop().unwrap_or_default().reason))
    })
}

pub(super) async fn list_peers(context: &ApiContext, app: &str) -> Result<v1::ListPeersResponse, Status> {
    let Replies { answers, unanswered } = ask(context, app, "", AppQuery::Peers(Nothing {})).await?;
    let peers = answers
        .into_iter()
        .map(|(node_name, answer)| v1::AppPeer { node_name, ..answer.peer.unwrap_or_default() });
    let mut peers: Vec<_> = peers.collect();
    let named: BTreeSet<String> =
        peers.iter().map(|peer| peer.name.clone()).filter(|name| !name.is_empty()).collect();
    for peer in peers.iter_mut().filter(|peer| !peer.name.is_empty()) {
        let seen =
            peer.sees_by_tls.iter().chain(&peer.sees_without_tls).chain([&peer.name]).cloned().collect();
        peer.misses = named.difference(&seen).cloned().collect();
        // A removed host keeps reconnecting until every VM has learned of its removal. That is harmless.
        peer.reconnects.retain(|other, _| named.contains(other));
    }
    Ok(v1::ListPeersResponse { peers, unanswered })
}

pub(super) struct AuditApi(pub(super) ApiContext);

impl v1::audit_service_server::AuditService for AuditApi {
    async fn audit(&self, request: Request<v1::AuditRequest>) -> Rpc<v1::AuditResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let query = AppQuery::Audit(Nothing {});
        let Replies { answers, unanswered } = match request.get_ref().app.as_str() {
            "" => {
                let all = self.0.local_state()?.present_nodes().map(|node| node.id).collect();
                ask_nodes(&self.0, None, all, query).await?
            }
            app => ask(&self.0, app, "", query).await?,
        };
        let hosts = answers
            .into_iter()
            .map(|(node_name, answer)| v1::HostAudit { node_name, ..answer.audit.unwrap_or_default() });
        let state = self.0.local_state()?;
        let ca_key_holders =
            if request.get_ref().app.is_empty() { view::authority::key_holders(&state) } else { Vec::new() };
        let mut hosts = Vec::from_iter(hosts);
        // The audit of one app also describes the host, and so the app's neighbours.
        if self.0.limited_key().is_some() {
            for host in &mut hosts {
                host.sockets.retain(|socket| socket.app == request.get_ref().app);
                host.findings.retain(|finding| finding.app == request.get_ref().app);
            }
        }
        Ok(Response::new(v1::AuditResponse { hosts, unanswered, ca_key_holders }))
    }

    async fn check_site_access(
        &self,
        request: Request<v1::CheckSiteAccessRequest>,
    ) -> Rpc<v1::CheckSiteAccessResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let replies =
            ask_installed(&self.0, &request.get_ref().app, AppQuery::SiteAccess(Nothing {})).await?;
        Ok(Response::new(v1::CheckSiteAccessResponse { unconfirmed: replies.unanswered }))
    }

    async fn check_own_ports(
        &self,
        request: Request<v1::CheckOwnPortsRequest>,
    ) -> Rpc<v1::CheckOwnPortsResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let replies = ask_installed(&self.0, &request.get_ref().app, AppQuery::OwnPorts(Nothing {})).await?;
        let open = replies.answers.into_iter().filter(|(_, answer)| answer.has_open_port);
        Ok(Response::new(v1::CheckOwnPortsResponse { open: open.map(|(node, _)| node).collect() }))
    }
}
