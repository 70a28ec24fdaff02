//! The commands that a limited key may propose.

use super::key::LimitedKey;
use crate::api::error::Denied;
use relupd_core::ids::{AppName, Digest};
use relupd_core::spec::AppSpec;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::authority::rotation::KeyCommand;
use relupd_core::state::command::Command;
use relupd_core::state::release::{Attachment, ReleaseId, ReleaseRecord, RevisionId};
use relupd_core::state::rollout::Proposal;

impl LimitedKey<'_> {
    /// `state` is the whole state.
    pub(crate) fn may_propose(self, state: &ClusterState, command: &Command) -> Result<(), Denied> {
        match command {
            Command::Fenced { command, .. } => self.may_propose(state, command),
            Command::Keys(command) => match &**command {
                KeyCommand::RenewOperator { name, .. } | KeyCommand::ConfirmOperator { name }
                    if *name == self.0.name =>
                {
                    Ok(())
                }
                _ => Err(self.refusal("manage the cluster")),
            },
            Command::SetRunning { app, .. }
            | Command::SetSecret { app, .. }
            | Command::SetGeneratedSecret { app, .. }
            | Command::RemoveSecret { app, .. }
            | Command::SetFreeze { app, .. }
            | Command::SetMaintenance { app, .. }
            | Command::RecordSession { app, .. }
            | Command::ChangeSchedule { app, .. }
            | Command::RepairNode { app: Some(app), .. } => self.expect_app(app.as_str()),
            Command::ChangeDomains { app, change } if change.is_by_operator() => {
                self.expect_app(app.as_str())
            }
            Command::ApplyApp { spec } => self.may_apply(state, spec),
            Command::SavePlan { app, to, renews_settings, proposal, .. } => {
                self.may_deploy(state, app, (!renews_settings).then_some(to), proposal.as_deref())
            }
            // Somebody with more rights may have made the plan.
            Command::StartRollout { plan } | Command::OverrideAndStart { plan, .. } => {
                let found = state.plans.get(plan).filter(|plan| self.apps().contains(&plan.app));
                let plan = found.ok_or_else(|| self.refusal(format!("start plan {plan}")))?;
                self.may_deploy(state, &plan.app, Some(&plan.to), plan.proposal.as_deref())
            }
            Command::Pause { rollout }
            | Command::Resume { rollout }
            | Command::Promote { rollout }
            | Command::Abort { rollout, .. }
            | Command::SettleTask { rollout, .. } => {
                let found = state.rollouts.get(rollout).filter(|found| self.apps().contains(&found.plan.app));
                found.map(drop).ok_or_else(|| self.refusal(format!("change rollout {rollout}")))
            }
            Command::RegisterRelease { release, replaces } => self.may_push(release, *replaces),
            Command::AttachToRelease { release, attachment: Attachment::Build(_) } => {
                self.may_attach(state, &[release])
            }
            Command::AttachToRelease { release, attachment: Attachment::Relup { from, .. } } => {
                self.may_attach(state, &[from, release])
            }
            Command::LiftQuarantine { digest } => self.may_lift(state, digest),
            _ => Err(self.refusal("manage the cluster")),
        }
    }

    fn app<'s>(self, state: &'s ClusterState, name: &AppName) -> Result<&'s App, Denied> {
        self.expect_app(name.as_str())?;
        state.apps.get(name).filter(|app| app.removal.is_none()).ok_or_else(|| self.refusal("create apps"))
    }

    pub(crate) fn may_apply(self, state: &ClusterState, spec: &AppSpec) -> Result<(), Denied> {
        self.may_change(&self.app(state, &spec.name)?.spec, spec)
    }

    /// A rollback restores the settings of `to`, which include keys such as `user`.
    fn may_deploy(
        self,
        state: &ClusterState,
        app: &AppName,
        to: Option<&RevisionId>,
        proposal: Option<&Proposal>,
    ) -> Result<(), Denied> {
        let app = self.app(state, app)?;
        if let Some(Proposal { spec, lifts, .. }) = proposal {
            self.may_apply(state, spec)?;
            lifts.iter().try_for_each(|digest| self.may_lift(state, digest))?;
        }
        if let Some(to) = to
            && let Some(current) = &app.current
        {
            let restored = app.spec_with(to.settings);
            // The settings of the applied spec were chosen by somebody who may change them.
            if self.may_change(&app.spec, &restored).is_err() {
                self.may_change(&app.spec_with(current.settings), &restored)?;
            }
        }
        Ok(())
    }

    fn may_push(self, release: &ReleaseRecord, replaces: bool) -> Result<(), Denied> {
        if replaces || release.made_from.is_some() {
            return Err(self.refusal("replace releases"));
        }
        if !release.is_only_for(self.apps()) {
            return Err(self.refusal(format!("push releases named {}", release.id.name)));
        }
        Ok(())
    }

    /// No other app can use an attachment if one of the releases that it belongs to is only for the key's apps.
    pub(crate) fn may_attach(self, state: &ClusterState, releases: &[&ReleaseId]) -> Result<(), Denied> {
        let is_own = |id: &&ReleaseId| {
            state.release(&id.name, &id.version).is_ok_and(|record| record.is_only_for(self.apps()))
        };
        if releases.iter().any(is_own) {
            return Ok(());
        }
        Err(self.refusal("add a relup between releases that other apps can run"))
    }

    fn may_lift(self, state: &ClusterState, digest: &Digest) -> Result<(), Denied> {
        let found = state.quarantine.get(digest);
        let release = found.and_then(|found| state.release(&found.name, &found.version).ok());
        let is_own = |release: &ReleaseRecord| {
            state.users_of(release).next().is_some() && !state.is_shared_beyond(release, self.apps())
        };
        if release.is_some_and(is_own) {
            return Ok(());
        }
        Err(self.refusal("lift the quarantine of a release that another app can run"))
    }
}
