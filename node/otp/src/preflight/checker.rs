//! Runs the checks in the order an operator should read them: first the files on disk, then the running VM.

use super::data::DataChecks;
use super::evaluation::EvaluationCheck;
use super::exposure::exposure_checks;
use super::files::{
    check_boot, check_new_vm_name, check_own_files, check_peer_list, check_placed, check_vm_args,
};
use super::host::HostChecks;
use super::hot::HotChecks;
use super::listen::check_address;
use super::overlap::OverlapChecks;
use super::skipped_call::check_skipped_call;
use super::start::StartChecks;
use super::state::check_position;
use super::tls::TlsCheck;
use super::{CheckedFor, WHAT};
use crate::configuration::{StartOutcome, start_files};
use crate::error::Result;
use crate::instance::files::WorkingFiles;
use crate::observe::classify::{RawState, VmState};
use crate::observe::observer::Observer;
use crate::queries::app_vm::AppVm;
use crate::relup::Relups;
use crate::reuse::ReusedJobs;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use async_trait::async_trait;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, CheckStatus, PlannedCheck, Transition};
use relupd_core::ids::PlanId;
use relupd_host::driver::backend::{NextStart, PlannedTransition, Preflight};
use relupd_host::driver::checks::check;
use relupd_host::files::blocking;
use relupd_host::service::Service;
use relupd_host::settings::start::{Environment, StartSettings};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) struct Checker {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) app_vm: AppVm,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) relups: Arc<Relups>,
    pub(crate) hot_checks: Arc<HotChecks>,
    pub(crate) host: Arc<HostChecks>,
    pub(crate) start: Arc<StartChecks>,
    pub(crate) evaluation: Arc<EvaluationCheck>,
    pub(crate) tls: Arc<TlsCheck>,
    pub(crate) data: Arc<DataChecks>,
    pub(crate) files: Arc<WorkingFiles>,
    pub(crate) second_slot: Arc<OverlapChecks>,
    pub(crate) reused: Arc<ReusedJobs>,
}

impl Checker {
    pub(crate) async fn checks_of(
        &self,
        raw: &RawState,
        transition: &Transition,
        environment: &Environment,
        purpose: CheckedFor<'_>,
    ) -> Result<Vec<PlannedCheck>> {
        let registered = raw.disk.registered.releases().unwrap_or_default();
        if transition.from.is_none()
            && matches!(raw.process, VmState::None)
            && raw.disk.permanent.target().is_none()
        {
            let (layout, placement) = (self.root.layout.clone(), self.root.placement());
            blocking(WHAT, move || placement.change_user(&layout)).await?;
        }
        let mut checks = vec![check_placed(&self.root, &registered, &transition.to.version).await?];
        if checks.iter().any(|check| check.result != CheckResult::Passed) {
            // If RELEASES is corrupt, no release appears to be registered. These checks report the real cause.
            checks.extend(check_position(raw, transition));
            return Ok(checks.into_iter().map(PlannedCheck::from).collect());
        }
        for version in transition.old_version().into_iter().chain([&transition.to.version]) {
            checks.push(check_boot(&self.root, version).await?);
        }
        let (layout, target) = (self.root.layout.clone(), transition.to.version.clone());
        let arguments = blocking(WHAT, move || {
            if start_files::completes_configuration(&layout, &target)? {
                return Ok(CheckResult::Passed);
            }
            check_vm_args(&layout.release(&target))
        });
        let arguments = arguments.await?;
        checks.push(check(CheckName::ARGUMENTS, arguments));
        checks.extend(check_position(raw, transition));
        let hot_from = transition.hot_from();
        let mut hot = Vec::new();
        if let Some(from) = hot_from {
            hot = self.hot_checks.run(raw, [from, &transition.to.version], purpose, transition.hot).await?;
        }
        let with_hot = |others: &[Check]| {
            let others = others.iter().cloned().map(PlannedCheck::from);
            // A derived relup's verdict explains more than any other check, so it comes first.
            let (verdict, hot): (Vec<_>, _) =
                hot.iter().cloned().partition(|one| one.name == CheckName::DERIVED);
            verdict.into_iter().chain(others).chain(hot).collect()
        };
        // The checks that follow start helper VMs, which can take minutes on a busy host.
        if let Some(planned) = purpose.plan() {
            planned.finished.set(with_hot(&checks));
        }
        // A derived relup is hot only if the running VM has the very same runtime system.
        let is_running = hot.iter().any(is_hot_verdict);
        let starts_alike = is_running && self.starts_alike(transition).await;
        let attempt = self.start.start_attempt(raw, transition, purpose, starts_alike).await?;
        if let Some(entry) = registered.entry(&transition.to.version) {
            // Both VMs have the variables of the current settings.
            let has_booted =
                (is_running || attempt.starts == StartOutcome::Starts) && !transition.changes_settings();
            let runs = transition.old_version().and_then(|from| Some((registered.entry(from)?, from)));
            let required = self.required_hardening(purpose).clone();
            checks.extend(
                self.host
                    .run((entry, &transition.to.version), runs, environment, required, has_booted)
                    .await?,
            );
        }
        checks.extend(self.start.check_start(&attempt, transition).await);
        checks.extend(attempt.has_skipped_call.then(|| check_skipped_call(transition)));
        checks.extend(exposure_checks(&self.root, &self.app_vm, transition, environment).await?);
        checks.extend(check_own_files(&self.files, &transition.to.version).await);
        checks.extend(check_new_vm_name(&self.root, transition.old_version()).await?);
        // Without a VM to take the environment from, `release-handler` reports the problem.
        if let (Some(from), VmState::Answers(_)) = (hot_from, &raw.process) {
            let is_derived = hot.iter().any(|one| one.name == CheckName::DERIVED);
            checks.extend(
                self.start
                    .check_completed_configuration([from, &transition.to.version], attempt, is_derived)
                    .await?,
            );
            checks.push(check(CheckName::ONE_CONFIGURATION, self.start.check_one_configuration().await?));
        }
        Ok(with_hot(&checks))
    }

