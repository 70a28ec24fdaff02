//! Preflight checks for a transition that is planned but not yet prepared. Host checks run as usual. Checks of the
//! target need its description; without it they are unknown, which is neither a pass nor a failure.

use super::{CheckedFor, WHAT, check_position, registered_releases};
use crate::disk::{RegisteredRelease, RegisteredReleases};
use crate::driver::ErlangDriver;
use crate::host_checks;
use crate::observe::{Sources, VmState, classify};
use crate::relup_checks::{self, ReleasePair, UnplacedRelease};
use relupd_core::driver::{
    Check, CheckResult, Condition, DriverError, Method, Outlook, PlannedCheck, Transition,
};
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::backend::{Description, PlannedTransition};
use relupd_host::driver::checks::{self, check};
use relupd_host::files::{AtPath as _, blocking, exists};
use relupd_host::service::ServiceState;
use relupd_release::rel::Rel;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

const RECONNECTS_WITHIN: Duration = Duration::from_secs(2);

const LEFT_FOR_LATER: &str =
    "deferred to the rollout: it depends on a failing check, or would run part of the relup";

const NOT_HERE: &str = "not known yet: the release is not on this node";

impl ErlangDriver {
    pub(crate) async fn planned_checks(
        &self,
        planned: &PlannedTransition,
    ) -> Result<Vec<PlannedCheck>, DriverError> {
        let transition = &planned.transition;
        // A new spec opens a new link, and the VM needs a moment to reconnect.
        if self.service.state(self.instance()).await? != ServiceState::Stopped {
            let _or_unknown = self.link.connected(None, RECONNECTS_WITHIN).await;
        }
        // This comes first, because the release may be placed while `sources` waits for a slow VM.
        let is_placed = self.placed(&transition.to.version, &planned.manifest).await?;
        let sources = self.sources().await?;
        let is_known = !matches!(sources.process, VmState::Answers(_))
            || self.handler_knows(&transition.to.version).await?;
        if is_known && is_placed {
            return self.dry_run_placed(&sources, planned).await;
        }
        let registered = registered_releases(&sources);
        let mut found = vec![unknown(checks::PLACED)];
        if let Some(from) = transition.old_version() {
            found.push(self.check_boot(from).await?.into());
        }
        found.push(unknown(&checks::boot_files_name(&transition.to.version)));
        found.extend(dry_run_position(&sources, transition));
        found.push(unknown(checks::LIBRARIES));
        found.push(self.dry_run_permissions(planned, &registered).await?);
        if !self.required_hardening(Some(planned)).is_empty() {
            found.push(unknown(checks::HARDENED));
        }
        found.push(unknown(checks::SMOKE_BOOT));
        found.extend(self.check_new_vm_name(transition.old_version()).await?.map(PlannedCheck::from));
        if let (Method::Hot, Some(from)) = (transition.method, transition.old_version()) {
            if !matches!(self.derived(from, &transition.to.version).await, Ok(None)) {
                found.push(unknown(Check::DERIVED));
                return Ok(found);
            }
            let described = planned.description.as_deref();
            let pair = described
                .and_then(|described| self.pair(&registered, from, &transition.to.version, described));
            found.extend(match pair.zip(registered.entry(from)) {
                Some((pair, from)) => self.dry_run_hot_by_description(&sources, pair, from).await?,
                None => self.dry_run_hot_without_description(&sources).await?,
            });
        }
        Ok(found)
    }

    /// Runs all checks except those that have side effects in the VM or depend on a failing check. The rollout runs
    /// those while it prepares.
    async fn dry_run_placed(
        &self,
        sources: &Sources,
        planned: &PlannedTransition,
    ) -> Result<Vec<PlannedCheck>, DriverError> {
        let PlannedTransition { transition, spec, .. } = planned;
        let environment = spec.as_deref().map_or(&self.settings.environment, |spec| &spec.environment);
        let checks = self.checks_of(sources, transition, environment, CheckedFor::Plan(planned)).await?;
        let position = dry_run_position(sources, transition);
        let is_of_these = |check: &PlannedCheck| position.iter().any(|found| found.name == check.name);
        let mut found: Vec<_> = checks.into_iter().filter(|check| !is_of_these(check)).collect();
        found.extend(position);
        let is_derived = found.iter().any(|check| check.name == Check::DERIVED);
        if transition.method == Method::Hot && transition.from.is_some() && !is_derived {
            for name in checks::HOT {
                if !found.iter().any(|known| known.name == name) {
                    found.push(unknown_because(name, LEFT_FOR_LATER));
                }
            }
        }
        Ok(found)
    }

    /// Pairs the running release with a target that is known only from its description.
    fn pair(
        &self,
        registered: &RegisteredReleases,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
        described: &Description,
    ) -> Option<ReleasePair> {
        let rel = Rel::parse(&described.rel).ok()?;
        let is_it = rel.name == self.settings.release;
        is_it.then(|| ReleasePair {
            unplaced: Some(UnplacedRelease { relup: described.relup.clone() }),
            ..ReleasePair::placed(registered.with(to, RegisteredRelease::unpacked(&rel)), from, to)
        })
    }

