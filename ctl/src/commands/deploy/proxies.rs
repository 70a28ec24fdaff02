//! Checks at the end of a deploy that visitors can reach the app.

use crate::connection::{Session, answer};
use relupd_core::Message;
use relupd_proto::api::v1;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long to wait for the proxies to listen. A proxy reloads for an app's first deploy.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the hosts know whether their proxies listen, and returns the app as it is then. Health checks go to the app
/// directly, so a rollout completes without a proxy. Fails if no host serves the app for that reason.
pub(super) async fn confirm(session: &Session, mut app: v1::App) -> anyhow::Result<v1::App> {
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
        let context =
            format!("{} is deployed, but the proxy on {} is not ready for it", app.name, host.node_name);
        return Err(Message::from_line(reason).context(context).into());
    }
    Ok(app)
}
