//! The checks that depend on the settings which a rollout brings. A plan runs the same ones as a preparation.

use super::checks::check;
use super::{Check, CheckResult, DriverError, ReleaseDriver, StartSettings, Transition};

const VARIABLES: &str = "P22 the host's variables can be read";

/// How the app will start after a transition.
pub struct NextStart<'a> {
    pub transition: &'a Transition,
    /// `None` in clusters where settings have no numbers.
    pub settings: Option<StartSettings>,
    /// Whether the app runs with other settings now.
    pub is_new: bool,
    pub may_overlap: bool,
}

impl NextStart<'_> {
    /// # Errors
    /// If the host cannot be examined.
    pub async fn checks(&self, driver: &dyn ReleaseDriver) -> Result<Vec<Check>, DriverError> {
        let mut checks = match driver.erlang() {
            Some(erlang) => erlang.data_checks(self).await?,
            None => Vec::new(),
        };
        let problems =
            driver.variable_problems().await.unwrap_or_else(|error| vec![format!("not known: {error}")]);
        checks.extend(
            (!problems.is_empty())
                .then(|| check(VARIABLES, CheckResult::Warning { reason: problems.join("; ") })),
        );
        Ok(checks)
    }
}
