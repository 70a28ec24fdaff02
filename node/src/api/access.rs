//! Records refusals, backups and reads in the audit trail, and lists the records of all nodes.

use super::caller::Peer;
use super::context::{ApiContext, Rpc};
use super::error::{Denied, REFUSED_APP};
use super::{resolve, view};
use crate::query::AppQuery;
use crate::trail::{Access, Action, local_actor};
use axum::extract::State;
use axum::middleware::{Next, from_fn_with_state};
use relupd_core::chain;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::ClusterState;
use relupd_net::identity::PeerIdentity;
use relupd_proto::api::v1;
use rustls::CertificateError;
use std::io;
use std::net::IpAddr;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};

/// The limit on the records in a response, which keeps it below gRPC's limit of 4 MiB.
const MAX_LISTED: u32 = 10_000;

/// How the names of methods that change nothing begin. The cluster's state often has no answer for them, which is not
/// worth a record.
const QUERIES: [&str; 12] = [
    "Audit", "Check", "Compare", "Describe", "Diff", "Explain", "Follow", "Get", "List", "Read", "Search",
    "Watch",
];

/// Records refusals and backups around all routes, so that no method can forget to.
pub(super) fn recorded(routes: Routes, context: ApiContext) -> Routes {
    Routes::from(routes.into_axum_router().layer(from_fn_with_state(context, record_call)))
}

async fn record_call(
    State(context): State<ApiContext>,
    request: axum::extract::Request,
    next: Next,
) -> axum::response::Response {
    let peer = request.extensions().get::<Peer>().cloned();
    let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
    let response = next.run(request).await;
    // A call that fails before its first message has its status in the headers.
    let status = Status::from_header_map(response.headers());
    if let Some(peer) = peer
        && let Some((action, detail)) = outcome(&method, status.as_ref())
        && let Some(member) = context.control().member()
    {
        let state = member.cluster.state();
        let actor = actor(&peer, &state, member.cluster.me());
        let app =
            response.headers().get(REFUSED_APP).and_then(|app| app.to_str().ok()?.parse::<AppName>().ok());
        let app = app.filter(|app| state.apps.contains_key(app)).map(|app| app.to_string());
        member.access.record(Access { actor, action, app, detail });
    }
    response
}

/// What to record for a call. The status's message is left out, because it can quote the request. `method` is one of
/// the API's, because any other is answered as unimplemented.
fn outcome(method: &str, status: Option<&Status>) -> Option<(Action, Option<String>)> {
    let Some(status) = status.filter(|status| status.code() != Code::Ok) else {
        return (method == "BackupCluster").then_some((Action::Backup, None));
    };
    let is_command = !QUERIES.iter().any(|verb| method.starts_with(verb));
    let reason = match status.code() {
        Code::PermissionDenied => "is not allowed for this caller",
        Code::FailedPrecondition if is_command => "was rejected by the cluster",
        _ => return None,
    };
    Some((Action::Refused, Some(format!("{method} {reason}"))))
}

fn actor(peer: &Peer, state: &ClusterState, me: NodeId) -> String {
    let certificate = match peer {
        Peer::Local { uid } => return local_actor(state, me, *uid),
        Peer::Certificate(certificate) => certificate,
    };
    match certificate.operator(state) {
        Ok(operator) => return operator.name.clone(),
        Err(Denied::Expired { name, .. }) => return format!("expired key of {name}"),
        Err(_) => {}
    }
    // The name in such a certificate is only a claim, so it must not look like that operator.
    match PeerIdentity::from_certificate(&certificate.der) {
        Ok((holder, _)) => format!("invalid certificate of {holder}"),
        Err(_) => "invalid certificate".to_owned(),
    }
}

/// The record for a handshake that failed because of the client's certificate. TLS does not reveal the name in it.
pub(super) fn refused_handshake(error: &io::Error, client: IpAddr) -> Option<Access> {
    let reason = match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(CertificateError::Revoked) => "it is revoked",
        rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => "it has expired",
        rustls::Error::InvalidCertificate(_) | rustls::Error::Other(_) => "this cluster does not trust it",
        _ => return None,
    };
    Some(Access {
        actor: format!("client at {client}"),
        action: Action::RefusedCertificate,
        app: None,
        detail: Some(reason.to_owned()),
    })
}

