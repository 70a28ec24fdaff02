//! `--app` and `--expires-in`, which limit a new key.

use crate::output::human;
use relupd_core::duration;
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
