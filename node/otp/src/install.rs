//! Installs a version as a trial, and verifies that it is fully running.

use crate::configuration::check_boot_files;
use crate::disk;
use crate::driver::{ErlangDriver, from_link};
use crate::layout::Layout;
use crate::link::LinkError;
use crate::settings::ErlangSettings;
use crate::vm::explain;
use relupd_core::driver::{
    CheckResult, Condition, DriverError, Liveness, Measured, Method, Observation, Transition,
};
use relupd_core::ids::{ReleaseName, ReleaseVersion};
use relupd_core::words::seen;
use relupd_host::driver::checks::or_nothing;
use relupd_host::driver::start::Direction;
use relupd_host::files::{AtPath, ReadResult, blocking, read_optional};
use relupd_release::FormatError;
use relupd_release::pointer::StartErl;
use relupd_release::rel::Rel;
use relupd_release::terms::{Term, consult_one};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// How many times, and at what interval, to check for a VM restart after a failed installation.
const RESTART_POLLS: u32 = 10;
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl ErlangDriver {
    /// Installs by relup in the running VM. A repeated call attaches to the operation that has the same id.
    pub(super) async fn install_hot(&self, transition: &Transition) -> Result<(), DriverError> {
        const WHAT: &str = "hot upgrade";
        let from = transition.old_version().ok_or_else(|| DriverError::Refused {
            what: WHAT,
            reason: "there is no version to upgrade from".to_owned(),
            remedy: "use the method `first`".to_owned(),
        })?;
        // If the operation has already started, just wait: the release handler does not respond until it finishes.
        let begun = self.vm.has_begun(&transition.operation).await.map_err(|error| from_link(WHAT, error))?;
        if !begun {
            let observed = self.answered_observation(WHAT).await?;
            if observed.is_whole() && observed.version() == Some(&transition.to.version) {
                return Ok(());
            }
            expect(WHAT, &observed, from, &transition.operation)?;
            if !self.start_settings.are_numbered().await {
                self.service.save_previous(from, &self.start_settings.planned).await?;
            }
            if self.derived(from, &transition.to.version).await?.is_none() {
                self.expect_relup(WHAT, from, &transition.to.version).await?;
            }
            self.render_configurations(WHAT, [from, &transition.to.version]).await?;
            self.expect_configuration(WHAT, &transition.to.version).await?;
            self.expect_suspendable(WHAT, from, &transition.to.version).await?;
        }
        self.install_relup(WHAT, &transition.operation, [from, &transition.to.version]).await?;
        let after = self.answered_observation(WHAT).await?;
        if after.version() == Some(&transition.to.version) && after.is_whole() {
            return Ok(());
        }
        Err(DriverError::Failed {
            what: WHAT,
            reason: format!("expected {}, but {}", transition.to.version, seen(&after)),
        })
    }

    /// Checks the relup file directly, because OTP also accepts a missing relup. It then reports the target as the
    /// version to upgrade from, just as it does for every relup down.
    pub(super) async fn expect_relup(
        &self,
        what: &'static str,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let reason = match self.placed_relup(what, [from, to]).await? {
            Err(problem) => problem.to_string(),
            Ok(_) => match self.vm.check_install(to.as_str()).await {
                Ok(named) if named == from.as_str() || named == to.as_str() => return Ok(()),
                Ok(other) => format!("the release handler would upgrade from {other} instead of {from}"),
                Err(LinkError::Failed(reason)) => reason,
                Err(error) => return Err(from_link(what, error)),
            },
        };
        let remedy = "build the release with a relup for this upgrade, or upgrade by restart".to_owned();
        Err(DriverError::Refused { what, reason, remedy })
    }

    /// Applies one relup, up or down. If the response is lost or invalid, the caller must observe the result.
    pub(super) async fn install_relup(
        &self,
        what: &'static str,
        operation: &str,
        [from, to]: [&ReleaseVersion; 2],
    ) -> Result<(), DriverError> {
        if let Some(upgrade) = self.derived(from, to).await? {
            return self.install_derived(what, operation, [from, to], &upgrade).await;
        }
        let replaced =
            self.relup_between(what, from, to).await?.map(|relup| relup.replaced()).unwrap_or_default();
        let timeouts = self.settings.timeouts;
        let installing = self.vm.install(operation, to.as_str(), &replaced, &timeouts);
        let installed = installing.await;
        match installed {
            // The version in the response depends on the direction, so rely on the next observation instead.
            Ok(_) => self.restart_children(what, operation).await,
            Err(LinkError::Failed(answer)) if timeouts.abandon.is_some() && is_stuck(&answer) => {
                let then = self.abandon(what).await;
                let reason =
                    format!("processes stayed suspended past `max_suspend`, {then}: {}", explain(&answer));
                Err(DriverError::Failed { what, reason })
            }
            Err(error @ (LinkError::Failed(_) | LinkError::Gone)) => {
                Err(self.after_failed_install(what, error).await)
            }
            Err(error) => Err(from_link(what, error)),
        }
    }

    /// A derived relup does this itself.
    async fn restart_children(&self, what: &'static str, operation: &str) -> Result<(), DriverError> {
        let ErlangSettings { restart_children: children, timeouts, .. } = &self.settings;
        if children.is_empty() {
            return Ok(());
        }
        let failures =
            self.vm.restart_children(&format!("{operation}/children"), children, timeouts.install).await;
        match failures.map_err(|error| from_link(what, error))?.into_iter().next() {
            Some(reason) => Err(DriverError::Failed { what, reason }),
            None => Ok(()),
        }
    }

    /// Kills a VM whose installation is stuck, and starts the permanent version. A graceful stop would wait for the
    /// hung processes, and so would a hook that calls them. Returns the end of a sentence that says how that went.
    pub(super) async fn abandon(&self, what: &'static str) -> String {
        tracing::warn!(app = %self.settings.app, "a hot upgrade is stuck; restarting the app");
        let restarted = async {
            self.service.stop(self.instance(), Duration::ZERO).await?;
            self.link.no_process();
            self.link.disconnected().await;
            let permanent = self.read_disk().await?.permanent.target().map(|pointer| pointer.release.clone());
            self.boot(what, permanent.as_ref(), Direction::Back).await
        };
        restarted.await.map_or_else(
            |error| format!("and the app could not be restarted: {error}"),
            |_| "so the app was restarted".to_owned(),
        )
    }

    /// After a crash past the point of no return, OTP responds first and then restarts the VM. Waits for that restart,
    /// so that the next observation finds a VM.
    pub(super) async fn after_failed_install(&self, what: &'static str, error: LinkError) -> DriverError {
        let mut liveness = self.link.liveness();
        let gone = async move {
            liveness.wait_for(|liveness| !matches!(liveness, Liveness::Up { .. })).await.is_ok()
        };
        tokio::pin!(gone);
        for _ in 0..RESTART_POLLS {
            if tokio::time::timeout(RESTART_POLL_INTERVAL, &mut gone).await.is_ok() {
                // The next observation shows whether it came back.
                let _ = self.wait_until_connected(what).await;
                break;
            }
            // A VM takes as long to stop as its applications do.
            if self.vm.facts().await.is_ok_and(|facts| facts.stopping) {
                let _ = tokio::time::timeout(self.settings.timeouts.start, &mut gone).await;
                let _ = self.wait_until_connected(what).await;
                break;
            }
        }
        from_link(what, error)
    }

    /// Stops the app, writes the trial file, and starts the app. A reboot removes the trial file.
    pub(super) async fn install_by_restart(&self, transition: &Transition) -> Result<(), DriverError> {
        const WHAT: &str = "install by restart";
        let observed = self.observation().await?;
        if observed.is_whole() && observed.version() == Some(&transition.to.version) {
            return Ok(());
        }
        if observed.permanent_version() != transition.old_version() {
            return Err(DriverError::Refused {
                what: WHAT,
                reason: format!(
                    "the permanent version is {}, expected {}",
                    or_nothing(observed.permanent_version()),
                    or_nothing(transition.old_version())
                ),
                remedy: "create a new plan".to_owned(),
            });
        }
        let registered = self.registered(WHAT).await?;
        let entry = registered.entry(&transition.to.version).ok_or_else(|| DriverError::Refused {
            what: WHAT,
            reason: format!("{} is not registered", transition.to.version),
            remedy: "plan again; a rollout places missing files while it prepares".to_owned(),
        })?;
        let is_numbered = self.start_settings.are_numbered().await;
        if let Some(from) = observed.version().filter(|running| Some(*running) == transition.old_version())
            && !is_numbered
        {
            self.service.save_previous(from, &self.start_settings.planned).await?;
        }
        self.end_foreign(WHAT).await?;
        self.halt().await?;
        let pointer = StartErl { erts: entry.erts.clone(), release: transition.to.version.clone() };
        let layout = self.layout.clone();
        blocking(WHAT, move || disk::write_trial(&layout, &pointer)).await?;
        self.boot(WHAT, Some(&transition.to.version), Direction::Forward).await.map(drop)
    }

    pub(super) async fn verify_installed(
        &self,
        transition: &Transition,
    ) -> Result<Option<Measured>, DriverError> {
        const WHAT: &str = "verify";
        let failed = |reason: String| DriverError::Failed { what: WHAT, reason };
        let observed = self.answered_observation(WHAT).await?;
        if !observed.is_whole() || observed.version() != Some(&transition.to.version) {
            return Err(failed(format!("expected {}, but {}", transition.to.version, seen(&observed))));
        }
        let Method::Hot = transition.method else {
            // After a restart, the app decides which applications run, and the health checks assess the result.
            self.log_missing_applications(WHAT, &transition.to.version).await;
            return Ok(None);
        };
        let reading =
            self.vm.measured(&transition.operation).await.map_err(|error| from_link(WHAT, error))?;
        let lost = reading.as_ref().map(|reading| reading.lost.clone()).unwrap_or_default();
        let missing: Vec<String> = self.not_running(WHAT, &transition.to.version).await?;
        let known = transition.old_version().map(|from| self.started_applications(WHAT, from));
        let known = match known {
            Some(known) => known.await?,
            None => BTreeSet::new(),
        };
        let by_relup = |name: &String| lost.contains(name) || !known.contains(name);
        let missing: Vec<String> = missing.into_iter().filter(by_relup).collect();
        if !missing.is_empty() {
            return Err(failed(format!("applications not running after the relup: {}", missing.join(", "))));
        }
        self.expect_answers(WHAT, transition).await?;
        let Some(reading) = reading else { return Ok(None) };
        if !reading.passed_over.is_empty() {
            let names = reading.passed_over.join("; ");
            let reason = "did not suspend in time, so they run the new code with their old state";
            return Err(failed(format!("processes {reason}: {names}")));
        }
        if !reading.not_started.is_empty() && !self.settings.may_leave_children {
            let names = reading.not_started.join(", ");
            return Err(failed(format!(
                "the relup did not start {names}; hint: start them in the appup, upgrade by restart, or set \
                 `relup-children = \"warn\"` in [upgrade.checks]"
            )));
        }
        Ok(Some(reading.measured))
    }

    /// Refuses an unreadable configuration, which OTP would treat as empty.
    async fn expect_configuration(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let (layout, version) = (self.layout.clone(), version.clone());
        match blocking(what, move || check_boot_files(&layout, &version)).await? {
            CheckResult::Failed { reason, remedy } => Err(DriverError::Refused { what, reason, remedy }),
            CheckResult::Passed | CheckResult::NotHot { .. } | CheckResult::Warning { .. } => Ok(()),
        }
    }

    /// With `max_suspend`, checks that every process suspends in time, since a slow one keeps the others suspended.
    async fn expect_suspendable(
        &self,
        what: &'static str,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Result<(), DriverError> {
        let Some(limit) = self.settings.timeouts.suspend else { return Ok(()) };
        let relup = self.relup_between(what, from, to).await?;
        let suspended = relup.map(|relup| relup.suspended()).unwrap_or_default();
        let late = self.vm.unsuspendable(suspended.iter().map(String::as_str), limit).await;
        match late.map_err(|error| from_link(what, error))?.unwrap_or_default().first() {
            None => Ok(()),
            Some(late) => Err(DriverError::Refused {
                what,
                reason: format!("{late} within {limit:?}, which would keep other processes suspended"),
                remedy: "find out what is blocking it, or raise `max_suspend`".to_owned(),
            }),
        }
    }

    /// Checks that the relup left no process suspended.
    async fn expect_answers(&self, what: &'static str, transition: &Transition) -> Result<(), DriverError> {
        let Some(from) = transition.old_version() else { return Ok(()) };
        let relup = self.relup_between(what, from, &transition.to.version).await?;
        let suspended = relup.map(|relup| relup.suspended()).unwrap_or_default();
        let limit = self.settings.timeouts.answer;
        let unfit = self.vm.unsuspendable(suspended.iter().map(String::as_str), limit).await;
        let unfit = unfit.map_err(|error| from_link(what, error))?.unwrap_or_default();
        let suspended: Vec<&str> =
            unfit.iter().filter(|unfit| unfit.is_suspended()).map(|unfit| unfit.process.as_str()).collect();
        if suspended.is_empty() {
            return Ok(());
        }
        let reason = format!("processes were left suspended: {}", suspended.join("; "));
        Err(DriverError::Failed { what, reason })
    }

    /// Logs the release's applications that are not running. Only the health checks can fail on that.
    async fn log_missing_applications(&self, what: &'static str, version: &ReleaseVersion) {
        match self.not_running(what, version).await {
            Ok(missing) if missing.is_empty() => {}
            Ok(missing) => {
                let (app, missing) = (&self.settings.app, missing.join(", "));
                tracing::warn!(%app, %version, missing, "some of the release's applications are not running");
            }
            Err(error) => tracing::debug!(%error, "cannot determine which applications are running"),
        }
    }

    async fn not_running(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<Vec<String>, DriverError> {
        let facts = self.vm.facts().await.map_err(|error| from_link(what, error))?;
        let expected = self.started_applications(what, version).await?;
        Ok(expected.into_iter().filter(|name| !facts.running.contains(name)).collect())
    }

    /// Applications that must always be running: those the boot script starts as permanent, except included ones.
    async fn started_applications(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<BTreeSet<String>, DriverError> {
        let (layout, name, version) = (self.layout.clone(), self.settings.release.clone(), version.clone());
        let read = blocking(what, move || permanent_applications(&layout, &name, &version)).await?;
        read.map_err(|error| DriverError::Failed { what, reason: error.to_string() })
    }
}

/// Whether the link reported that `max_suspend` was exceeded, or a `code_change` timed out in OTP.
fn is_stuck(answer: &str) -> bool {
    answer.contains("{still_suspended,") || answer.contains("{timeout,{sys,change_code")
}

fn expect(
    what: &'static str,
    observed: &Observation,
    from: &ReleaseVersion,
    operation: &str,
) -> Result<(), DriverError> {
    let clean = matches!(observed.condition, Condition::Clean | Condition::Debris { .. });
    if clean && observed.version() == Some(from) {
        return Ok(());
    }
    Err(DriverError::Refused {
        what,
        reason: format!("{operation} starts from {from}, but {}", seen(observed)),
        remedy: "repair the node, or create a new plan".to_owned(),
    })
}

#[derive(Debug, thiserror::Error)]
enum RelError {
    #[error("{0} is missing")]
    Missing(PathBuf),
    #[error("{path}: {error}")]
    Unreadable { path: PathBuf, error: FormatError },
}

/// Reads the permanent applications from the `.rel` file. An included application is started by its parent and is never
/// listed as running.
fn permanent_applications(
    layout: &Layout,
    name: &ReleaseName,
    version: &ReleaseVersion,
) -> ReadResult<BTreeSet<String>, RelError> {
    let path = layout.release(version).join(format!("{name}.rel"));
    let Some(bytes) = read_optional(&path).at(&path)? else {
        return Ok(Err(RelError::Missing(path)));
    };
    let rel = match Rel::parse(&bytes) {
        Ok(rel) => rel,
        Err(error) => return Ok(Err(RelError::Unreadable { path, error })),
    };
    let mut started: BTreeSet<String> = rel.permanent.iter().map(ToString::to_string).collect();
    for application in &rel.applications {
        let file = format!("{application}/ebin/{}.app", application.name);
        let path = layout.tree(version).libraries().join(file);
        let bytes = read_optional(&path).at(&path)?.unwrap_or_default();
        for included in consult_one(&bytes).iter().flat_map(included) {
            started.remove(&included);
        }
    }
    Ok(Ok(started))
}

/// `{application, Name, [{included_applications, [Name]} | _]}`
fn included(description: &Term) -> Vec<String> {
    let parameters = description.as_tuple().and_then(|parts| parts.get(2)).and_then(Term::as_list);
    let of = |pair: &Term| match pair.as_tuple() {
        Some([key, names]) if key.as_atom() == Some("included_applications") => {
            names.as_list().unwrap_or_default().iter().filter_map(Term::as_atom).map(str::to_owned).collect()
        }
        _ => Vec::new(),
    };
    parameters.unwrap_or_default().iter().flat_map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn included_applications_are_not_expected_to_run() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path(), root.path(), &"shop".parse().unwrap());
        let write = |path: &str, content: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        };
        write("lib/shop-1/ebin/shop.app", "{application,shop,[{included_applications,[part]}]}.");
        write("lib/part-1/ebin/part.app", "{application,part,[]}.");
        write("lib/once-1/ebin/once.app", "{application,once,[]}.");
        let rel =
            "{release,{\"shop\",\"1\"},{erts,\"13\"},[{shop,\"1\"},{part,\"1\",[]},{once,\"1\",load}]}.";
        write("releases/1/shop.rel", rel);
        let started =
            permanent_applications(&layout, &"shop".parse().unwrap(), &"1".parse().unwrap()).unwrap();
        assert_eq!(started.unwrap().into_iter().collect::<Vec<_>>(), ["shop"]);
    }
}
