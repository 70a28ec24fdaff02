//! `relupctl app make-public`.

use crate::connection::{Session, answer, present, stored_spec};
use crate::prompt::risk::Consent;
use crate::rollout::start::apply_spec;
use relupd_core::bail;
use relupd_core::risk::RiskKind;
use relupd_core::spec::to_toml;
use relupd_proto::api::v1;

pub(super) async fn run(session: &Session, name: String) -> anyhow::Result<()> {
    let app = present(answer(session.apps().get_app(v1::GetAppRequest { name }).await)?.app)?;
    let mut spec = stored_spec::parse(&app.name, &app.spec)?;
    let Some(proxy) = &mut spec.proxy else {
        bail!("the spec of app {} has no [proxy]", app.name; hint: "see `relupctl app diff {}`", app.name)
    };
    proxy.allow.clear();
    proxy.password_secret = None;
    // These are what the command is for, whoever has added the keys.
    let mut consent = Consent::new(session.format, true);
    consent.accept([RiskKind::PublicSite.name(), RiskKind::OverwritesSpec.name()]);
    let applied = present(apply_spec(session, &to_toml(&spec), &mut consent).await?.app)?;
    session.format.print(&applied, |app| format!("the site of {} is public", app.name))
}
