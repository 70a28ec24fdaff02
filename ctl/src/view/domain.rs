//! Formats the domains of apps.

use crate::output::{human, table};
use jiff::Timestamp;
use relupd_core::Message;
use relupd_proto::api::v1;

pub(crate) fn domains_text(domains: &[v1::Domain], now: Timestamp) -> String {
    if domains.is_empty() {
        return "no domains".to_owned();
    }
    let mut rows = table(&["domain", "app", "from", "state", "dns", "certificate", "expires"]);
    for domain in domains {
        rows.add_row([
            name(domain),
            domain.app.clone(),
            if domain.listed { "list" } else { "spec" }.to_owned(),
            state(domain, now),
            label_or_dash(domain.dns != 0, domain.dns()),
            label_or_dash(domain.certificate != 0, domain.certificate()),
            human::ago(domain.expires_at.as_ref(), now),
        ]);
    }
    let explained = domains.iter().filter(|domain| !domain.text.is_empty());
    let reasons = Vec::from_iter(
        explained.map(|domain| Message::from_line(&domain.text).context(name(domain)).lines("")),
    );
    if reasons.is_empty() { rows.text() } else { format!("{}\n\n{}", rows.text(), reasons.join("\n")) }
}

fn name(domain: &v1::Domain) -> String {
    match domain.state() {
        // It may be any text, also an empty one.
        v1::DomainState::Refused => format!("{:?}", domain.name),
        _ if domain.paths.is_empty() => domain.name.clone(),
        _ => Vec::from_iter(domain.paths.iter().map(|path| format!("{}{path}", domain.name))).join(", "),
    }
}

fn state(domain: &v1::Domain, now: Timestamp) -> String {
    match &domain.drops_at {
        Some(at) => format!("absent, goes {}", human::ago(Some(at), now)),
        None => human::label(domain.state()),
    }
}

fn label_or_dash(is_set: bool, value: impl serde::Serialize) -> String {
    if is_set { human::label(value) } else { human::NOTHING.to_owned() }
}
