//! Checks an overlap that no plan has checked: that of an automatic rollback, or of a repair.

use relupd_core::Message;
use relupd_core::driver::{Check, DriverError, Method, Revision, Transition};
use relupd_core::method::{Choice, Situation, choose, overlap_risk};
use relupd_core::state::app::App;
use relupd_host::driver::Driver;
use relupd_host::driver::backend::NextStart;

/// Refuses to start a second instance alongside the running one if that is not safe.
pub(crate) async fn expect_safe_overlap(
    driver: &Driver,
    app: &App,
    running: &Revision,
) -> Result<(), DriverError> {
    let spec = app.spec_with(running.settings);
    // If there are two instances already, the rollback starts no other.
    if !spec.is_behind_proxy() || driver.observe().await?.old_instance.is_some() {
        return Ok(());
    }
    // With no change of revision, only the running VM is checked, and no start script runs.
    let (from, to) = (Some(running.clone()), running.clone());
    let unchanged =
        Transition { from, to, method: Method::Overlap, operation: String::new(), hot: Default::default() };
    let next = NextStart { transition: &unchanged, settings: None, may_overlap: true, node_name: None };
    let mut checks = driver.checks.data_checks(&next).await?;
    checks.extend(driver.checks.overlap_checks().await?.into_iter().map(Check::from));
    if choose(&Situation::of_rollback(Method::Overlap, true).with_checks(&checks)) == Choice::Overlap {
        return Ok(());
    }
    let reason = Message::from_line(checks.iter().find_map(overlap_risk).unwrap_or_default());
    Err(DriverError::Refused { what: "start a second instance", reason })
}
