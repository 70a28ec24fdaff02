//! Finds out whether a new or returning host serves its apps, and waits until it does.

use crate::connection::Session;
use crate::output::human;
use crate::scope::time_limit;
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use serde::Serialize;
use std::time::Duration;
use tokio::time::sleep;

/// A host may have to fetch a release, boot it and bake.
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// An app that a host should serve, but does not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct NotServing {
    pub(crate) node: String,
    app: String,
    reason: String,
    /// If the app is healthy nowhere, a new host is unlikely to do better.
    #[serde(skip)]
    pub(crate) is_healthy_elsewhere: bool,
}

impl NotServing {
    pub(crate) fn message(&self) -> Message {
        let Self { node, app, reason, .. } = self;
        Message::from_line(reason)
            .context(message!("{node} is not serving {app} yet"))
            .with_hint(format!("see `relupctl node show {node}`"))
    }
}

/// Checks the nodes with these names.
pub(crate) async fn check(session: &Session, nodes: &[&str]) -> anyhow::Result<Vec<NotServing>> {
    let list = time_limit::call(session, session.apps().list_apps(v1::ListAppsRequest {})).await?;
    let mut found = Vec::new();
    for app in list.apps.iter().filter(|app| app.should_run() && !app.current.is_empty()) {
        for instance in app.instances.iter().filter(|instance| nodes.contains(&instance.node_name.as_str())) {
            let reason = match obstacle(app, instance) {
                Some(reason) => Some(reason),
                None => missing_certificate(session, app, &instance.node_name).await?,
            };
            found.extend(reason.map(|reason| NotServing {
                node: instance.node_name.clone(),
                app: app.name.clone(),
                reason,
                is_healthy_elsewhere: app.instances.iter().any(v1::Instance::is_healthy),
            }));
        }
    }
    Ok(found)
}

/// Checks until nothing is left that `is_awaited`, or until the time is up. Returns the last result.
pub(crate) async fn wait(
    session: &Session,
    nodes: &[&str],
    is_awaited: impl Fn(&NotServing) -> bool,
) -> anyhow::Result<Vec<NotServing>> {
    let limit = session.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let started = human::now();
    let mut reported = Vec::new();
    loop {
        let found = check(session, nodes).await?;
        let Some(next) = found.iter().find(|one| is_awaited(one)) else { return Ok(found) };
        if human::now().duration_since(started).unsigned_abs() >= limit {
            session.format.note(format!("stopped waiting after {}", human::span(limit)));
            return Ok(found);
        }
        if !reported.contains(next) {
            let waiting = format!("waiting for {} on {}", next.app, next.node);
            // Hints are for a problem that outlasts the wait.
            session.format.note(format!("{waiting}: {}", Message::from_line(&next.reason).text));
            reported.push(next.clone());
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn obstacle(app: &v1::App, instance: &v1::Instance) -> Option<String> {
    // A catch-up can still restart the instance or roll it back.
    let is_catching_up = instance.settled != app.current || !instance.assignment.is_empty();
    if instance.serves() && !is_catching_up {
        return None;
    }
    let reason = if instance.drained {
        "the node is drained"
    } else if !instance.trouble.is_empty() {
        &instance.trouble
    } else if is_catching_up {
        "it has not caught up"
    } else if instance.is_healthy() {
        "its proxy is not listening"
    } else if instance.run_state() == v1::RunState::Down {
        "it has not started"
    } else {
        "it has not passed its health checks"
    };
    Some(reason.to_owned())
}

async fn missing_certificate(session: &Session, app: &v1::App, node: &str) -> anyhow::Result<Option<String>> {
    let valid = app.certificates.iter().filter(|one| one.state() == v1::CertificateState::Valid);
    let domains = Vec::from_iter(valid.map(|one| one.domain.clone()));
    if domains.is_empty() {
        return Ok(None);
    }
    let request = v1::CheckCertificatesRequest { app: app.name.clone(), domains };
    let checked = time_limit::call(session, session.apps().check_certificates(request)).await?;
    Ok(checked.unconfirmed.into_iter().find(|host| host.node_name == node).map(|host| host.reason))
}
