//! Waits briefly for an app's first certificates, and for its hosts to load them. A deploy never fails for lack of them.

use crate::connection::{Session, answer};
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

fn is_being_ordered(certificate: &v1::SiteCertificate) -> bool {
    certificate.state() == v1::CertificateState::Pending && certificate.error.is_empty()
}
