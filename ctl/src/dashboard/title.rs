//! The part of the tab's title that is the same on every page. A hidden tab has no stream, so it asks for this instead.

use crate::connection::{Session, Target, status};
use crate::view::site::SiteState;
use relupd_proto::api::v1;
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct Title {
    cluster: String,
    /// Empty if there is none.
    outage: String,
}

impl Title {
    pub(super) async fn query(session: &Session) -> anyhow::Result<Self> {
        let status = status::with_traffic(session).await?;
        Ok(Self { cluster: cluster_name(session, &status), outage: outage(&status) })
    }
}

/// A cluster has no name of its own. Operators know it by its context, and otherwise by the host that they are on.
pub(super) fn cluster_name(session: &Session, status: &v1::GetStatusResponse) -> String {
    if let Target::Remote(remote) = session.target()
        && let Some(context) = &remote.context
    {
        return context.clone();
    }
    let host = status.cluster.as_ref().and_then(|all| all.nodes.iter().find(|node| node.id == all.this_node));
    host.map(|node| format!("cluster of {}", node.name)).unwrap_or_default()
}

fn outage(status: &v1::GetStatusResponse) -> String {
    let worst = status.apps.iter().map(|app| (SiteState::of(app), &app.name)).min();
    match worst {
        Some((state, name)) if state.is_outage() => format!("{name} {}", state.text()),
        _ if status.cluster.as_ref().is_some_and(|cluster| !cluster.confirmed) => "no quorum".to_owned(),
        _ => String::new(),
    }
}
