//! Waits for processes to leave old code, or kills them.

use super::{ProcessesInOldCode, VmClient};
use crate::error::{Result, from_link};
use relupd_sys::clock::monotonic;
use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) const DRAIN: &str = "drain old code";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A process that runs through funs enters and leaves a module many times in this interval.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(10);

impl VmClient {
    /// Waits until no process runs old code of these modules, and returns those that still do after `limit`.
    ///
    /// A single poll may miss a process that runs through funs, so an empty result is confirmed by a second poll of all
    /// modules. Until then, only modules that still had processes are polled.
    pub(crate) async fn wait_for_old_code(
        &self,
        modules: &BTreeSet<String>,
        limit: Duration,
    ) -> Result<ProcessesInOldCode> {
        let began = monotonic();
        let (mut left, mut was_empty) = (modules.clone(), false);
        loop {
            let found = self.in_old_code(&left).await.map_err(|error| from_link(DRAIN, error))?;
            match (found.modules.is_empty(), was_empty) {
                (true, true) => return Ok(found),
                (true, false) => left.clone_from(modules),
                (false, _) if monotonic().since(began) >= limit => return Ok(found),
                (false, _) => left.clone_from(&found.modules),
            }
            was_empty = found.modules.is_empty();
            tokio::time::sleep(if was_empty { CONFIRMATION_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// Kills the processes that still run old code. Processes that hold funs of other modules survive.
    pub(crate) async fn kill_in_old_code(
        &self,
        what: &'static str,
        in_old_code: &ProcessesInOldCode,
    ) -> Result<()> {
        let purged = self.purge_brutally(in_old_code.modules.iter().map(String::as_str)).await;
        purged.map(drop).map_err(|error| from_link(what, error))
    }
}
