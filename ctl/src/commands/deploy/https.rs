//! Waits briefly for an app's first certificates. A deploy never fails for lack of them.

use crate::connection::{Session, answer};
use relupd_core::spec::AppSpec;
use relupd_proto::api::v1;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// An order usually takes a few seconds.
const PATIENCE: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the app as the cluster last showed it, which is empty if it does not respond.
pub(super) async fn wait(session: &Session, spec: &AppSpec) -> v1::App {
    let mut last = None;
    let polling = async {
        let request = v1::GetAppRequest { name: spec.name.to_string() };
        while let Ok(found) = answer(session.apps().get_app(request.clone()).await) {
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

fn is_being_ordered(certificate: &v1::SiteCertificate) -> bool {
    certificate.state() == v1::CertificateState::Pending && certificate.error.is_empty()
}
