//! A key that is limited to some apps, and its refusals.

use crate::api::error::Denied;
use relupd_core::ids::AppName;
use relupd_core::state::node::OperatorRecord;
use std::collections::BTreeSet;

#[derive(Clone, Copy)]
pub(crate) struct LimitedKey<'a>(pub(crate) &'a OperatorRecord);

impl<'a> LimitedKey<'a> {
    pub(crate) const fn apps(self) -> &'a BTreeSet<AppName> {
        &self.0.limits.apps
    }

    /// `what` completes "it cannot".
    pub(crate) fn refusal(self, what: impl Into<String>) -> Denied {
        self.refusal_for(None, what.into())
    }

    fn refusal_for(self, app: Option<AppName>, what: String) -> Denied {
        let apps = Vec::from_iter(self.apps().iter().map(AppName::as_str)).join(", ");
        Denied::Limited { name: self.0.name.clone(), apps, what, app }
    }

    /// The refusal does not tell whether the app exists.
    pub(crate) fn expect_app(self, app: &str) -> Result<(), Denied> {
        if self.apps().iter().any(|own| own.as_str() == app) {
            return Ok(());
        }
        Err(self.refusal_for(app.parse().ok(), format!("be used for app {app:?}")))
    }
}
