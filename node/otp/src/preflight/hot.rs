//! The checks of a hot upgrade. `relupd_analysis` decides; this module inspects the VM for it, and asks OTP
//! whether it could run a shipped relup now.

use super::{CheckedFor, WHAT};
use crate::error::{Result, from_link};
use crate::observe::classify::{RawState, VmState};
use crate::observe::digests::ModuleDigests;
use crate::relup::Relups;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_analysis::{Changes, is_platform, verdict_on, verdict_without_vm};
use relupd_core::chain;
use relupd_core::checks::{CheckName, verdict};
use relupd_core::driver::{Check, CheckResult, CheckStatus, DriverError, PlannedCheck};
use relupd_core::ids::ReleaseVersion;
use relupd_core::spec::{HotOptions, HotPolicy};
use relupd_host::driver::checks::{check, failed, not_hot, reason_and_remedy};
use relupd_release::relup::Scripts;
use relupd_release::verdict::{Accepted, RestartCause, UpgradeVerdict};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const NO_RELUP: &str =
    "run `relupctl release relup --derive --from OLD --to NEW`, or fix the appup and rebuild the release";

/// The checks of a shipped relup besides those of its verdict.
pub(crate) const OF_SHIPPED_RELUP: [CheckName; 5] = [
    CheckName::RELUP_UP,
    CheckName::HANDLER,
    CheckName::WOULD_INSTALL,
    CheckName::SUSPENDABLE,
    CheckName::OLD_CODE,
];

pub struct HotChecks {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) digests: Arc<ModuleDigests>,
    pub(crate) relups: Arc<Relups>,
}

impl HotChecks {
    /// Judges the changes by the VM, which runs `running`. The new release does not have to be on this node.
    pub async fn verdict(
        &self,
        running: &ReleaseVersion,
        changes: &Changes,
        hot: &HotPolicy,
    ) -> Result<UpgradeVerdict> {
        let mut verdict = self.inspect(changes, hot).await?;
        let leftover = self.leftover(running, changes).await?;
        verdict.reasons.splice(..0, leftover.map(|module| RestartCause::Leftover { module }.into()));
        Ok(verdict)
    }

    /// The part of the verdict that can change from one moment to the next.
    pub(crate) async fn inspect(&self, changes: &Changes, hot: &HotPolicy) -> Result<UpgradeVerdict> {
        let accepted = &hot.accepted();
        if self.vm.facts().await.map_err(|error| from_link(WHAT, error))?.is_outdated {
            return Ok(verdict_without_vm(changes, RestartCause::OlderVm, accepted));
        }
        // For a shipped relup, nothing but a changed shape depends on the VM.
        if changes.is_shipped && changes.shapes.is_empty() {
            return Ok(verdict_on(changes, None, accepted));
        }
        Ok(match self.vm.inspect(changes, hot).await {
            Ok(seen) => {
                // This lets a verdict be reproduced without the VM. It holds names and counts, and no values.
                let inspection = serde_json::json!(seen);
                tracing::debug!(target: "relupd::inspection", app = %self.settings.app, %inspection, "inspected the VM");
                verdict_on(changes, Some(&seen), accepted)
            }
            Err(error) => {
                verdict_without_vm(changes, RestartCause::NotInspected { error: error.to_string() }, accepted)
            }
        })
    }

    pub(crate) async fn run(
        &self,
        raw: &RawState,
        versions: [&ReleaseVersion; 2],
        purpose: CheckedFor<'_>,
        options: HotOptions,
    ) -> Result<Vec<PlannedCheck>> {
        let hot =
            &purpose.spec().map_or(&self.settings.hot, |spec| &spec.hot).for_rollout(options.is_required);
        let mut checks = self.check_relup(raw, versions, purpose, hot).await?;
        // A restart never evaluates the expression, so a mistake in it must not prevent one.
        if !checks.iter().any(|one| matches!(one.status, CheckStatus::Known(CheckResult::NotHot { .. }))) {
            checks.extend(self.check_after_load(raw, hot).await?.map(PlannedCheck::from));
        }
        Ok(checks)
    }

