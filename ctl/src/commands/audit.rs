//! `relupctl audit`.

use crate::connection::{Session, answer};
use crate::error::exit::Exit;
use crate::output::human;
use crate::view::audit::{findings_text, holders_text, sockets_text, upgrade_keys_note};
use relupd_proto::api::v1::{self, FindingKind};

pub(crate) async fn run(app: String, session: &Session) -> anyhow::Result<Exit> {
    let mut client = session.audits().max_decoding_message_size(usize::MAX);
    let audit = answer(client.audit(v1::AuditRequest { app }).await)?;
    let count = |kind| {
        audit.hosts.iter().flat_map(|host| &host.findings).filter(|found| found.kind() == kind).count()
    };
    let hosts = human::count(audit.hosts.len(), "host");
    let (exit, verdict) =
        match (count(FindingKind::Open), count(FindingKind::Unknown) + audit.unanswered.len()) {
            (0, 0) => (Exit::Done, format!("{hosts} audited: no open findings")),
            (0, _) => (Exit::Incomplete, format!("{hosts} audited: some checks could not run")),
            (open, _) => (Exit::Open, format!("{hosts} audited: {}", human::count(open, "open finding"))),
        };
    session.format.print(&audit, |audit| {
        let (sockets, holders) = (sockets_text(&audit.hosts), holders_text(&audit.ca_key_holders));
        format!("{sockets}\n\n{holders}{}{verdict}", findings_text(&audit.hosts))
    })?;
    session.format.note_unanswered(&audit.unanswered);
    // The findings stand without this note, so a failure to get it does not fail the audit.
    let upgrade = answer(session.upgrades().get_upgrade(v1::GetUpgradeRequest::default()).await);
    let is_limited_key = upgrade.as_ref().is_err_and(|error| error.has_code("forbidden"));
    if !is_limited_key
        && let Some(upgrade) =
            session.format.ok_or_warn(upgrade, "cannot list the keys that hosts trust for upgrades")
    {
        upgrade_keys_note(&upgrade.nodes).into_iter().for_each(|note| session.format.note(note));
    }
    Ok(exit)
}