    /// The checks that need the relup and the running VM, but not the target's code.
    async fn dry_run_hot_by_description(
        &self,
        sources: &Sources,
        pair: ReleasePair,
        from: &RegisteredRelease,
    ) -> Result<Vec<PlannedCheck>, DriverError> {
        let mut found: Vec<PlannedCheck> = vec![check(checks::SAME_ERTS, pair.same_erts()).into()];
        let from_version = pair.from.clone();
        let layout = self.layout.clone();
        let read = blocking(WHAT, move || relup_checks::read(&layout, &pair)).await?;
        let [there, back] = relup_checks::relup_results(&read);
        found.push(match there {
            // Only the release's files show whether every module that the relup loads exists.
            CheckResult::Passed => unknown(checks::RELUP_UP),
            fault => check(checks::RELUP_UP, fault).into(),
        });
        if read.is_ok() {
            found.push(check(checks::RELUP_DOWN, back).into());
        }
        found.push(unknown(checks::NATIVE));
        found.push(unknown(checks::RELUP_COVERS));
        found.push(check(checks::HANDLER, self.release_handler(sources).await?).into());
        found.push(unknown(checks::WOULD_INSTALL));
        match (&read, &sources.process) {
            (Ok(relup), VmState::Answers(_)) => {
                // Other modules have no processes or old code here. Skip them: the VM never frees their atoms.
                let known = self.modules_of(from, &from_version).await?;
                let known = |names: BTreeSet<String>| names.intersection(&known).cloned().collect();
                found.push(self.check_processes_answer(&known(relup.suspended())).await?.into());
                found.push(self.check_old_code(&known(relup.replaced())).await?.into());
            }
            (Err(_), _) | (Ok(_), VmState::None | VmState::Silent { .. } | VmState::Foreign { .. }) => {
                found.extend([checks::SUSPENDABLE, checks::OLD_CODE].map(unknown));
            }
        }
        Ok(found)
    }

    async fn modules_of(
        &self,
        release: &RegisteredRelease,
        version: &ReleaseVersion,
    ) -> Result<BTreeSet<String>, DriverError> {
        let libraries = self.layout.tree(version).libraries();
        let directories: Vec<_> =
            release.directories().map(|name| libraries.join(name).join("ebin")).collect();
        blocking(WHAT, move || {
            let mut modules = BTreeSet::new();
            for directory in directories.iter().filter(|directory| directory.is_dir()) {
                for file in std::fs::read_dir(directory).at(directory)? {
                    let file = PathBuf::from(file.at(directory)?.file_name());
                    if file.extension().is_some_and(|extension| extension == "beam") {
                        modules.extend(file.file_stem().map(|name| name.to_string_lossy().into_owned()));
                    }
                }
            }
            Ok(modules)
        })
        .await
    }

    async fn dry_run_hot_without_description(
        &self,
        sources: &Sources,
    ) -> Result<Vec<PlannedCheck>, DriverError> {
        let of_both =
            [checks::SAME_ERTS, checks::RELUP_UP, checks::RELUP_DOWN, checks::NATIVE, checks::RELUP_COVERS];
        let handler = check(checks::HANDLER, self.release_handler(sources).await?).into();
        let of_relup = [checks::WOULD_INSTALL, checks::SUSPENDABLE, checks::OLD_CODE];
        Ok(of_both.map(unknown).into_iter().chain([handler]).chain(of_relup.map(unknown)).collect())
    }

    /// `permissions`, for the files already placed and the disk space that the target needs.
    async fn dry_run_permissions(
        &self,
        planned: &PlannedTransition,
        registered: &RegisteredReleases,
    ) -> Result<PlannedCheck, DriverError> {
        let (layout, user, incoming) = (self.layout.clone(), self.settings.user.clone(), planned.size);
        let from = planned
            .transition
            .old_version()
            .cloned()
            .and_then(|from| Some((registered.entry(&from)?.clone(), from)));
        let result = blocking(WHAT, move || {
            if !exists(layout.root())? {
                return Ok(None);
            }
            let placed = from.as_ref().map(|(entry, version)| (entry, version));
            host_checks::permissions_and_space(&layout, placed, user.as_ref(), incoming).map(Some)
        })
        .await?;
        Ok(match result {
            Some(result) => Check { name: checks::PERMISSIONS.to_owned(), result }.into(),
            None => {
                let root = self.layout.root().display();
                let reason = format!("{root} does not exist yet; the rollout will create it");
                PlannedCheck { name: checks::PERMISSIONS.to_owned(), outlook: Outlook::Unknown { reason } }
            }
        })
    }
}

/// `current-version` and `clean-state`. Both are unknown if the running version is, since a rollout would check again.
fn dry_run_position(sources: &Sources, transition: &Transition) -> Vec<PlannedCheck> {
    match classify(sources).condition {
        Condition::Unknown { reason } => {
            [checks::POINTERS_AGREE, checks::CLEAN_STATE].map(|name| unknown_because(name, &reason)).into()
        }
        _ => check_position(sources, transition).into_iter().map(PlannedCheck::from).collect(),
    }
}

fn unknown(name: &str) -> PlannedCheck {
    unknown_because(name, NOT_HERE)
}

fn unknown_because(name: &str, reason: &str) -> PlannedCheck {
    PlannedCheck { name: name.to_owned(), outlook: Outlook::Unknown { reason: reason.to_owned() } }
}
