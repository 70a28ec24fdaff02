//! `relupctl app maintenance`.

use crate::connection::{Session, answer, present};
use crate::view::trouble::note_troubles;
use clap::ValueEnum;
use relupd_core::Message;
use relupd_proto::api::v1;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

/// The updated app, and its nodes that may have missed the change.
#[derive(Serialize)]
struct Switched {
    #[serde(flatten)]
    app: v1::App,
    unreachable: Vec<String>,
}

pub(super) async fn set(session: &Session, app: String, switch: Switch) -> anyhow::Result<()> {
    let request = v1::SetMaintenanceRequest { app, on: switch == Switch::On };
    let response = answer(session.apps().set_maintenance(request).await)?;
    let switched = Switched { app: present(response.app)?, unreachable: response.unreachable };
    session.format.print(&switched, |Switched { app, unreachable }| match &app.maintenance {
        Some(maintenance) => Message::from_line(&maintenance.text).lines(""),
        None if unreachable.is_empty() => format!("app {} is not in maintenance", app.name),
        None => format!(
            "app {} is not in maintenance; unreachable nodes may still show the 503 page: {}",
            app.name,
            unreachable.join(", ")
        ),
    })?;
    note_troubles(session.format, &switched.app);
    Ok(())
}
