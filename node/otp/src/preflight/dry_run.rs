//! Preflight checks for a transition that is planned but not yet prepared. Host checks run as usual. Checks of the
//! target need its files; without them they are unknown, which is neither a pass nor a failure.

use super::checker::Checker;
use super::files::{check_boot, check_new_vm_name};
use super::host::permissions_and_space;
use super::hot::OF_SHIPPED_RELUP;
use super::state::check_position;
use super::{CheckedFor, WHAT};
use crate::error::Result;
use crate::observe::classify::{RawState, VmState, classify};
use crate::root::disk::RegisteredReleases;
use relupd_core::checks::{CheckName, verdict};
use relupd_core::driver::{Condition, PlannedCheck, Transition};
use relupd_host::driver::backend::PlannedTransition;
use relupd_host::driver::checks::check;
use relupd_host::files::{blocking, exists};
use relupd_host::service::ServiceState;
use std::time::Duration;

const RECONNECTS_WITHIN: Duration = Duration::from_secs(2);

const LEFT_FOR_LATER: &str =
    "deferred to the rollout: it depends on a failing check, or would run part of the relup";

const NOT_HERE: &str = "not known yet: the release is not on this node";

impl Checker {
    pub(crate) async fn planned_checks(&self, planned: &PlannedTransition) -> Result<Vec<PlannedCheck>> {
        let transition = &planned.transition;
        // A new spec opens a new link, and the VM needs a moment to reconnect.
        if self.service.state(self.settings.app.as_str()).await? != ServiceState::Stopped {
            let _or_unknown = self.vm.link.connected(None, RECONNECTS_WITHIN).await;
        }
        // This comes first, because the release may be placed while `raw_state` waits for a slow VM.
        let is_placed = self.root.placed(&transition.to.version, &planned.manifest).await?;
        let raw = self.observer.raw_state().await?;
        let is_known = !matches!(raw.process, VmState::Answers(_))
            || self.observer.handler_knows(&transition.to.version).await?;
        if is_known && is_placed {
            return self.dry_run_placed(&raw, planned).await;
        }
        // If RELEASES is corrupt, the checks of the position report it.
        let registered = raw.disk.registered.releases().unwrap_or_default();
        let mut found = vec![unknown(CheckName::PLACED)];
        if let Some(from) = transition.old_version() {
            found.push(check_boot(&self.root, from).await?.into());
        }
        found.push(unknown(CheckName::boot_files(&transition.to.version)));
        found.extend(dry_run_position(&raw, transition));
        found.push(unknown(CheckName::LIBRARIES));
        found.push(self.dry_run_permissions(planned, &registered).await?);
        if !self.required_hardening(CheckedFor::Plan(planned)).is_empty() {
            found.push(unknown(CheckName::HARDENED));
        }
        found.push(unknown(CheckName::SMOKE_BOOT));
        found.extend(check_new_vm_name(&self.root, transition.old_version()).await?.map(PlannedCheck::from));
        if let Some(from) = transition.hot_from() {
            if !matches!(self.relups.derived(from, &transition.to.version).await, Ok(None)) {
                found.push(unknown(CheckName::DERIVED));
                return Ok(found);
            }
            found.push(self.hot_checks.check_handler(&raw).await?.into());
            add_missing_hot_checks(&mut found, NOT_HERE);
        }
        Ok(found)
    }

    /// Runs all checks except those that have side effects in the VM or depend on a failing check. The rollout runs
    /// those while it prepares.
    async fn dry_run_placed(&self, raw: &RawState, planned: &PlannedTransition) -> Result<Vec<PlannedCheck>> {
        let PlannedTransition { transition, spec, .. } = planned;
        let environment = spec.as_deref().map_or(&self.settings.environment, |spec| &spec.environment);
        let checks = self.checks_of(raw, transition, environment, CheckedFor::Plan(planned)).await?;
        let position = dry_run_position(raw, transition);
        let is_of_these = |check: &PlannedCheck| position.iter().any(|found| found.name == check.name);
        let mut found: Vec<_> = checks.into_iter().filter(|check| !is_of_these(check)).collect();
        found.extend(position);
        let is_derived = found.iter().any(|check| check.name == CheckName::DERIVED);
        if transition.hot_from().is_some() && !is_derived {
            add_missing_hot_checks(&mut found, LEFT_FOR_LATER);
        }
        Ok(found)
    }

    /// `permissions`, for the files already placed and the disk space that the target needs.
    async fn dry_run_permissions(
        &self,
        planned: &PlannedTransition,
        registered: &RegisteredReleases,
    ) -> Result<PlannedCheck> {
        let (layout, user, incoming) = (self.root.layout.clone(), self.settings.user.clone(), planned.size);
        let from = planned.transition.old_version().cloned();
        let from = from.and_then(|from| Some((registered.entry(&from)?.clone(), from)));
        let result = blocking(WHAT, move || {
            if !exists(layout.root())? {
                return Ok(None);
            }
            let placed = from.as_ref().map(|(entry, version)| (entry, version));
            permissions_and_space(&layout, placed, user.as_ref(), incoming).map(Some)
        })
        .await?;
        Ok(match result {
            Some(result) => check(CheckName::PERMISSIONS, result).into(),
            None => {
                let root = self.root.layout.root().display();
                let reason = format!("{root} does not exist yet; the rollout will create it");
                PlannedCheck::unknown(CheckName::PERMISSIONS, &reason)
            }
        })
    }
}

/// `current-version` and `clean-state`. Both are unknown if the running version is, since a rollout would check again.
fn dry_run_position(raw: &RawState, transition: &Transition) -> Vec<PlannedCheck> {
    match classify(raw).condition {
        Condition::Unknown { reason } => [CheckName::POINTERS_AGREE, CheckName::CLEAN_STATE]
            .map(|name| PlannedCheck::unknown(name, &reason))
            .into(),
        _ => check_position(raw, transition).into_iter().map(PlannedCheck::from).collect(),
    }
}

fn add_missing_hot_checks(found: &mut Vec<PlannedCheck>, reason: &str) {
    for name in OF_SHIPPED_RELUP.into_iter().chain(verdict::ALWAYS_LISTED) {
        if found.iter().all(|known| known.name != name) {
            found.push(PlannedCheck::unknown(name, reason));
        }
    }
}

fn unknown(name: CheckName) -> PlannedCheck {
    PlannedCheck::unknown(name, NOT_HERE)
}