/// Records that an admitted caller reads an app's data. A stream calls it once.
pub(crate) fn record_read<T>(context: &ApiContext, request: &Request<T>, action: Action, app: &str) {
    if let Some(member) = context.control().member()
        && let Some(access) = read_access(context, request, action, app)
    {
        member.access.record(access);
    }
}

/// Records that an admitted caller reads a part of a crash dump. The parts of one dump count once.
pub(crate) fn record_dump(context: &ApiContext, request: &Request<v1::ReadDumpRequest>) {
    let Some(member) = context.control().member() else { return };
    let Some(access) = read_access(context, request, Action::ReadDump, &request.get_ref().app) else {
        return;
    };
    if request.get_ref().from == 0 {
        member.access.record(access);
    } else {
        member.access.record_part(access);
    }
}

/// `None` if there is no such app, and so nothing to read.
fn read_access<T>(context: &ApiContext, request: &Request<T>, action: Action, app: &str) -> Option<Access> {
    let state = context.state()?;
    let app = app.parse::<AppName>().ok().filter(|app| state.apps.contains_key(app))?;
    let actor = actor(request.extensions().get::<Peer>()?, &state, context.control().me());
    Some(Access { actor, action, app: Some(app.to_string()), detail: None })
}

/// Gathers the records for an admitted caller. Works without a quorum.
pub(crate) async fn list(
    context: &ApiContext,
    mut wanted: v1::ListAccessRequest,
) -> Rpc<v1::ListAccessResponse> {
    let state = context.local_state()?;
    let nodes: Vec<NodeId> = if wanted.node.is_empty() {
        state.present_nodes().map(|node| node.id).collect()
    } else {
        vec![resolve::node(&state, &wanted.node)?.id]
    };
    if wanted.last == 0 || wanted.last > MAX_LISTED {
        wanted.last = MAX_LISTED;
    }
    let asked = nodes.into_iter().map(|node| (node, AppQuery::Access(wanted.clone()))).collect();
    let member = context.member()?;
    let mut records: Vec<v1::AccessRecord> = Vec::new();
    let mut unanswered = Vec::new();
    for (node, answer) in member.queries.ask_each(None, asked).await {
        let node_name = view::node_name(&state, node);
        match answer {
            Ok(answer) => {
                let named = |record| v1::AccessRecord { node_name: node_name.clone(), ..record };
                records.extend(answer.access.into_iter().map(named));
            }
            Err(error) => unanswered.push(v1::Unanswered { node_name, reason: chain(&error) }),
        }
    }
    records.sort_by_key(|record| record.at.map(|at| (at.seconds, at.nanos)));
    let surplus = records.len().saturating_sub(wanted.last as usize);
    records.drain(..surplus);
    Ok(Response::new(v1::ListAccessResponse { records, unanswered }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_recorded_without_their_message() {
        let detail = |method: &str, code| outcome(method, Some(&Status::new(code, "hunter2")))?.1;
        assert_eq!(
            detail("GetApp", Code::PermissionDenied).unwrap(),
            "GetApp is not allowed for this caller"
        );
        assert_eq!(
            detail("SetSecret", Code::FailedPrecondition).unwrap(),
            "SetSecret was rejected by the cluster"
        );
        assert_eq!(detail("GetApp", Code::FailedPrecondition), None);
        assert_eq!(detail("Anything", Code::Unimplemented), None);
    }

    #[test]
    fn only_a_backup_that_was_handed_out_is_recorded_as_one() {
        assert_eq!(outcome("BackupCluster", None), Some((Action::Backup, None)));
        assert_eq!(outcome("BackupCluster", Some(&Status::unavailable(""))), None);
        assert_eq!(outcome("GetStatus", None), None);
    }

    #[test]
    fn a_handshake_is_recorded_only_if_it_had_a_certificate() {
        let client = IpAddr::from([127, 0, 0, 1]);
        let of = |error: rustls::Error| refused_handshake(&io::Error::other(error), client);
        assert_eq!(of(CertificateError::Revoked.into()).unwrap().actor, "client at 127.0.0.1");
        assert_eq!(of(rustls::Error::NoCertificatesPresented), None);
    }
}