    async fn check_relup(
        &self,
        raw: &RawState,
        versions @ [from, to]: [&ReleaseVersion; 2],
        purpose: CheckedFor<'_>,
        hot: &HotPolicy,
    ) -> Result<Vec<PlannedCheck>> {
        let handler = self.check_handler(raw).await?;
        let derived = match self.relups.derived(from, to).await {
            Ok(None) => None,
            Ok(Some(upgrade)) => Some(self.verdict_from(raw, from, &upgrade.changes, hot).await?),
            Err(DriverError::NeedsRestart { reason }) => Some(verdict_without_vm(
                &Changes::default(),
                RestartCause::NotCompared { error: reason.text },
                &Accepted::default(),
            )),
            Err(error) => return Err(error),
        };
        if let Some(verdict) = derived {
            return Ok([verdict::checks(&verdict), vec![handler.into()]].concat());
        }
        let (scripts, changes) = match self.shipped(versions).await? {
            Ok(shipped) => shipped,
            Err(result) => return Ok(vec![check(CheckName::RELUP_UP, result).into(), handler.into()]),
        };
        let verdict = self.verdict_from(raw, from, &changes, hot).await?;
        let is_outdated = verdict.reasons.iter().any(|reason| reason.cause == RestartCause::OlderVm);
        let mut checks =
            Vec::from_iter((!is_outdated).then(|| check(CheckName::RELUP_UP, CheckResult::Passed).into()));
        checks.extend(verdict::checks(&verdict));
        let has_handler = handler.result == CheckResult::Passed;
        checks.push(handler.into());
        if !has_handler || is_outdated {
            return Ok(checks);
        }
        if purpose.plan().is_none() || !scripts.acts_when_checked() {
            let agrees = match self.relups.expect_relup(WHAT, from, to).await {
                Ok(()) => CheckResult::Passed,
                Err(DriverError::Refused { reason, .. }) => {
                    let (reason, remedy) = reason_and_remedy(reason);
                    not_hot(reason, &remedy)
                }
                Err(error) => return Err(error),
            };
            checks.push(check(CheckName::WOULD_INSTALL, agrees).into());
        }
        checks.push(self.check_processes_answer(&scripts.suspended()).await?.into());
        checks.push(self.check_old_code(&scripts.replaced()).await?.into());
        Ok(checks)
    }

    /// The refusal if the expression has a syntax error, which would otherwise fail the node after the load.
    async fn check_after_load(&self, raw: &RawState, hot: &HotPolicy) -> Result<Option<Check>> {
        let (Some(expression), VmState::Answers(_)) = (&hot.after_load, &raw.process) else {
            return Ok(None);
        };
        let errors = self.vm.syntax_errors(expression).await.map_err(|error| from_link(WHAT, error))?;
        Ok(errors.into_iter().next().map(|error| {
            let reason = format!("`after_load` is not a valid expression: {error}");
            check(CheckName::AFTER_LOAD, failed(reason, "correct `eval` in [upgrade.after_load]"))
        }))
    }

    /// The placed relup and what it leaves out, or else the result of `relup`.
    async fn shipped(
        &self,
        versions: [&ReleaseVersion; 2],
    ) -> Result<Result<(Scripts, Changes), CheckResult>> {
        let scripts = match self.relups.placed_relup(WHAT, versions).await? {
            Ok(scripts) => scripts,
            Err(problem) => return Ok(Err(not_hot(problem, NO_RELUP))),
        };
        let changes = match &self.settings.comparisons {
            Some(comparisons) => {
                comparisons.shipped(versions, &scripts).await.map_err(|error| chain(&*error))
            }
            None => Err("the driver runs without a cluster".to_owned()),
        };
        let unknown =
            |error| not_hot(format!("cannot compare the releases: {error}"), "fix that, and plan again");
        Ok(changes.map(|changes| (scripts, changes)).map_err(unknown))
    }