    async fn starts_alike(&self, transition: &Transition) -> bool {
        if transition.changes_settings() {
            return false;
        }
        match transition.old_version().zip(self.settings.comparisons.as_ref()) {
            Some((from, comparisons)) => comparisons.start_alike([from, &transition.to.version]).await,
            None => false,
        }
    }

    pub(crate) fn required_hardening<'a>(&'a self, purpose: CheckedFor<'a>) -> &'a BTreeSet<String> {
        purpose.spec().map_or(&self.settings.required_hardening, |spec| &spec.required_hardening)
    }
}

fn is_hot_verdict(found: &PlannedCheck) -> bool {
    found.name == CheckName::DERIVED
        && matches!(found.status, CheckStatus::Known(CheckResult::Passed) | CheckStatus::Passes { .. })
}

#[async_trait]
impl Preflight for Checker {
    async fn work_on(&self, plan: Option<PlanId>) {
        self.reused.work_on(plan).await;
    }

    async fn preflight(&self, transition: &Transition) -> Result<Vec<Check>> {
        self.preflight_with(transition, &self.settings.environment).await
    }

    async fn preflight_with(&self, transition: &Transition, environment: &Environment) -> Result<Vec<Check>> {
        let raw = self.observer.raw_state().await?;
        let checks = self.checks_of(&raw, transition, environment, CheckedFor::Rollout).await?;
        Ok(checks.into_iter().map(Check::from).collect())
    }

    async fn dry_run(&self, planned: &PlannedTransition) -> Result<Vec<PlannedCheck>> {
        let _observing = self.observer.observing.read().await;
        self.planned_checks(planned).await
    }

    async fn settings_checks(&self, StartSettings { network, .. }: &StartSettings) -> Vec<Check> {
        if network.distribution.has_tls() { vec![check_peer_list(&self.root).await] } else { Vec::new() }
    }

    async fn address_check(&self, settings: &StartSettings) -> Result<Option<Check>> {
        check_address(&self.settings, &*self.service, settings).await
    }

    async fn overlap_checks(&self) -> Result<Vec<PlannedCheck>> {
        self.second_slot.run(&self.app_vm).await
    }

    async fn configuration_check(
        &self,
        next: &NextStart<'_>,
        running: Option<StartSettings>,
    ) -> Result<Option<Check>> {
        self.evaluation.run(next, running).await
    }

    async fn distribution_check(
        &self,
        next: &NextStart<'_>,
        running: Option<&StartSettings>,
    ) -> Result<Option<Check>> {
        self.tls.run(next, running).await
    }

    async fn data_checks(&self, next: &NextStart<'_>) -> Result<Vec<Check>> {
        self.data.run(next).await
    }
}
