//! Checks at the end of a deploy that visitors can reach the app.

use crate::connection::{Session, answer};
use relupd_core::Message;
use relupd_core::instance::StateName;
use relupd_proto::api::v1;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A proxy reloads for an app's first deploy.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the hosts know whether their proxies listen, and returns the app as it is then. Health checks go to the app
/// directly, so a rollout completes without a proxy. Fails if no host serves the app for that reason.
pub(super) async fn confirm(session: &Session, mut app: v1::App) -> anyhow::Result<v1::App> {
    if app.instances.iter().any(|instance| instance.service() == v1::Service::Unspecified) {
        return require_proxy_up_to_0_5_0(session, &app).await.map(|()| app);
    }
    let request = v1::GetAppRequest { name: app.name.clone() };
    let polling = async {
        while app.instances.iter().any(|instance| instance.is_healthy() && !instance.serves()) {
            sleep(POLL_INTERVAL).await;
            let found = answer(session.apps().get_app(request.clone()).await);
            let Some(found) = session.format.ok_or_warn(found, "cannot check that the proxy is ready") else {
                return;
            };
            app = found.app.unwrap_or_default();
        }
    };
    tokio::select! {
        _ = timeout(LOAD_TIMEOUT, polling) => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    let cut_off = app.instances.iter().find(|instance| instance.service() == v1::Service::ProxyDown);
    if let Some(host) = cut_off.filter(|_| !app.instances.iter().any(v1::Instance::serves)) {
        let reason = if host.trouble.is_empty() { &host.cause } else { &host.trouble };
        return Err(proxy_not_ready(&app, &host.node_name, reason));
    }
    Ok(app)
}

fn proxy_not_ready(app: &v1::App, node: &str, reason: &str) -> anyhow::Error {
    let context = format!("{} is deployed, but the proxy on {node} is not ready for it", app.name);
    Message::from_line(reason).context(context).into()
}

/// These daemons do not report whether a host serves, so their proxies are asked.
async fn require_proxy_up_to_0_5_0(session: &Session, app: &v1::App) -> anyhow::Result<()> {
    let request = v1::CheckCertificatesRequest { app: app.name.clone(), domains: Vec::new() };
    // The daemon asks only the reachable hosts that have the app.
    let asked = app
        .instances
        .iter()
        .filter(|one| !one.settled.is_empty() && StateName::parse(&one.state) != StateName::Unknown)
        .count();
    let mut problem = None;
    let polling = async {
        loop {
            let checked = answer(session.apps().check_certificates(request.clone()).await);
            let Some(checked) = session.format.ok_or_warn(checked, "cannot check that the proxy is ready")
            else {
                return;
            };
            let is_served = checked.unconfirmed.len() < asked;
            problem = if is_served { None } else { checked.unconfirmed.into_iter().next() };
            if problem.is_none() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = timeout(LOAD_TIMEOUT, polling) => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    let Some(host) = problem else { return Ok(()) };
    Err(proxy_not_ready(app, &host.node_name, &host.reason))
}