    /// The verdict for a VM that should run `running`.
    async fn verdict_from(
        &self,
        raw: &RawState,
        running: &ReleaseVersion,
        changes: &Changes,
        hot: &HotPolicy,
    ) -> Result<UpgradeVerdict> {
        if !matches!(raw.process, VmState::Answers(_)) {
            let accepted = &hot.accepted();
            return Ok(match changes.is_shipped {
                // `release-handler` reports it.
                true => verdict_on(changes, None, accepted),
                false => verdict_without_vm(changes, RestartCause::NotRunning, accepted),
            });
        }
        self.verdict(running, changes, hot).await
    }

    /// A module that an earlier relup did not load, so that it differs from the running release's file. After a shipped
    /// relup, only the applications with a new version are verified, and such a module would fail the new release.
    async fn leftover(&self, running: &ReleaseVersion, changes: &Changes) -> Result<Option<String>> {
        let link = |error| from_link(WHAT, error);
        let registered = self.root.registered(WHAT).await?;
        let (Some(entry), true) =
            (registered.entry(running), self.vm.facts().await.map_err(link)?.has_run_appups)
        else {
            return Ok(None);
        };
        let protocols = self.digests.consolidated_protocols(&registered).await.map_err(link)?;
        for (name, version) in &entry.applications {
            if is_platform(name.as_str()) || changes.unverified.contains(name) {
                continue;
            }
            let ebin = self.root.layout.tree(running).ebin(name, version);
            let shipped = self.digests.beams_in(&ebin).await.map_err(link)?;
            let modules = shipped.keys().filter(|module| !protocols.contains(*module));
            let loaded = self.vm.loaded(modules.map(String::as_str)).await.map_err(link)?;
            if let Some(module) =
                loaded.into_iter().find(|one| one.md5.is_some_and(|md5| Some(&md5) != shipped.get(&one.name)))
            {
                return Ok(Some(module.name));
            }
        }
        Ok(None)
    }

    /// `release-handler`: the running VM has a release handler.
    pub(crate) async fn check_handler(&self, raw: &RawState) -> Result<Check> {
        let result = if !matches!(raw.process, VmState::Answers(_)) {
            not_hot("the app is not running or not responding", "run `relupctl app show APP` for details")
        } else if self.vm.facts().await.map_err(|error| from_link(WHAT, error))?.handler {
            CheckResult::Passed
        } else {
            let reason = "the VM has no release handler because the release does not include sasl";
            not_hot(reason, "add sasl to the release's applications, or upgrade by restart")
        };
        Ok(check(CheckName::HANDLER, result))
    }

    /// `suspendable-processes`: the processes that OTP will suspend are responsive.
    async fn check_processes_answer(&self, suspended: &BTreeSet<String>) -> Result<Check> {
        let limit = self.settings.timeouts.answer;
        let unfit = self.vm.unsuspendable(suspended.iter().map(String::as_str), limit).await;
        let unfit = unfit.map_err(|error| from_link(WHAT, error))?;
        if unfit.is_empty() {
            return Ok(check(CheckName::SUSPENDABLE, CheckResult::Passed));
        }
        let unfit: Vec<String> = unfit.iter().map(ToString::to_string).collect();
        let reason = format!("OTP cannot suspend the app's processes: {}", unfit.join("; "));
        let remedy = "find out what is blocking these processes, or upgrade by restart";
        Ok(check(CheckName::SUSPENDABLE, not_hot(reason, remedy)))
    }

    /// `old-code`: no process runs code that the installation would purge.
    async fn check_old_code(&self, replaced: &BTreeSet<String>) -> Result<Check> {
        let in_old_code = self.vm.wait_for_old_code(replaced, Duration::ZERO).await?.processes;
        if in_old_code.is_empty() {
            return Ok(check(CheckName::OLD_CODE, CheckResult::Passed));
        }
        let remedy = "wait for them to exit or leave the old code, or stop them, then plan again";
        let reason = format!("processes running old code would be killed: {}", in_old_code.join("; "));
        Ok(check(CheckName::OLD_CODE, not_hot(reason, remedy)))
    }
}
