//! Installs a derived relup in the running VM.

use super::hot::HotInstaller;
use super::safe_point::{SafePoint, with_holds};
use crate::error::{Result, from_link};
use crate::link::{FailureKind, LinkError};
use crate::root::layout::Layout;
use crate::vm::inspection::{
    binaries, boolean, connections, functions, jobs_in_the_way, map, names, replaced_at_boot, shapes,
    system_loops,
};
use crate::vm::jobs::JobWait;
use crate::vm::{Installed, after_load, install_options, millis, path};
use relupd_analysis::{Load, Upgrade};
use relupd_core::driver::DriverError;
use relupd_core::ids::ReleaseVersion;
use relupd_core::spec::{HotOptions, HotPolicy};
use relupd_host::files::{AtPath as _, PathError, blocking, ensure_directory, remove_tree};
use relupd_release::ApplicationName;
use relupd_release::terms::{Term, external, to_file};
use relupd_release::verdict::{Call, Holders, UpgradeVerdict};
use relupd_sys::durable;
use std::path::PathBuf;
use std::time::Duration;

impl HotInstaller {
    /// Asks the VM again first, because funs and loops come and go. A repeated call attaches to the same operation.
    pub(crate) async fn install_derived(
        &self,
        what: &'static str,
        operation: &str,
        [from, to]: [&ReleaseVersion; 2],
        upgrade: &Upgrade,
        options: HotOptions,
    ) -> Result<()> {
        let hot = self.settings.hot.for_rollout(options.is_required);
        let (mut verdict, mut jobs) = (UpgradeVerdict::default(), None);
        if !self.vm.has_begun(operation).await.map_err(|error| from_link(what, error))? {
            verdict = self.hot_verdict(upgrade, &hot).await?;
            if self.await_jobs(what, jobs_to_clear(upgrade, &verdict, &hot, options), options).await? {
                // A job that has finished meanwhile may have left a holder.
                verdict = self.hot_verdict(upgrade, &hot).await?;
                jobs = jobs_to_clear(upgrade, &verdict, &hot, options);
            }
            let corrupt = || DriverError::NeedsRestart { reason: "the derived relup is corrupt".into() };
            let script = upgrade.script().ok_or_else(corrupt)?;
            let (layout, pair) = (self.root.layout.clone(), [from, to].map(Clone::clone));
            blocking(what, move || write_relup(&layout, &pair, script)).await?;
        }
        let safe_point = self.safe_point(upgrade, &verdict, options.patience).await;
        let job = self.job([from, to], upgrade, &verdict, safe_point.as_ref(), &hot);
        let job = map(job.into_iter().chain(jobs.map(|jobs| ("jobs", jobs))));
        let installing = self.vm.install_derived(operation, job, self.settings.timeouts.install);
        let installed = if safe_point.is_some_and(|point| point.is_behind_proxy) {
            Box::pin(with_holds(&self.vm, &self.instance.traffic, installing)).await
        } else {
            installing.await
        };
        match installed {
            Ok(Installed::Done) => Ok(()),
            Ok(Installed::NeedsRestart(reason)) => Err(DriverError::NeedsRestart { reason: reason.into() }),
            Ok(Installed::Failed(reason)) => Err(DriverError::Failed { what, reason: reason.into() }),
            Ok(Installed::Stuck(reason)) => {
                let reason = self.instance.abandon(what, &reason).await;
                Err(if upgrade.is_downgrade {
                    DriverError::NeedsRestart { reason }
                } else {
                    DriverError::Failed { what, reason }
                })
            }
            Err(error @ (LinkError::Failed(..) | LinkError::Gone)) => {
                Err(self.after_failed_install(what, error).await)
            }
            Err(error) => Err(from_link(what, error)),
        }
    }

    async fn hot_verdict(&self, upgrade: &Upgrade, hot: &HotPolicy) -> Result<UpgradeVerdict> {
        let verdict = self.hot_checks.inspect(&upgrade.changes, hot).await?;
        if verdict.is_hot() {
            Ok(verdict)
        } else {
            Err(DriverError::NeedsRestart { reason: verdict.details().into() })
        }
    }

    /// Returns whether any job was in the way.
    async fn await_jobs(&self, what: &'static str, jobs: Option<Term>, options: HotOptions) -> Result<bool> {
        let Some(jobs) = jobs else { return Ok(false) };
        match self.vm.await_jobs(jobs, options.job_patience + self.settings.timeouts.install).await {
            // A VM that an earlier relupd has started has reported its jobs like any other process.
            Ok(JobWait::Idle) | Err(LinkError::Failed(_, FailureKind::OlderLink)) => Ok(false),
            Ok(JobWait::Paused) => Ok(true),
            Ok(JobWait::NeedsRestart(reason)) => Err(DriverError::NeedsRestart { reason: reason.into() }),
            Ok(JobWait::Blocked(reason)) => Err(DriverError::refused(
                what,
                reason,
                "deploy again once it has finished, or with --restart",
            )),
            Err(error) => Err(from_link(what, error)),
        }
    }

    async fn safe_point(
        &self,
        upgrade: &Upgrade,
        verdict: &UpgradeVerdict,
        patience: Duration,
    ) -> Option<SafePoint> {
        let work = upgrade.changes.work_before_load(&self.settings.hot.accepted(), &verdict.unrun)?;
        let is_behind_proxy = matches!(self.instance.traffic.follow_or_warn().await, Ok(Some(_)));
        Some(SafePoint { work, patience, is_behind_proxy })
    }

