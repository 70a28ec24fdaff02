//! `relupctl app freeze` and `unfreeze`.

use crate::connection::{Session, answer, present};
use relupd_core::message;
use relupd_proto::api::v1;

/// An empty reason ends the freeze.
pub(super) async fn set(session: &Session, app: String, reason: String) -> anyhow::Result<()> {
    let app = present(answer(session.apps().set_freeze(v1::SetFreezeRequest { app, reason }).await)?.app)?;
    session.format.print(&app, |app| match &app.freeze {
        Some(freeze) => format!("app {} is frozen: {}", app.name, freeze.reason),
        None => format!("app {} is not frozen", app.name),
    })?;
    if app.freeze.is_some() && !app.rollout.is_empty() {
        session.format.note(message!(
            "rollout {0} continues", app.rollout;
            hint: "to stop it, run `relupctl rollout abort {0}`", app.rollout
        ));
    }
    Ok(())
}
