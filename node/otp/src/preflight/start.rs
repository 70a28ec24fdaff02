//! Checks that the target's start script can start a VM, and that its configuration can be rendered.

use super::{CheckedFor, WHAT};
use crate::configuration::{Renderer, StartAttempt, StartOutcome};
use crate::error::Result;
use crate::observe::classify::{RawState, VmState};
use crate::queries::app_vm::AppVm;
use relupd_core::Message;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, Method, Transition};
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::checks::{check, failed, not_hot};
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

pub(crate) struct StartChecks {
    pub(crate) app_vm: AppVm,
    pub(crate) renderer: Arc<Renderer>,
}

impl StartChecks {
    /// Tries to start the target, if the app is running. A release's scripts may have side effects, so a plan runs them
    /// only if there is no other way to check the configuration, and the running VM has the target's variables.
    ///
    /// If the target `starts_alike`, it could only fail where the running version does too, which never refuses it.
    pub(crate) async fn start_attempt(
        &self,
        raw: &RawState,
        transition: &Transition,
        purpose: CheckedFor<'_>,
        starts_alike: bool,
    ) -> Result<StartAttempt> {
        let is_telling = transition.method == Method::Hot
            || (!transition.changes_settings() && matches!(raw.process, VmState::Answers(_)));
        let is_needed = (purpose.plan().is_none() && !starts_alike)
            || (is_telling && self.renderer.seems_completed_at_boot(WHAT, &transition.to.version).await?);
        Ok(match raw.process {
            VmState::Answers(_) | VmState::Silent { .. } if is_needed => {
                self.renderer.try_start(&transition.to.version, transition.method).await
            }
            _ => StartAttempt::unknown("no start was attempted".to_owned()),
        })
    }

    /// `boot`: the target's start script can start a VM. If the running version fails the same test, or the script
    /// lacked the output of a nested call, the result says nothing about the target.
    pub(crate) async fn check_start(&self, attempt: &StartAttempt, transition: &Transition) -> Option<Check> {
        let StartOutcome::Fails(reason) = &attempt.starts else { return None };
        let reason = Message::from_line(reason).context(format!("{} would not start", transition.to.version));
        let control = match transition.old_version() {
            Some(from) if !attempt.has_skipped_call => {
                self.renderer.try_start(from, transition.method).await.starts
            }
            Some(_) | None => StartOutcome::Unknown,
        };
        let result = match control {
            StartOutcome::Starts => failed(
                reason,
                "fix the release and push it as a new version, or with --replace if this version has never run",
            ),
            StartOutcome::Fails(_) | StartOutcome::Unknown => CheckResult::Warning { reason: reason.line() },
        };
        Some(check(CheckName::STARTS, result))
    }

    /// `configuration`: a configuration that is completed at boot can be rendered to a file.
    pub(crate) async fn check_completed_configuration(
        &self,
        [from, to]: [&ReleaseVersion; 2],
        of_target: StartAttempt,
        is_derived: bool,
    ) -> Result<Vec<Check>> {
        let mut checks = Vec::new();
        for (version, known) in [(from, None), (to, Some(of_target))] {
            if !self.renderer.seems_completed_at_boot(WHAT, version).await? {
                continue;
            }
            let attempt = match known {
                Some(attempt) => attempt,
                None if is_derived && self.renderer.is_up_to_date(version).await => {
                    checks.push(check(CheckName::completed(version), CheckResult::Passed));
                    continue;
                }
                None => self.renderer.try_start(version, Method::Hot).await,
            };
            let result = match attempt.incomplete {
                None => CheckResult::Passed,
                // A derived relup leaves the application environment as it is.
                Some(_) if is_derived && attempt.is_kept => CheckResult::Passed,
                Some(reason) => not_hot(
                    Message::from_line(&reason)
                        .context(format!("cannot evaluate the runtime configuration of {version}")),
                    "fix config/runtime.exs or the app's environment",
                ),
            };
            checks.push(check(CheckName::completed(version), result));
        }
        Ok(checks)
    }

    /// `configuration`: the VM has at most one configuration file. A hot upgrade resets every parameter from any other.
    pub(crate) async fn check_one_configuration(&self) -> Result<CheckResult> {
        let arguments = self.app_vm.arguments().await?;
        let own = arguments.iter().take_while(|word| *word != "-extra");
        let mut is_file = false;
        let files = own.filter(|word| {
            let is_flag = word.as_bytes().starts_with(b"-") || word.as_bytes().starts_with(b"+");
            is_file = *word == "-config" || (is_file && !is_flag);
            is_file && !is_flag
        });
        Ok(match files.map(|file| file.to_string_lossy()).collect::<BTreeSet<_>>() {
            files if files.len() > 1 => not_hot(
                format!(
                    "the VM has several configuration files, but a hot upgrade keeps only one: {}",
                    Vec::from_iter(files).join(", ")
                ),
                "include the other files from sys.config instead of passing them with `-config`",
            ),
            _ => CheckResult::Passed,
        })
    }
}
