//! Waits briefly for an app's first certificates, and for its hosts to load them. A deploy never fails for lack of them.

use crate::connection::{Session, answer};
use relupd_core::instance::StateName;
use relupd_core::spec::AppSpec;
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// An order usually takes a few seconds.
const PATIENCE: Duration = Duration::from_secs(25);
/// Each host reloads its proxy for a domain's first certificate.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the app as the cluster last showed it, which is empty if it does not respond.
pub(super) async fn wait(session: &Session, spec: &AppSpec) -> v1::App {
    let mut last = None;
    let polling = async {
        let request = v1::GetAppRequest { name: spec.name.to_string() };
        loop {
            let found = answer(session.apps().get_app(request.clone()).await);
            let Some(found) = session.format.ok_or_warn(found, "cannot check the certificates") else {
                return;
            };
            let app = found.app.unwrap_or_default();
            let is_ordering = app.certificates.iter().any(is_being_ordered);
            if last.replace(app).is_none() && is_ordering {
                session.format.note("waiting for the certificates");
            }
            if !is_ordering {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = timeout(PATIENCE, polling) => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    last.unwrap_or_default()
}

/// Waits until the app's hosts serve its valid certificates. Returns a warning for each host that may not.
pub(super) async fn wait_for_hosts(session: &Session, app: &v1::App) -> Vec<Message> {
    let valid = app.certificates.iter().filter(|one| one.state() == v1::CertificateState::Valid);
    let domains = Vec::from_iter(valid.map(|one| one.domain.clone()));
    if domains.is_empty() {
        return Vec::new();
    }
    let request = v1::CheckCertificatesRequest { app: app.name.clone(), domains };
    let mut warnings =
        vec![message!("cannot confirm that the hosts serve HTTPS"; hint: "see `relupctl status`")];
    let polling = async {
        while let Ok(checked) = answer(session.apps().check_certificates(request.clone()).await) {
            warnings = Vec::from_iter(checked.unconfirmed.iter().map(|host| {
                Message::from_line(&host.reason).context(format!("{} may not serve HTTPS", host.node_name))
            }));
            if warnings.is_empty() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = timeout(LOAD_TIMEOUT, polling) => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    warnings
}

/// Fails if no host's proxy listens. Health checks go to the app directly, so a rollout completes without one.
pub(super) async fn require_proxy(session: &Session, app: &v1::App) -> anyhow::Result<()> {
    // The cluster did not return the app to `wait`, which reports a failed request.
    if app.name.is_empty() {
        return Ok(());
    }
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
    let context =
        format!("{} is deployed, but the proxy on {} is not ready for it", app.name, host.node_name);
    Err(Message::from_line(&host.reason).context(context).into())
}

fn is_being_ordered(certificate: &v1::SiteCertificate) -> bool {
    certificate.state() == v1::CertificateState::Pending && certificate.error.is_empty()
}