    /// The keys of `relupd_upgrade:job()` that describe the load itself.
    fn job(
        &self,
        [from, to]: [&ReleaseVersion; 2],
        upgrade: &Upgrade,
        verdict: &UpgradeVerdict,
        safe_point: Option<&SafePoint>,
        hot: &HotPolicy,
    ) -> Vec<(&'static str, Term)> {
        let (changes, timeouts) = (&upgrade.changes, &self.settings.timeouts);
        let layout = &self.root.layout;
        let (old, new) = (layout.tree(from), layout.tree(to));
        let (kept, loads): (Vec<&Load>, Vec<_>) =
            changes.loads.iter().partition(|load| verdict.kept.contains(&load.module));
        let file = |load: &Load| vec![Term::atom(&load.module), path(&new.root().join(&load.path))];
        let previous = |load: &Load| {
            load.previous.as_ref().map_or(Term::atom("none"), |file| path(&old.root().join(file)))
        };
        let ebin = |(name, directory): (&ApplicationName, &String)| {
            vec![Term::atom(name.as_str()), path(&new.root().join(directory).join("ebin"))]
        };
        let both = |of: &dyn Fn(&ReleaseVersion) -> PathBuf| Term::List(vec![path(&of(from)), path(&of(to))]);
        let timeout = timeouts.abandon.unwrap_or(timeouts.code_change);
        let without_funs = loads.iter().filter(|load| load.funs.is_some_and(|funs| !funs.may_be_kept));
        let job = [
            ("version", Term::string(to.as_str())),
            ("options", install_options(timeouts.code_change, timeout)),
            ("directory", path(&layout.derived())),
            ("loads", tuples(loads.iter().map(|load| [file(load), vec![previous(load)]].concat()))),
            ("kept", tuples(kept.into_iter().map(file))),
            ("removes", names(&changes.removes)),
            ("by_appup", names(&changes.by_appup)),
            ("paths", tuples(changes.applications.iter().map(ebin))),
            ("conversions", names(changes.conversions.difference(&changes.by_appup))),
            ("shapes", shapes(changes, |change| change.is_verifiable)),
            ("loops", system_loops(changes)),
            ("has_new_assets", boolean(changes.has_new_assets)),
            ("is_downgrade", boolean(upgrade.is_downgrade)),
            ("timeout", millis(timeout)),
            ("configurations", both(&|version| layout.config(version).with_added_extension("config"))),
            ("protocols", both(&|version| layout.tree(version).release(version).join("consolidated"))),
            ("children", binaries(&hot.restart_children)),
            ("after_load", after_load(hot.after_load.as_ref())),
            ("boot", replaced_at_boot(changes)),
            ("unrun", functions(&verdict.unrun)),
            ("checks", tuples(verdict.checks.iter().map(call))),
            (
                "keeps_state",
                boolean(!changes.by_appup.is_empty() || verdict.holders != Some(Holders::default())),
            ),
            ("without_funs", names(without_funs.map(|load| &load.module))),
        ];
        let work = safe_point.map(|point| ("work", point.to_term(changes, hot)));
        job.into_iter().chain(work).chain(connections(changes, &hot.accepted())).collect()
    }
}

fn jobs_to_clear(
    Upgrade { changes, .. }: &Upgrade,
    verdict: &UpgradeVerdict,
    hot: &HotPolicy,
    options: HotOptions,
) -> Option<Term> {
    let since = options.rollout_began.map_or(0, |began| began.as_millisecond());
    let limits = [("patience", millis(options.job_patience)), ("since", Term::Integer(since.into()))];
    let description = jobs_in_the_way(changes, &hot.accepted(), changes.is_unused(&verdict.unrun))?;
    Some(map(description.into_iter().chain(limits)))
}

/// The elements of a `relupd_checks:call()`.
fn call(Call { function, arguments, is_checked }: &Call) -> Vec<Term> {
    vec![
        Term::atom(&function.module),
        Term::atom(&function.name),
        Term::Binary(arguments.as_slice().into()),
        boolean(*is_checked),
    ]
}

fn tuples(all: impl Iterator<Item = Vec<Term>>) -> Term {
    Term::List(all.map(Term::Tuple).collect())
}

/// Writes what the release handler reads for this one installation. `relupd_upgrade.erl` explains the empty boot file.
fn write_relup(layout: &Layout, [from, to]: &[ReleaseVersion; 2], script: Term) -> Result<(), PathError> {
    let (nothing, directory) = (|| Term::List(Vec::new()), layout.derived().join(to.as_str()));
    remove_tree(&layout.derived())?;
    for directory in [&layout.derived(), &directory] {
        ensure_directory(directory, 0o755).at(directory)?;
    }
    let up = Term::Tuple(vec![Term::string(from.as_str()), nothing(), script]);
    let relup = to_file(&[Term::Tuple(vec![Term::string(to.as_str()), Term::List(vec![up]), nothing()])]);
    let boot = external::encode(&Term::Tuple(vec![
        Term::atom("script"),
        Term::Tuple(vec![nothing(), nothing()]),
        nothing(),
    ]));
    for (name, content) in [("relup", relup.into_bytes()), ("start.boot", boot)] {
        durable::replace(&directory.join(name), &content, 0o644).at(&directory)?;
    }
    // The handler passes the configuration on, for applications that are loaded later.
    let configuration = layout.config(to).with_added_extension("config");
    durable::link(&directory.join("sys.config"), &configuration).at(&directory)
}
