//! Finds the apps that a drain takes down, starts it, and waits for it to finish.

use crate::connection::{Session, answer, present};
use crate::output::human;
use crate::prompt::risk::{Consent, Risks, UNCHANGED};
use crate::scope::time_limit;
use relupd_core::bail;
use relupd_core::risk::{Risk, RiskKind};
use relupd_proto::api::v1;
use relupd_proto::downtime::Downtime;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The apps that go down with a node.
pub(crate) async fn apps_that_need(node: &str, session: &Session) -> anyhow::Result<Vec<(String, Downtime)>> {
    let list = time_limit::call(session, session.apps().list_apps(v1::ListAppsRequest {})).await?;
    let downtime = |app: &v1::App| {
        let is_named = |one: &&v1::Instance| one.node_name == node || one.node_id.eq_ignore_ascii_case(node);
        let instance = app.instances.iter().find(is_named)?;
        Some((app.name.clone(), app.downtime_without(&instance.node_id)?))
    };
    Ok(list.apps.iter().filter_map(downtime).collect())
}

/// Drains a node, with the operator's consent to its risks.
pub(crate) async fn start(
    session: &Session,
    request: v1::DrainNodeRequest,
    consent: &mut Consent,
) -> anyhow::Result<v1::Node> {
    if !session.reports_risks() && !request.keep_apps {
        let affected = apps_that_need(&request.node, session).await?;
        let harms = Vec::from_iter(affected.iter().map(|(app, why)| why.harm(app)));
        consent.obtain(session.format, &Risks::of(Risk::drains(&request.node, &harms)), UNCHANGED).await?;
    }
    let drain = |v1::Consent { accepted }| {
        let accepts = |kind: RiskKind| accepted.iter().any(|name| name == kind.name());
        let (force, allow_downtime) = (accepts(RiskKind::CostsQuorum), accepts(RiskKind::Downtime));
        let request = v1::DrainNodeRequest { force, allow_downtime, ..request.clone() };
        time_limit::call(session, async move { session.nodes().drain_node(request).await })
    };
    present(consent.send(session.format, UNCHANGED, drain).await?.node)
}

/// Waits until other nodes have taken over the node's raft role and its apps have stopped.
pub(crate) async fn wait_until_drained(mut node: v1::Node, session: &Session) -> anyhow::Result<v1::Node> {
    let (since, mut reported) = (human::now(), Vec::new());
    while let Some(drain) = node.drain.as_ref().filter(|drain| !drain.waits_for.is_empty()) {
        let waits = drain.waits_for.join(", ");
        if drain.waits_for != reported {
            session.format.note(format!("waiting until {waits}"));
            reported.clone_from(&drain.waits_for);
        }
        let waited = (human::now() - since).as_secs().unsigned_abs();
        if session.timeout.is_some_and(|limit| waited >= limit.as_secs()) {
            bail!(
                "timed out while still draining: do not shut down {} until {waits}", node.name;
                hint: "see `relupctl node show {}`", node.name
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let request = v1::GetNodeRequest { node: node.id.clone() };
        node = present(answer(session.nodes().get_node(request).await)?.node)?;
    }
    Ok(node)
}
