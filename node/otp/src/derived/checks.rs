//! Asks the VM whether it can be upgraded hot.

use crate::driver::{ErlangDriver, from_link};
use crate::link::LinkError;
use crate::settings::ErlangSettings;
use crate::vm::LinkVersion;
use relupd_core::chain;
use relupd_core::driver::{Check, CheckResult, DriverError, Outlook, PlannedCheck};
use relupd_core::ids::ReleaseVersion;
use relupd_core::spec::HotPolicy;
use relupd_host::driver::checks::{self, check, not_hot};
use relupd_release::ApplicationName;
use relupd_release::beam::source_name;
use relupd_release::derive::{
    Changes, Observation, Policy, Upgrade, Verdict, is_platform, unconverted_state,
};
use std::collections::BTreeSet;

const WHAT: &str = "inspect the VM";

const OLD_LINK: &str = "the VM was started by an older relupd";

impl ErlangDriver {
    /// The upgrade between these versions, if a relup was derived for them.
    pub(crate) async fn derived(
        &self,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<Option<Upgrade>, DriverError> {
        let Some(analyses) = &self.settings.analyses else { return Ok(None) };
        let unreadable =
            |why| DriverError::NeedsRestart { reason: format!("cannot read the derived relup: {why}") };
        analyses.derived(from, to).await.map_err(|error| unreadable(chain(&*error)))
    }

    /// Observes the VM, and judges the changes by it. The new release does not have to be on this node.
    pub async fn verdict(&self, changes: &Changes) -> Result<Verdict, DriverError> {
        self.verdict_under(changes, &self.policy()).await
    }

    /// The log line lets a verdict be reproduced without the VM. It holds names and counts, and no values.
    async fn inspect(
        &self,
        changes: &Changes,
        children: &BTreeSet<String>,
    ) -> Result<Observation, LinkError> {
        let seen = self.vm.observe(changes, children).await?;
        let observation = serde_json::json!(seen);
        tracing::debug!(target: "relupd::observation", app = %self.settings.app, %observation, "inspected the VM");
        Ok(seen)
    }

    fn policy(&self) -> HotPolicy {
        let ErlangSettings { safe_modules, restart_children, .. } = self.settings.clone();
        HotPolicy { safe_modules, restart_children, ..HotPolicy::default() }
    }

    async fn verdict_under(&self, changes: &Changes, hot: &HotPolicy) -> Result<Verdict, DriverError> {
        let policy = Policy { safe_modules: &hot.safe_modules };
        if self.vm.facts().await.map_err(|error| from_link(WHAT, error))?.link < LinkVersion::DERIVES {
            return Ok(Verdict::Restart(vec![OLD_LINK.to_owned()]));
        }
        Ok(match self.inspect(changes, &hot.restart_children).await {
            Ok(seen) => Verdict::of(changes, Some(&seen), policy),
            Err(error) => Verdict::Restart(vec![format!("cannot inspect the VM: {error}")]),
        })
    }

    /// `derived-relup`: the verdict. `None` if no relup was derived for these versions. `proposed` is the policy of a
    /// spec that has not been applied yet.
    pub(crate) async fn check_derived(
        &self,
        [from, to]: [&ReleaseVersion; 2],
        is_running: bool,
        proposed: Option<&HotPolicy>,
    ) -> Result<Option<PlannedCheck>, DriverError> {
        let hot = &proposed.cloned().unwrap_or_else(|| self.policy());
        let verdict = match self.derived(from, to).await {
            Ok(None) => return Ok(None),
            Ok(Some(_)) if !is_running => {
                Verdict::Restart(vec!["the app is not running or not responding".to_owned()])
            }
            Ok(Some(upgrade)) => match self.leftover(from, |_| true).await? {
                Some(reason) => Verdict::Restart(vec![reason]),
                None => self.verdict_under(&upgrade.changes, hot).await?,
            },
            Err(DriverError::NeedsRestart { reason }) => Verdict::Restart(vec![reason]),
            Err(error) => return Err(error),
        };
        let outlook = match verdict {
            Verdict::Hot(_) => Outlook::Passes { note: verdict.details() },
            Verdict::Restart(_) => Outlook::Known(not_hot(verdict.details(), "")),
        };
        Ok(Some(PlannedCheck { name: Check::DERIVED.to_owned(), outlook }))
    }

    /// `relup-modules`, for a relup from appups: what it would leave behind in this VM. Omitted if there is nothing.
    pub(crate) async fn check_written(
        &self,
        [from, to]: [&ReleaseVersion; 2],
    ) -> Result<Vec<Check>, DriverError> {
        let registered = self.registered(WHAT).await?;
        let version_in = |release, name: &ApplicationName| registered.entry(release)?.applications.get(name);
        // The verification after the upgrade compares only these applications, and would blame the new release.
        let leftover = self.leftover(from, |name| version_in(from, name) != version_in(to, name)).await?;
        let leftover =
            leftover.map(|reason| check(checks::NO_LEFTOVERS, not_hot(reason, "upgrade by restart once")));
        let is_old =
            self.vm.facts().await.map_err(|error| from_link(WHAT, error))?.link < LinkVersion::DERIVES;
        let children = (is_old && !self.settings.restart_children.is_empty()).then(|| {
            check(
                checks::NO_LEFTOVERS,
                not_hot(format!("`restart_children` is set, but {OLD_LINK}"), "upgrade by restart once"),
            )
        });
        let state = if is_old { None } else { self.check_state(from, to).await };
        Ok([leftover, children, state.map(|result| check(checks::STATE_CONVERTED, result))]
            .into_iter()
            .flatten()
            .collect())
    }

    async fn check_state(&self, from: &ReleaseVersion, to: &ReleaseVersion) -> Option<CheckResult> {
        let unknown = |why: String| Some(CheckResult::Warning { reason: format!("unknown: {why}") });
        let changes = match self.settings.analyses.as_ref()?.shapes(from, to).await {
            Ok(changes) if changes.shapes.is_empty() => return None,
            Ok(changes) => changes,
            Err(error) => return unknown(chain(&*error)),
        };
        let seen = match self.inspect(&changes, &self.settings.restart_children).await {
            Ok(seen) => seen,
            Err(error) => return unknown(error.to_string()),
        };
        let reason =
            unconverted_state(&changes, &seen, Policy { safe_modules: &self.settings.safe_modules })?;
        Some(not_hot(reason, "convert the state in code_change, and `update` its module in the appup"))
    }

    /// Describes a module that an earlier relup did not load, so that it differs from the running release's file.
    async fn leftover(
        &self,
        running: &ReleaseVersion,
        is_checked: impl Fn(&ApplicationName) -> bool,
    ) -> Result<Option<String>, DriverError> {
        let link = |error| from_link(WHAT, error);
        let registered = self.registered(WHAT).await?;
        let (Some(entry), true) =
            (registered.entry(running), self.vm.facts().await.map_err(link)?.has_run_appups)
        else {
            return Ok(None);
        };
        let protocols = self.consolidated_protocols(&registered).await.map_err(link)?;
        for (name, version) in &entry.applications {
            if is_platform(name.as_str()) || !is_checked(name) {
                continue;
            }
            let shipped =
                self.beams_in(&self.layout.tree(running).ebin(name, version)).await.map_err(link)?;
            let modules = shipped.keys().filter(|module| !protocols.contains(*module));
            let loaded = self.vm.loaded(modules.map(String::as_str)).await.map_err(link)?;
            if let Some(module) =
                loaded.iter().find(|one| one.md5.is_some_and(|md5| Some(&md5) != shipped.get(&one.name)))
            {
                let module = source_name(&module.name);
                return Ok(Some(format!("an earlier hot upgrade left old code of {module} in the VM")));
            }
        }
        Ok(None)
    }
}
