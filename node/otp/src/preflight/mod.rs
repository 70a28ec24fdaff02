//! The preflight checks, in the order an operator should read them: first the files on disk, then the running VM.

mod data;
mod dry_run;
mod exposure;
mod listen;

use crate::configuration::{StartAttempt, StartOutcome, check_boot_files, check_vm_args};
use crate::disk::{RegisteredRelease, RegisteredReleases, ReleasesFile};
use crate::driver::{ErlangDriver, from_link};
use crate::gather::changed_protocols;
use crate::helper::Helper;
use crate::observe::{Sources, VmState, classify};
use crate::relup_checks::{self, ReleasePair};
use crate::{host_checks, start_files};
use relupd_core::driver::{
    Check, CheckResult, Condition, DriverError, Method, Observation, PlannedCheck, Transition,
};
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::backend::PlannedTransition;
use relupd_host::driver::checks::{self, check, check_current_version, failed, not_hot};
use relupd_host::files::blocking;
use relupd_host::settings::start::Environment;
use relupd_host::variables::LIBRARY_PATH;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::time::Duration;

const WHAT: &str = "preflight";

const LINK_TOO_OLD: &str = "the VM was started by an older relupd and cannot be queried safely; hint: restart the app to enable this check";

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
        checks.push(check(checks::ARGUMENTS, arguments));
        checks.extend(check_position(sources, transition));
        let hot_from = transition.old_version().filter(|_| transition.method == Method::Hot);
        let mut derived = None;
        if let Some(from) = hot_from {
            let is_running = matches!(sources.process, VmState::Answers(_));
            let policy = purpose.plan().and_then(|planned| planned.spec.as_deref()).map(|spec| &spec.hot);
            derived = self.check_derived([from, &transition.to.version], is_running, policy).await?;
        }
        // The checks that follow start helper VMs, which can take minutes on a busy host.
        if let Some(planned) = purpose.plan() {
            let others = checks.iter().cloned().map(PlannedCheck::from);
            planned.finished.set(derived.iter().cloned().chain(others).collect());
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
        if let Some(from) = hot_from {
            let pair = [from, &transition.to.version];
            match derived {
                Some(_) => checks.push(check(checks::HANDLER, self.release_handler(sources).await?)),
                None => checks.extend(self.hot_checks(sources, &registered, pair, purpose).await?),
            }
            // Without a VM to take the environment from, `release-handler` reports the problem.
            if matches!(sources.process, VmState::Answers(_)) {
                checks.extend(
                    self.check_completed_configuration([from, &transition.to.version], attempt).await?,
                );
                checks.push(check(checks::ONE_CONFIGURATION, self.check_one_configuration().await?));
            }
        }
        Ok(derived.into_iter().chain(checks.into_iter().map(PlannedCheck::from)).collect())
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
        Some(check(checks::STARTS, result))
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
            checks.push(check(&checks::completed_name(version), result));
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
        Ok(gets_name.then(|| check(checks::NEW_VM_NAME, CheckResult::Warning { reason: reason.to_owned() })))
    }

    /// `configuration`: the version has its boot files and a readable configuration.
    async fn check_boot(&self, version: &ReleaseVersion) -> Result<Check, DriverError> {
        let (layout, of) = (self.layout.clone(), version.clone());
        let result = blocking(WHAT, move || check_boot_files(&layout, &of)).await?;
        Ok(check(&checks::boot_files_name(version), result))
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
                check(checks::LIBRARIES, host_checks::libraries(tree.root(), &native, &search)),
                check(checks::PERMISSIONS, permissions),
            ];
            if !required.is_empty() {
                let result = host_checks::hardening(tree.root(), &native, &required);
                checks.push(check(checks::HARDENED, result));
            }
            Ok(checks)
        })
        .await?;
        // If a library is missing, booting would only repeat the failure with the loader's message.
        let loads = |check: &Check| !matches!(check.result, CheckResult::Failed { .. });
        if checks.iter().all(|check| check.key() != "P7" || loads(check)) {
            checks
                .push(check(checks::SMOKE_BOOT, self.smoke_boot((entry, version), runs, environment).await));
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
                checks::PLACED,
                failed(format!("{version} is not registered in RELEASES"), remedy),
            ));
        };
        let (layout, version) = (self.layout.clone(), version.clone());
        let missing = blocking(WHAT, move || crate::place::missing(&layout, &version, &entry)).await?;
        Ok(match missing {
            None => check(checks::PLACED, CheckResult::Passed),
            Some(path) => check(checks::PLACED, failed(format!("{} is missing", path.display()), remedy)),
        })
    }

    async fn hot_checks(
        &self,
        sources: &Sources,
        registered: &RegisteredReleases,
        [from, to]: [&ReleaseVersion; 2],
        purpose: CheckedFor<'_>,
    ) -> Result<Vec<Check>, DriverError> {
        let pair = ReleasePair::placed(registered.clone(), from, to);
        let layout = self.layout.clone();
        let mut checks = vec![check(checks::SAME_ERTS, pair.same_erts())];
        let releases = [from, to].map(|version| self.layout.release(version));
        let protocols = blocking(WHAT, move || changed_protocols(&releases)).await?;
        let (read, native) = blocking(WHAT, move || {
            let read = relup_checks::read(&layout, &pair)?;
            let native = match (&read, pair.entries()) {
                (Ok(relup), Some((from, to))) => {
                    let releases = [(layout.tree(&pair.from), from), (layout.tree(&pair.to), to)];
                    Some(relup_checks::check_native_modules(&releases, &relup.replaced())?)
                }
                (Err(_), _) | (_, None) => None,
            };
            Ok((read, native))
        })
        .await?;
        let [there, back] = relup_checks::relup_results(&read);
        checks.push(check(checks::RELUP_UP, there));
        checks.extend(native.map(|native| check(checks::NATIVE, native)));
        checks.push(check(checks::RELUP_DOWN, back));
        let handler = self.release_handler(sources).await?;
        let Ok(relup) = read else {
            checks.push(check(checks::HANDLER, handler));
            return Ok(checks);
        };
        if !protocols.is_empty() {
            let reason =
                format!("a relup cannot load the changed consolidated protocols: {}", protocols.join(", "));
            let remedy = "upgrade by restart, or leave the protocol implementations unchanged";
            checks.push(check(checks::PROTOCOLS, not_hot(reason, remedy)));
        }
        // Only the VM can compare modules. Without one, `release-handler` already rules out a hot upgrade.
        if matches!(sources.process, VmState::Answers(_)) {
            let changed = self.changed_modules(WHAT, from, to).await?;
            checks.push(check(checks::RELUP_COVERS, relup.covers(&changed)));
            checks.extend(self.check_written([from, to]).await?);
        }
        let has_handler = handler == CheckResult::Passed;
        checks.push(check(checks::HANDLER, handler));
        if !has_handler {
            return Ok(checks);
        }
        if purpose.plan().is_none() || !relup.acts_when_checked() {
            let agrees = match self.expect_relup(WHAT, from, to).await {
                Ok(()) => CheckResult::Passed,
                Err(DriverError::Refused { reason, remedy, .. }) => not_hot(reason, &remedy),
                Err(error) => return Err(error),
            };
            checks.push(check(checks::WOULD_INSTALL, agrees));
        }
        checks.push(self.check_processes_answer(&relup.suspended()).await?);
        checks.push(self.check_old_code(&relup.replaced()).await?);
        Ok(checks)
    }

    /// `release-handler`: the running VM has a release handler.
    async fn release_handler(&self, sources: &Sources) -> Result<CheckResult, DriverError> {
        let facts = match &sources.process {
            VmState::Answers(_) => self.vm.facts().await.map_err(|error| from_link(WHAT, error))?,
            VmState::None | VmState::Silent { .. } | VmState::Foreign { .. } => {
                let reason = "the app is not running or not responding";
                return Ok(not_hot(reason, "run `relupctl app show APP` for details"));
            }
        };
        if facts.handler {
            return Ok(CheckResult::Passed);
        }
        let reason = "the VM has no release handler because the release does not include sasl";
        Ok(not_hot(reason, "add sasl to the release's applications, or upgrade by restart"))
    }

    /// `suspendable-processes`: the processes that OTP will suspend are responsive.
    async fn check_processes_answer(&self, suspended: &BTreeSet<String>) -> Result<Check, DriverError> {
        let limit = self.settings.timeouts.answer;
        let unfit = self.vm.unsuspendable(suspended.iter().map(String::as_str), limit).await;
        let result = match unfit.map_err(|error| from_link(WHAT, error))? {
            Some(unfit) if unfit.is_empty() => CheckResult::Passed,
            Some(unfit) => {
                let unfit: Vec<String> = unfit.iter().map(ToString::to_string).collect();
                let reason = format!("OTP cannot suspend the app's processes: {}", unfit.join("; "));
                not_hot(reason, "find out what is blocking these processes, or upgrade by restart")
            }
            None => CheckResult::Warning { reason: LINK_TOO_OLD.to_owned() },
        };
        Ok(check(checks::SUSPENDABLE, result))
    }

    /// `old-code`: no process runs code that the installation would purge.
    async fn check_old_code(&self, replaced: &BTreeSet<String>) -> Result<Check, DriverError> {
        let lingering = self.wait_for_old_code(replaced, Duration::ZERO).await?.processes;
        if lingering.is_empty() {
            return Ok(check(checks::OLD_CODE, CheckResult::Passed));
        }
        let remedy = "wait for them to exit or leave the old code, or stop them, then plan again";
        let reason = format!("processes running old code would be killed: {}", lingering.join("; "));
        Ok(check(checks::OLD_CODE, not_hot(reason, remedy)))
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
    Some(check(&checks::completed_name(to), CheckResult::Warning { reason }))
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
        .then(|| check(checks::POINTERS_AGREE, check_current_version(&observed, transition)));
    let waits = observed.process_to_stop().map(|pid| {
        let reason =
            format!("process {pid} belongs to another user, so the rollout will wait for you to stop it");
        check(checks::CAN_BE_STOPPED, CheckResult::Warning { reason })
    });
    agree.into_iter().chain([check(checks::CLEAN_STATE, half)]).chain(waits).collect()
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
