//! Lists the risks of a deploy: those that the daemon has found, and those that only the checkout shows.

use super::args::DeployArgs;
use super::{address, remote_hosts, reverts};
use crate::connection::{Session, stored_spec};
use crate::output::human;
use crate::project::Selected;
use crate::project::git::{Ancestry, Git};
use crate::prompt::confirm::is_interactive;
use crate::prompt::risk::Risks;
use crate::rollout::deployed::Deployed;
use crate::rollout::skip;
use crate::scope::Scope;
use crate::transfer::quarantine;
use relupd_core::message;
use relupd_core::risk::{self, LostEntry, Risk, RiskKind};
use relupd_core::spec::AppSpec;
use relupd_proto::api::v1;

/// A deploy that the cluster has planned.
pub(super) struct PlannedDeploy<'a> {
    pub(super) selected: &'a Selected,
    pub(super) deployed: &'a Deployed,
    pub(super) release: &'a v1::Release,
    pub(super) planned: &'a v1::CreatePlanResponse,
    pub(super) caller: &'a v1::GetCallerResponse,
}

impl PlannedDeploy<'_> {
    pub(super) async fn risks(
        &self,
        args: &DeployArgs,
        scope: &Scope,
        session: &Session,
    ) -> anyhow::Result<Risks> {
        let (project, target, spec) = (scope.project()?, &scope.global.target, &self.selected.spec);
        // The daemon has the risks of a spec that this relupctl cannot read.
        let applied =
            self.deployed.app.as_ref().and_then(|app| stored_spec::parse(&app.name, &app.spec).ok());
        let takes_branches = applied.iter().chain([spec]).any(|spec| spec.upgrade.branches);
        let mut risks = Risks::of_daemon(self.planned.risks.clone());
        let mut lost = Vec::from_iter(self.planned.lost_entries.iter().cloned().map(lost_entry));
        if !session.reports_risks() {
            risks.add(self.unreported(applied.as_ref()));
            lost = applied.iter().flat_map(|applied| self.unreported_losses(applied)).collect();
        }
        if !takes_branches {
            // This may fetch the history, which the next step reads too.
            risks.add(self.older_commit(args, Git(project.directory()), session));
        }
        if !target.local {
            lost.retain(|entry| entry.is_domain() || !takes_branches);
            let undone = reverts::risk(project, target.env.as_deref(), self.deployed.commit(), &lost);
            risks.overrule(RiskKind::OverwritesSpec, undone);
            let is_deployed = self.deployed.app.as_ref().is_some_and(|app| !app.current.is_empty());
            let running = applied.as_ref().filter(|_| is_deployed);
            risks.add(
                running.and_then(|running| address::breaks_live_views(project.directory(), running, spec)),
            );
        }
        let Some(plan) = &self.planned.plan else { return Ok(risks) };
        if !self.release.quarantined.is_empty() {
            risks.overrule(
                RiskKind::FailedRelease,
                quarantine::risk(session, self.release, args.lifts()).await?,
            );
        }
        // Format 15 cannot store that the list is empty on purpose.
        if spec.programs.needs_no_task {
            risks.overrule(RiskKind::MissingTask, None);
        }
        if target.local && !plan.tasks.is_empty() {
            risks.add(remote_hosts::risk(&spec.environment));
        }
        skip::review(&mut risks, plan, &self.planned.unconfirmed_skips);
        Ok(risks)
    }

    /// The risk of a commit that the deployed one descends from. Whoever names a release has chosen it.
    fn older_commit(&self, args: &DeployArgs, git: Git<'_>, session: &Session) -> Option<Risk> {
        let (app, later) = self.deployed.app.as_ref().zip(self.deployed.commit())?;
        let next = match (&args.release, &args.from) {
            (Some(_), _) => return None,
            (None, Some(_)) => self.release.commit.clone().filter(|_| self.release.version != app.current)?,
            (None, None) => git.head().ok()?,
        };
        // A fetch could ask for a password. If git cannot tell, the preview says so.
        let is_older = match is_interactive(session.format) {
            true => next.id != later.id && git.ancestry(&next.id, &later.id) == Ancestry::Ancestor,
            false => git.is_older(&next.id, &later.id).unwrap_or(false),
        };
        is_older.then(|| {
            let what = message!(
                "{:.7} is older than the deployed commit, {}, so this undoes newer work", next.id, human::commit(later);
                hint: "to go back on purpose, name the release: `relupctl deploy {} --yes`", self.release.version
            );
            let others = "in CI, add --only-newer; if this environment deploys branches, set `upgrade.branches = true`";
            Risk::new(RiskKind::OlderCommit, what.with_hint(others))
        })
    }

    /// The risks that a 0.6.0 daemon does not report, as far as its answers show them.
    fn unreported(&self, applied: Option<&AppSpec>) -> Vec<Risk> {
        let (spec, version) = (&self.selected.spec, &self.release.version);
        let migrations = self.planned.plan.as_ref().and_then(|plan| plan.migrations.as_ref());
        let risks = [
            applied.and_then(|applied| risk::public_site(applied, spec)),
            self.deployed.undoes_rollback(version),
            self.deployed.uncommitted_work(version, self.caller),
            migrations
                .filter(|_| spec.programs.tasks.is_empty())
                .and_then(|found| Risk::missing_task(&found.added)),
        ];
        risks.into_iter().flatten().collect()
    }

    /// A 0.6.0 daemon names only the keys that change.
    fn unreported_losses(&self, applied: &AppSpec) -> Vec<LostEntry> {
        let mut lost = LostEntry::between(applied, &self.selected.spec);
        let changes = |key: &str| self.planned.changed_keys.iter().any(|changed| changed.starts_with(key));
        lost.retain(|entry| entry.name.split(' ').next().is_some_and(changes));
        lost
    }
}

fn lost_entry(v1::LostEntry { name, value, dropped, by }: v1::LostEntry) -> LostEntry {
    LostEntry { name, value, is_dropped: dropped, by }
}
