//! Formats the certificates of apps, and warns of their problems.

use super::trouble::note_troubles;
use crate::output::{OutputFormat, human, table};
use jiff::Timestamp;
use relupd_core::Message;
use relupd_proto::api::v1;

pub(crate) fn note_problems(format: OutputFormat, app: &v1::App) {
    note_troubles(format, app);
    for certificate in app.certificates.iter().filter(|certificate| !certificate.text.is_empty()) {
        format.note(Message::from_line(&certificate.text).context("warning"));
    }
}

/// `None` if no app uses HTTPS.
pub(crate) fn certificates_table(apps: &[v1::App], now: Timestamp) -> Option<String> {
    let mut rows = table(&["domain", "app", "certificate", "issuer", "expires", "next order"]);
    let all = Vec::from_iter(apps.iter().flat_map(|app| app.certificates.iter().map(move |one| (app, one))));
    for (app, certificate) in &all {
        let renews = certificate.retry_at.or(certificate.renews_at);
        rows.add_row([
            certificate.domain.clone(),
            app.name.clone(),
            state_text(certificate),
            human::or_dash(&certificate.issuer),
            human::ago(certificate.expires_at.as_ref(), now),
            human::ago(renews.as_ref(), now),
        ]);
    }
    (!all.is_empty()).then(|| rows.text())
}

pub(crate) fn state_text(certificate: &v1::SiteCertificate) -> String {
    let state =
        if certificate.untrusted { "untrusted".to_owned() } else { human::label(certificate.state()) };
    match (certificate.error.is_empty(), certificate.own) {
        (false, _) => format!("{state}, failing"),
        (true, true) => format!("{state}, your own"),
        (true, false) => state,
    }
}
