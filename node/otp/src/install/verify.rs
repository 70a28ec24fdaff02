//! Verifies that an installed version is fully running.

use crate::error::{Result, from_link};
use crate::observe::observer::Observer;
use crate::relup::Relups;
use crate::root::layout::Layout;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use crate::vm::answers::as_name;
use relupd_core::driver::{DriverError, Measured, Method, Transition};
use relupd_core::frozen_text::AFTER_LOAD;
use relupd_core::ids::{ReleaseName, ReleaseVersion};
use relupd_core::words::seen;
use relupd_core::{Message, message};
use relupd_host::files::{AtPath as _, ReadResult, blocking, read_optional};
use relupd_release::rel::Rel;
use relupd_release::terms::{Term, consult_one};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) struct Verifier {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) relups: Arc<Relups>,
}

impl Verifier {
    pub(crate) async fn verify_installed(&self, transition: &Transition) -> Result<Option<Measured>> {
        const WHAT: &str = "verify";
        let failed = |reason: Message| DriverError::Failed { what: WHAT, reason };
        let observed = self.observer.answered_observation(WHAT).await?;
        if !observed.is_consistent() || observed.version() != Some(&transition.to.version) {
            return Err(failed(message!("expected {}, but {}", transition.to.version, seen(&observed))));
        }
        let Method::Hot = transition.method else {
            // After a restart, the app decides which applications run, and the health checks assess the result.
            self.log_missing_applications(WHAT, &transition.to.version).await;
            return Ok(None);
        };
        let facts = self.vm.facts().await.map_err(|error| from_link(WHAT, error))?;
        // The installation reports this too, but a daemon that died meanwhile has lost that answer.
        if facts.is_incomplete {
            return Err(failed(message!("{AFTER_LOAD}or the restart of a child did not succeed")));
        }
        let reading =
            self.vm.measured(&transition.operation).await.map_err(|error| from_link(WHAT, error))?;
        let lost = reading.as_ref().map(|reading| reading.lost.clone()).unwrap_or_default();
        let missing: Vec<String> = self.not_running(WHAT, &transition.to.version).await?;
        let known = match transition.old_version() {
            Some(from) => self.started_applications(WHAT, from).await?,
            None => BTreeSet::new(),
        };
        let by_relup = |name: &String| lost.contains(name) || !known.contains(name);
        let missing: Vec<String> = missing.into_iter().filter(by_relup).collect();
        if !missing.is_empty() {
            return Err(failed(message!("applications not running after the relup: {}", missing.join(", "))));
        }
        if !facts.is_outdated {
            self.expect_answers(WHAT, transition).await?;
        }
        let Some(reading) = reading else { return Ok(None) };
        if !reading.passed_over.is_empty() {
            let names = reading.passed_over.join("; ");
            let reason = "did not suspend in time, so they run the new code with their old state";
            return Err(failed(message!("processes {reason}: {names}")));
        }
        if !reading.not_started.is_empty() && !self.settings.may_leave_children {
            let names = reading.not_started.join(", ");
            return Err(failed(message!(
                "the relup did not start {names}";
                hint: "start them in the appup, upgrade by restart, or set `relup-children = \"warn\"` in \
                 [upgrade.checks]"
            )));
        }
        Ok(Some(reading.measured))
    }

    /// Checks that the relup left no process suspended.
    async fn expect_answers(&self, what: &'static str, transition: &Transition) -> Result<()> {
        let Some(from) = transition.old_version() else { return Ok(()) };
        let relup = self.relups.relup_between(what, from, &transition.to.version).await?;
        let suspended = relup.map(|relup| relup.suspended()).unwrap_or_default();
        let limit = self.settings.timeouts.answer;
        let unfit = self.vm.unsuspendable(suspended.iter().map(String::as_str), limit).await;
        let unfit = unfit.map_err(|error| from_link(what, error))?;
        let suspended: Vec<&str> =
            unfit.iter().filter(|unfit| unfit.is_suspended).map(|unfit| unfit.process.as_str()).collect();
        if suspended.is_empty() {
            return Ok(());
        }
        let reason = message!("processes were left suspended: {}", suspended.join("; "));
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

    async fn not_running(&self, what: &'static str, version: &ReleaseVersion) -> Result<Vec<String>> {
        let facts = self.vm.facts().await.map_err(|error| from_link(what, error))?;
        let expected = self.started_applications(what, version).await?;
        Ok(expected.into_iter().filter(|name| !facts.running.contains(name)).collect())
    }

    /// Applications that must always be running: those the boot script starts as permanent, except included ones.
    async fn started_applications(
        &self,
        what: &'static str,
        version: &ReleaseVersion,
    ) -> Result<BTreeSet<String>> {
        let (layout, name, version) =
            (self.root.layout.clone(), self.settings.release.clone(), version.clone());
        let read = blocking(what, move || permanent_applications(&layout, &name, &version)).await?;
        read.map_err(|reason| DriverError::Failed { what, reason })
    }
}

/// Reads the permanent applications from the `.rel` file. An included application is started by its parent and is never
/// listed as running.
fn permanent_applications(
    layout: &Layout,
    name: &ReleaseName,
    version: &ReleaseVersion,
) -> ReadResult<BTreeSet<String>, Message> {
    let path = layout.release(version).join(format!("{name}.rel"));
    let Some(bytes) = read_optional(&path).at(&path)? else {
        return Ok(Err(message!("{} is missing", path.display())));
    };
    let rel = match Rel::parse(&bytes) {
        Ok(rel) => rel,
        Err(error) => return Ok(Err(message!("{}: {error}", path.display()).with_hints_of(&error))),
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

/// Returns the included applications in `{application, Name, [{included_applications, [Name]} | _]}`.
fn included(description: &Term) -> Vec<String> {
    let names =
        description.as_tuple().and_then(|parts| parts.get(2)?.get("included_applications")?.as_list());
    names.unwrap_or_default().iter().filter_map(as_name).collect()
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

    #[test]
    fn the_vm_marks_a_failure_of_after_load_as_the_cluster_expects() {
        assert!(include_str!("../vm/relupd_reload.erl").contains(&format!("[\"{AFTER_LOAD}\", Problem]")));
    }
}
