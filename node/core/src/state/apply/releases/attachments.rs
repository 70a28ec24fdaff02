//! Applies the command that stores a derived relup or build information beside a release.

use crate::ids::{Digest, ReleaseName, ReleaseVersion};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::rejection::Rejection;
use crate::state::release::{Attachment, Attachments, ReleaseId, ReleaseRecord};
use crate::state::rollout::Rollout;
use crate::state::{ClusterState, Outcome};
use relupd_release::relup::Direction;
use std::sync::Arc;

impl ClusterState {
    /// The derived relup that leads from one version to the other, and in which direction.
    #[must_use]
    pub fn derived_relup(
        &self,
        name: &ReleaseName,
        from: &ReleaseVersion,
        to: &ReleaseVersion,
    ) -> Option<(Digest, Direction)> {
        let stored = |older, newer| self.release(name, newer).ok()?.attachments.relups.get(older).copied();
        let up = stored(from, to).map(|content| (content, Direction::Up));
        up.or_else(|| stored(to, from).map(|content| (content, Direction::Down)))
    }

    pub(in crate::state) fn attach(
        &mut self,
        context: Context<'_>,
        release: &ReleaseId,
        attachment: &Attachment,
    ) -> Outcome {
        let mut attachments = self.unchanged_release(release)?.attachments.clone();
        match attachment {
            Attachment::Build(content) => attachments.build = Some(*content),
            Attachment::Relup { from, content } => {
                self.unchanged_release(from)?;
                let known = self.derived_relup(&release.name, &from.version, &release.version);
                if known == Some((*content, Direction::Up)) {
                    return DONE;
                }
                self.refuse_between(from, release)?;
                // A pair has one relup, so that it is clear which release is the newer one.
                self.change_attachments(&release.name, |version, opposite| {
                    opposite.relups.retain(|older, _| *version != from.version || *older != release.version);
                });
                attachments.relups.insert(from.version.clone(), *content);
                self.touch_basis_of_release(&release.name, &[&from.version, &release.version]);
                self.add_event(context, About::CLUSTER, EventDetail::RelupMade { release: release.clone() });
            }
        }
        self.change_attachments(&release.name, |version, present| {
            if *version == release.version {
                *present = attachments.clone();
            }
        });
        DONE
    }

    /// Drops the relups from a version whose content is gone.
    pub(in crate::state) fn forget_relups_from(&mut self, release: &ReleaseId) {
        self.change_attachments(&release.name, |_, attachments| {
            attachments.relups.remove(&release.version);
        });
    }

    fn change_attachments(
        &mut self,
        name: &ReleaseName,
        mut change: impl FnMut(&ReleaseVersion, &mut Attachments),
    ) {
        for (version, record) in Arc::make_mut(&mut self.releases).get_mut(name).into_iter().flatten() {
            let mut attachments = record.attachments.clone();
            change(version, &mut attachments);
            if attachments != record.attachments {
                Arc::make_mut(record).attachments = attachments;
            }
        }
    }

    /// The release, unless it was replaced since the attachment was made.
    fn unchanged_release(&self, id: &ReleaseId) -> Result<&ReleaseRecord, Rejection> {
        let record = self.release(&id.name, &id.version)?;
        if record.id == *id {
            return Ok(record);
        }
        let (name, version) = (id.name.clone(), id.version.clone());
        Err(Rejection::ReleaseDiffers { name, version, present: record.id.manifest, offered: id.manifest })
    }

    /// A rollout between the two releases has to roll back with the relup that it upgraded with.
    fn refuse_between(&self, one: &ReleaseId, other: &ReleaseId) -> Result<(), Rejection> {
        let leads = |rollout: &Rollout, from: &ReleaseId, to: &ReleaseId| {
            let mut sources = rollout.plan.steps.iter().filter_map(|step| step.from.as_ref());
            rollout.plan.to.is_of(to) && sources.any(|source| source.is_of(from))
        };
        let mut running = self.apps.values().filter_map(|app| self.rollouts.get(&app.rollout?));
        match running.find(|rollout| leads(rollout, one, other) || leads(rollout, other, one)) {
            Some(rollout) => {
                Err(Rejection::RolloutRunning { app: rollout.plan.app.clone(), rollout: rollout.id })
            }
            None => Ok(()),
        }
    }
}
