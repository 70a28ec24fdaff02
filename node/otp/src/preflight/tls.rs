//! `boot`: TLS distribution works with the target's OTP. See [`crate::launcher::tls_check`] for the test.

use super::WHAT;
use crate::error::Result;
use crate::helper::clean_boot;
use crate::launcher::tls_check::{CONNECTED, TlsCheckArgs, VM_TIMEOUT};
use crate::reuse::ReusedJobs;
use crate::root::disk::RegisteredRelease;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult};
use relupd_core::ids::ReleaseVersion;
use relupd_core::{Message, message};
use relupd_host::driver::backend::NextStart;
use relupd_host::driver::checks::{check, failed, warning};
use relupd_host::service::Service;
use relupd_host::service::job::Job;
use relupd_host::settings::start::StartSettings;
use relupd_host::variables::LIBRARY_PATH;
use std::sync::Arc;

/// The parts of OTP that TLS distribution runs on.
const LIBRARIES: [&str; 6] = ["kernel", "stdlib", "ssl", "public_key", "crypto", "asn1"];

const REMEDY: &str = "build the release with an earlier patch of OTP, or upgrade relupd; if the app's VMs need no \
                      connections, set `mode = \"off\"` in [distribution]";

pub(crate) struct TlsCheck {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) reused: Arc<ReusedJobs>,
}

impl TlsCheck {
    /// Returns a check if the app will use TLS, unless it already runs in that mode with the same OTP.
    pub(crate) async fn run(
        &self,
        next: &NextStart<'_>,
        running: Option<&StartSettings>,
    ) -> Result<Option<Check>> {
        let Some(settings) = &next.settings else { return Ok(None) };
        let mode = settings.network.distribution;
        if !mode.has_tls() {
            return Ok(None);
        }
        let (to, registered) = (&next.transition.to.version, self.root.registered(WHAT).await?);
        // Other checks report a release that is not placed.
        let Some(target) = registered.entry(to) else { return Ok(None) };
        let current = running
            .filter(|running| running.network.distribution == mode)
            .and_then(|_| registered.entry(next.transition.old_version()?));
        if current.is_some_and(|current| has_same_otp(current, target)) {
            return Ok(None);
        }
        Ok(Some(check(CheckName::TLS, self.try_to_connect(to, target, settings).await)))
    }

    async fn try_to_connect(
        &self,
        version: &ReleaseVersion,
        release: &RegisteredRelease,
        settings: &StartSettings,
    ) -> CheckResult {
        let Some(boot) = clean_boot(&self.root.layout.release(version)) else {
            return warning(message!("cannot be checked: {version} has no start_clean.boot"));
        };
        let tree = self.root.layout.tree(version);
        let code_path =
            libraries(release).map(|directory| tree.libraries().join(directory).join("ebin")).collect();
        let args = TlsCheckArgs {
            with_plain: !settings.network.distribution.is_closed(),
            tree: tree.root().to_owned(),
            erts: release.erts.to_string(),
            boot,
            code_path,
        };
        let search = settings.environment.get(LIBRARY_PATH);
        let job = Job {
            program: self.settings.relupd.clone(),
            arguments: args.words(),
            environment: Vec::from_iter(search.map(|search| (LIBRARY_PATH.into(), search.into()))),
            user: self.settings.jobs_user(),
            ..Job::default()
        };
        // The job runs a second VM after the first has failed.
        let timeout = VM_TIMEOUT * 3;
        match self.reused.run(&*self.service, job, timeout, |output| output.trim() == CONNECTED).await {
            Ok(output) if output.trim() == CONNECTED => CheckResult::Passed,
            Ok(cause) => failed(
                message!(
                    "relupd's TLS distribution does not work with the OTP of {version}: {}",
                    cause.trim()
                ),
                REMEDY,
            ),
            Err(error) => warning(Message::of(&error).context("cannot be checked")),
        }
    }
}

fn has_same_otp(one: &RegisteredRelease, other: &RegisteredRelease) -> bool {
    one.erts == other.erts && libraries(one).eq(libraries(other))
}

/// The names of the directories of [`LIBRARIES`] under `lib/`.
fn libraries(release: &RegisteredRelease) -> impl Iterator<Item = String> {
    let used = release.applications.iter().filter(|(name, _)| LIBRARIES.contains(&name.as_str()));
    used.map(|(name, version)| format!("{name}-{version}"))
}
