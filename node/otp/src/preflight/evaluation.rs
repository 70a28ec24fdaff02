//! `boot`: a running app is not stopped for a release whose runtime configuration raises. This check runs for every
//! method, because a hot upgrade falls back to a restart for exactly that reason.

use super::WHAT;
use crate::configuration::{NewVariables, Renderer, StartAttempt, StartOutcome};
use crate::error::Result;
use crate::root::release_root::ReleaseRoot;
use crate::root::{copies, writable};
use crate::vm::VmClient;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, Method};
use relupd_core::ids::ReleaseVersion;
use relupd_core::message;
use relupd_host::driver::backend::NextStart;
use relupd_host::driver::checks::{check, failed};
use relupd_host::files::{blocking, read_optional};
use relupd_host::service::Service;
use relupd_host::settings::app::AppSettings;
use relupd_host::settings::start::StartSettings;
use relupd_sys::failure::LogFailure as _;
use std::io;
use std::path::Path;
use std::sync::Arc;

const REMEDY: &str = "fix config/runtime.exs or the app's variables; if it works only in a real boot, set \
                      `boot = \"warn\"` in [upgrade.checks]";

pub(crate) struct EvaluationCheck {
    pub(crate) vm: VmClient,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) start_settings: Arc<AppSettings>,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) renderer: Arc<Renderer>,
}

impl EvaluationCheck {
    /// Returns a check only if the evaluation fails. An app that is down or hung has nothing to lose.
    pub(crate) async fn run(
        &self,
        next: &NextStart<'_>,
        running: Option<StartSettings>,
    ) -> Result<Option<Check>> {
        let transition = next.transition;
        let to = &transition.to.version;
        let Some(from) = transition.old_version() else { return Ok(None) };
        if transition.keeps_vm_as_is()
            || self.vm.process_environment().await.is_err()
            || !self.renderer.seems_completed_at_boot(WHAT, to).await?
        {
            return Ok(None);
        }
        let variables = self.new_variables(next, running).await?;
        let attempt = self.renderer.try_start_with(to, transition.method, variables.as_ref()).await;
        let failure = match &attempt.starts {
            // With the running VM's variables, the check of the start script reports this.
            StartOutcome::Fails(reason) if variables.is_some() => Some(reason.as_str()),
            _ => attempt.provider_failure(),
        };
        let Some(failure) = failure else { return Ok(None) };
        let control = self.renderer.try_start(from, transition.method).await;
        let is_certain = control.starts == StartOutcome::Starts
            && control.provider_failure().is_none()
            && !self.may_work_at_boot(to, &attempt, failure).await?;
        let result = if is_certain {
            failed(format!("{to} would fail to boot: {failure}"), REMEDY)
        } else {
            let reason = message!(
                "{to} will probably fail to boot, because its runtime configuration cannot be evaluated: {failure}";
                hint: "fix config/runtime.exs or the app's variables"
            );
            CheckResult::Warning { reason: reason.line() }
        };
        Ok(Some(check(CheckName::EVALUATES, result)))
    }

    /// `None` if the target gets the running VM's variables. A hot upgrade is planned only in that case.
    async fn new_variables(
        &self,
        next: &NextStart<'_>,
        running: Option<StartSettings>,
    ) -> Result<Option<NewVariables>> {
        let Some(settings) = &next.settings else { return Ok(None) };
        if !next.transition.changes_settings() || next.transition.method == Method::Hot {
            return Ok(None);
        }
        let running = running.unwrap_or_default();
        let mut unset = Vec::from_iter(running.environment.into_keys().chain(running.secrets.into_keys()));
        unset.extend(self.start_settings.host_variables(running.host).await?.unwrap_or_default().into_keys());
        let mut set = settings.environment.clone();
        set.extend(settings.secrets.clone());
        set.extend(self.service.own_variables().await?);
        let Some(of_host) = self.start_settings.host_variables(settings.host).await? else {
            return Ok(Some(NewVariables { unset, set, of_host: Some(settings.host) }));
        };
        set.extend(of_host);
        Ok(Some(NewVariables { unset, set, of_host: None }))
    }

    /// Whether the evaluation may have lacked what only a real start gets: a variable, a file or a nested call's output.
    async fn may_work_at_boot(
        &self,
        to: &ReleaseVersion,
        attempt: &StartAttempt,
        failure: &str,
    ) -> Result<bool> {
        if attempt.has_skipped_call {
            return Ok(true);
        }
        let layout = self.root.layout.clone();
        let release = layout.release(to);
        let to = to.clone();
        let withheld = attempt.withheld.clone();
        let lacks_file = failure.contains("File.Error");
        blocking(WHAT, move || {
            let Some(code) =
                configuration_code(&release).ok_or_warn("cannot read a release's runtime configuration")
            else {
                return Ok(true);
            };
            if withheld.iter().any(|name| code.contains(name)) {
                return Ok(true);
            }
            if !lacks_file {
                return Ok(false);
            }
            let paths = [copies::paths(&layout, &to)?, writable::linked_paths(&release)?].concat();
            Ok(paths.iter().filter_map(|path| path.file_name()?.to_str()).any(|name| code.contains(name)))
        })
        .await
    }
}

/// The scripts that configure a release at boot, without their comments.
fn configuration_code(release: &Path) -> io::Result<String> {
    let mut code = String::new();
    for name in ["runtime.exs", "releases.exs", "env.sh"] {
        let Some(source) = read_optional(&release.join(name))? else { continue };
        code.extend(
            String::from_utf8_lossy(&source).lines().filter(|line| !line.trim_start().starts_with('#')),
        );
    }
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_searched_in_any_encoding_and_an_unreadable_one_is_not_empty() {
        let release = tempfile::tempdir().unwrap();
        std::fs::write(release.path().join("env.sh"), b"# J\xfcrgen\necho $LD_PRELOAD\n").unwrap();
        assert_eq!(configuration_code(release.path()).unwrap(), "echo $LD_PRELOAD");
        std::fs::create_dir(release.path().join("runtime.exs")).unwrap();
        assert!(configuration_code(release.path()).is_err());
    }
}
