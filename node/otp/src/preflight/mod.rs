//! The preflight checks, in the order an operator should read them: first the files on disk, then the running VM.

mod data;
mod dry_run;
mod exposure;
mod hot;
mod listen;

use crate::configuration::{StartAttempt, StartOutcome, check_boot_files, check_vm_args};
use crate::disk::{RegisteredRelease, RegisteredReleases, ReleasesFile};
use crate::driver::ErlangDriver;
use crate::helper::Helper;
use crate::observe::{Sources, VmState, classify};
use crate::{host_checks, start_files};
use relupd_core::checks::CheckName;
use relupd_core::driver::{
    Check, CheckResult, Condition, DriverError, Method, Observation, PlannedCheck, Transition,
};
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::backend::PlannedTransition;
use relupd_host::driver::checks::{check, check_current_version, failed, not_hot};
use relupd_host::files::blocking;
use relupd_host::settings::start::Environment;
use relupd_host::variables::LIBRARY_PATH;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

const WHAT: &str = "preflight";

#[derive(Clone, Copy, Debug)]
enum CheckedFor<'a> {
    /// A rollout is preparing this node.
    Rollout,
    /// A plan is being created, so the checks must not change anything.
    Plan(&'a PlannedTransition),
}

impl<'a> CheckedFor<'a> {
    const fn plan(self) -> Option<&'a PlannedTransition> {
        match self {
            Self::Rollout => None,
            Self::Plan(planned) => Some(planned),
        }
    }
}

impl ErlangDriver {
    pub(super) async fn preflight_checks(
        &self,
        transition: &Transition,
        environment: &Environment,
    ) -> Result<Vec<Check>, DriverError> {
        let sources = self.sources().await?;
        let checks = self.checks_of(&sources, transition, environment, CheckedFor::Rollout).await?;
        Ok(checks.into_iter().map(Check::from).collect())
    }

