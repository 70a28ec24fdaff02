//! `--app` and `--expires-in`, which limit a new key.

use crate::connection::{Session, answer, present};
use crate::output::human;
use relupd_core::duration;
use relupd_core::ensure;
use relupd_core::format::Change;
use relupd_proto::api::v1;
use std::time::Duration;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct LimitArgs {
    /// Limit the key to this app; may be repeated
    #[arg(long = "app", value_name = "APP")]
    pub(super) apps: Vec<String>,
    /// Let the key expire after this time, such as 30d, without renewal
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(super) expires_in: Option<Duration>,
}

impl LimitArgs {
    /// An older daemon would ignore the limits, and issue a key without them.
    pub(super) async fn require_format(&self, session: &Session) -> anyhow::Result<()> {
        if self.apps.is_empty() && self.expires_in.is_none() {
            return Ok(());
        }
        let status = answer(session.cluster().get_status(v1::GetStatusRequest::default()).await)?;
        let needs = Change::LimitedKeys.since();
        ensure!(
            present(status.cluster)?.format >= needs.0.into(),
            "--app and --expires-in need format {needs}";
            hint: "upgrade relupd on every host, then run `relupctl cluster raise-format`"
        );
        Ok(())
    }
}

/// The role and the limits of a key, such as "operator for shop-staging".
pub(super) fn rights(operator: &v1::Operator) -> String {
    let mut text = human::label(operator.role());
    if !operator.apps.is_empty() {
        text += &format!(" for {}", operator.apps.join(", "));
    }
    if operator.valid_until.is_some() {
        text += &format!(", expiring {}", human::ago(operator.valid_until.as_ref(), human::now()));
    }
    text
}