    async fn checks_of(
        &self,
        sources: &Sources,
        transition: &Transition,
        environment: &Environment,
        purpose: CheckedFor<'_>,
    ) -> Result<Vec<PlannedCheck>, DriverError> {
        let registered = registered_releases(sources);
        if transition.from.is_none()
            && matches!(sources.process, VmState::None)
            && sources.disk.permanent.target().is_none()
        {
            let (layout, placement) = (self.layout.clone(), self.whole_placement());
            blocking(WHAT, move || placement.change_user(&layout)).await?;
        }
        let mut checks = vec![self.check_placed(&registered, &transition.to.version).await?];
        if checks.iter().any(|check| check.result != CheckResult::Passed) {
            // If RELEASES is corrupt, no release appears to be registered. These checks report the real cause.
            checks.extend(check_position(sources, transition));
            return Ok(checks.into_iter().map(PlannedCheck::from).collect());
        }
        for version in transition.old_version().into_iter().chain([&transition.to.version]) {
            checks.push(self.check_boot(version).await?);
        }
        let (layout, target) = (self.layout.clone(), transition.to.version.clone());
        let arguments =
            blocking(WHAT, move || match start_files::completes_configuration(&layout, &target) {
                true => Ok(CheckResult::Passed),
                false => check_vm_args(&layout.release(&target)),
            });
        let arguments = arguments.await?;
        checks.push(check(CheckName::ARGUMENTS, arguments));
        checks.extend(check_position(sources, transition));
        let hot_from = transition.old_version().filter(|_| transition.method == Method::Hot);
        let mut hot = Vec::new();
        if let Some(from) = hot_from {
            let policy = purpose.plan().map(|planned| planned.spec.as_deref().map(|spec| &spec.hot));
            hot = self.hot_checks(sources, [from, &transition.to.version], policy).await?;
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
        if let Some(entry) = registered.entry(&transition.to.version) {
            let runs = transition.old_version().and_then(|from| Some((registered.entry(from)?, from)));
            let required = self.required_hardening(purpose.plan()).clone();
            checks.extend(
                self.host_checks((entry, &transition.to.version), runs, environment, required).await?,
            );
        }
        let attempt = self.start_attempt(sources, transition, purpose).await?;
        checks.extend(self.check_start(&attempt, transition).await);
        checks.extend(check_providers(&attempt, transition));
        checks.extend(self.exposure_checks(transition, environment).await?);
        checks.extend(self.check_new_vm_name(transition.old_version()).await?);
        // Without a VM to take the environment from, `release-handler` reports the problem.
        if let (Some(from), VmState::Answers(_)) = (hot_from, &sources.process) {
            checks.extend(self.check_completed_configuration([from, &transition.to.version], attempt).await?);
            checks.push(check(CheckName::ONE_CONFIGURATION, self.check_one_configuration().await?));
        }
        Ok(with_hot(&checks))
    }

    /// Tries to start the target, if the app is running. A release's scripts may have side effects, so a plan runs them
    /// only if there is no other way to check the configuration, and the running VM has the target's variables.
    async fn start_attempt(
        &self,
        sources: &Sources,
        transition: &Transition,
        purpose: CheckedFor<'_>,
    ) -> Result<StartAttempt, DriverError> {
        let is_telling = transition.method == Method::Hot
            || (!transition.changes_settings() && matches!(sources.process, VmState::Answers(_)));
        let is_needed = purpose.plan().is_none()
            || (is_telling && self.is_completed_at_boot(WHAT, &transition.to.version).await?);
        Ok(match sources.process {
            VmState::Answers(_) | VmState::Silent { .. } if is_needed => {
                self.try_start(&transition.to.version).await
            }
            _ => StartAttempt::unknown("no start was attempted".to_owned()),
        })
    }

    /// `boot`: the target's start script can start a VM. If the running version fails the same test, the result says
    /// nothing about the target.
    async fn check_start(&self, attempt: &StartAttempt, transition: &Transition) -> Option<Check> {
        let StartOutcome::Fails(reason) = &attempt.starts else { return None };
        let reason = format!("{} would not start: {reason}", transition.to.version);
        let control = match transition.old_version() {
            Some(from) => self.try_start(from).await.starts,
            None => StartOutcome::Unknown,
        };
        let result = match control {
            StartOutcome::Starts => failed(
                reason,
                "fix the release and push it as a new version, or with --replace if this version has never run",
            ),
            StartOutcome::Fails(_) | StartOutcome::Unknown => CheckResult::Warning { reason },
        };
        Some(check(CheckName::STARTS, result))
    }

    /// `configuration`: a configuration that is completed at boot can be rendered to a file.
    async fn check_completed_configuration(
        &self,
        [from, to]: [&ReleaseVersion; 2],
        of_target: StartAttempt,
    ) -> Result<Vec<Check>, DriverError> {
        let mut checks = Vec::new();
        for (version, known) in [(from, None), (to, Some(of_target))] {
            if !self.is_completed_at_boot(WHAT, version).await? {
                continue;
            }
            let attempt = match known {
                Some(attempt) => attempt,
                None => self.try_start(version).await,
            };
            let result = match attempt.incomplete {
                None => CheckResult::Passed,
                Some(reason) => not_hot(
                    format!("cannot evaluate the runtime configuration of {version}: {reason}"),
                    "fix config/runtime.exs or the app's environment",
                ),
            };
            checks.push(check(CheckName::completed(version), result));
        }
        Ok(checks)
    }

    /// `node-name`: warns if an unnamed VM will get a name once the release's own script starts it.
    async fn check_new_vm_name(&self, from: Option<&ReleaseVersion>) -> Result<Option<Check>, DriverError> {
        let Some(from) = from.cloned() else { return Ok(None) };
        let (layout, name) = (self.layout.clone(), self.settings.release.clone());
        let gets_name = blocking(WHAT, move || start_files::gets_new_name(&layout, &name, &from)).await?;
        let reason = "the VM has no node name yet and gets one from its release at the next start; it is then \
                      reachable only from this host, unless the release or [environment] sets an address";
        Ok(gets_name
            .then(|| check(CheckName::NEW_VM_NAME, CheckResult::Warning { reason: reason.to_owned() })))
    }

    /// `configuration`: the version has its boot files and a readable configuration.
    async fn check_boot(&self, version: &ReleaseVersion) -> Result<Check, DriverError> {
        let (layout, of) = (self.layout.clone(), version.clone());
        let result = blocking(WHAT, move || check_boot_files(&layout, &of)).await?;
        Ok(check(CheckName::boot_files(version), result))
    }

    /// The driver is opened with a plan's spec only when its rollout starts.
    fn required_hardening<'a>(&'a self, planned: Option<&'a PlannedTransition>) -> &'a BTreeSet<String> {
        let spec = planned.and_then(|planned| planned.spec.as_deref());
        spec.map_or(&self.settings.required_hardening, |spec| &spec.required_hardening)
    }

    /// Checks the target against this host. `runs` is the currently running version.
    async fn host_checks(
        &self,
        (entry, version): (&RegisteredRelease, &ReleaseVersion),
        runs: Option<(&RegisteredRelease, &ReleaseVersion)>,
        environment: &Environment,
        required: BTreeSet<String>,
    ) -> Result<Vec<Check>, DriverError> {
        let (layout, owned, user) = (self.layout.clone(), entry.clone(), self.settings.user.clone());
        let placed = version.clone();
        let search = environment.get(LIBRARY_PATH).cloned().unwrap_or_default();
        let mut checks = blocking(WHAT, move || {
            let tree = layout.tree(&placed);
            let native = host_checks::native_code(&tree, &owned)?;
            let permissions =
                host_checks::permissions_and_space(&layout, Some((&owned, &placed)), user.as_ref(), 0)?;
            let mut checks = vec![
                check(CheckName::LIBRARIES, host_checks::libraries(tree.root(), &native, &search)),
                check(CheckName::PERMISSIONS, permissions),
            ];
            if !required.is_empty() {
                let result = host_checks::hardening(tree.root(), &native, &required);
                checks.push(check(CheckName::HARDENED, result));
            }
            Ok(checks)
        })
        .await?;
        // If a library is missing, booting would only repeat the failure with the loader's message.
        let loads = |check: &Check| !matches!(check.result, CheckResult::Failed { .. });
        if checks.iter().all(|check| check.name != CheckName::LIBRARIES || loads(check)) {
            checks.push(check(
                CheckName::SMOKE_BOOT,
                self.smoke_boot((entry, version), runs, environment).await,
            ));
        }
        Ok(checks)
    }

    /// `boot`: unless the daemon is root, the test runs in relupd's sandbox instead of as the app's user. It then fails
    /// only if the running version's runtime system does start in that sandbox.
    async fn smoke_boot(
        &self,
        (entry, version): (&RegisteredRelease, &ReleaseVersion),
        runs: Option<(&RegisteredRelease, &ReleaseVersion)>,
        environment: &Environment,
    ) -> CheckResult {
        let booted = self.smoke_boot_of(entry, version, environment).await;
        let CheckResult::Failed { reason, remedy } = booted else { return booted };
        if self.settings.user.is_none() || is_root() {
            return CheckResult::Failed { reason, remedy };
        }
        if let Some((entry, version)) = runs {
            let control = self.smoke_boot_of(entry, version, environment).await;
            if control == CheckResult::Passed {
                return CheckResult::Failed { reason, remedy };
            }
        }
        CheckResult::Warning { reason: format!("cannot be checked in relupd's own sandbox: {reason}") }
    }

    async fn smoke_boot_of(
        &self,
        entry: &RegisteredRelease,
        version: &ReleaseVersion,
        environment: &Environment,
    ) -> CheckResult {
        let (mut helper, release) = (self.helper(entry, version), self.layout.release(version));
        helper.environment = os_strings(environment);
        helper.environment.entry(LIBRARY_PATH.into()).or_default();
        host_checks::smoke_boot(&*self.service, &helper, &release).await
    }

    /// The user that jobs run as, if different from the daemon's.
    pub(super) fn jobs_user(&self) -> Option<(u32, u32)> {
        self.settings.user.as_ref().filter(|_| is_root()).map(|user| (user.uid, user.gid))
    }

    /// A helper VM with the runtime system of a placed release.
    pub(super) fn helper(&self, entry: &RegisteredRelease, version: &ReleaseVersion) -> Helper {
        Helper {
            root: self.layout.tree(version).root().to_owned(),
            erts: entry.erts.to_string(),
            boot: None,
            user: self.jobs_user(),
            environment: os_strings(&self.settings.environment),
        }
    }

    async fn check_placed(
        &self,
        registered: &RegisteredReleases,
        version: &ReleaseVersion,
    ) -> Result<Check, DriverError> {
        let remedy = "plan again; a rollout places missing files while it prepares";
        let Some(entry) = registered.entry(version).cloned() else {
            return Ok(check(
                CheckName::PLACED,
                failed(format!("{version} is not registered in RELEASES"), remedy),
            ));
        };
        let (layout, version) = (self.layout.clone(), version.clone());
        let missing = blocking(WHAT, move || crate::place::missing(&layout, &version, &entry)).await?;
        Ok(match missing {
            None => check(CheckName::PLACED, CheckResult::Passed),
            Some(path) => check(CheckName::PLACED, failed(format!("{} is missing", path.display()), remedy)),
        })
    }
}

/// `configuration`, for a restart. It only warns, because the providers ran beside the app and with the running VM's
/// variables. With new settings their failure says nothing: those may bring the variable that was missing.
fn check_providers(attempt: &StartAttempt, transition: &Transition) -> Option<Check> {
    let is_telling = transition.method != Method::Hot && !transition.changes_settings();
    let (failure, to) = (attempt.provider_failure().filter(|_| is_telling)?, &transition.to.version);
    let reason = format!(
        "{to} will probably fail to boot, because its runtime configuration cannot be evaluated: {failure}; hint: fix \
         config/runtime.exs or the app's environment"
    );
    Some(check(CheckName::completed(to), CheckResult::Warning { reason }))
}

fn os_strings(environment: &BTreeMap<String, String>) -> BTreeMap<OsString, OsString> {
    environment.iter().map(|(name, value)| (name.into(), value.into())).collect()
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn registered_releases(sources: &Sources) -> RegisteredReleases {
    match &sources.disk.registered {
        ReleasesFile::Read(registered) => registered.clone(),
        ReleasesFile::Absent | ReleasesFile::Torn { .. } => RegisteredReleases::default(),
    }
}

/// `current-version` and `clean-state`: the node runs the version that the transition starts from, and is clean.
fn check_position(sources: &Sources, transition: &Transition) -> Vec<Check> {
    let observed = classify(sources);
    let half = half_installed(&observed);
    let agree = (half == CheckResult::Passed)
        .then(|| check(CheckName::POINTERS_AGREE, check_current_version(&observed, transition)));
    let waits = observed.process_to_stop().map(|pid| {
        let reason =
            format!("process {pid} belongs to another user, so the rollout will wait for you to stop it");
        check(CheckName::CAN_BE_STOPPED, CheckResult::Warning { reason })
    });
    agree.into_iter().chain([check(CheckName::CLEAN_STATE, half)]).chain(waits).collect()
}

/// `clean-state`: no earlier step left a trial or a half-finished installation.
fn half_installed(observed: &Observation) -> CheckResult {
    match &observed.condition {
        Condition::Trial => failed(
            format!("{} is still a trial", observed.version().map_or("a version", ReleaseVersion::as_str)),
            "finish or roll back its rollout, or run `relupctl node repair NODE --app APP`",
        ),
        Condition::HalfEnvironment { detail } | Condition::MixedCode { detail } => {
            failed(detail.clone(), "run `relupctl node repair NODE --app APP`, then plan again")
        }
        Condition::Absent
        | Condition::Clean
        | Condition::Stopped
        | Condition::TornPointers { .. }
        | Condition::HandlerLies { .. }
        | Condition::Debris { .. }
        | Condition::Unknown { .. } => CheckResult::Passed,
    }
}
