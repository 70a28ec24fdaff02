//! Refuses a plan for a release whose files no node has. Its rollout would wait for them until its deadline.

use crate::api::context::ApiContext;
use crate::api::error::refused;
use crate::releases::availability::Availability;
use relupd_core::message;
use relupd_core::rollout::plan::Draft;
use relupd_core::state::ClusterState;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::purpose::Purpose;
use tonic::Status;

pub(super) async fn refuse_lost(
    context: &ApiContext,
    state: &ClusterState,
    draft: &Draft,
) -> Result<(), Status> {
    let release = draft.to.release();
    // A node that stays on the release has its files in the release root.
    if draft.steps.iter().all(|step| step.from.as_ref().is_some_and(|from| from.is_of(&release))) {
        return Ok(());
    }
    let (member, observed) = (context.member()?, context.observed());
    let availability = member.releases.availability(&release, |node| observed.is_silent(node)).await;
    match availability {
        Availability::Available | Availability::Unreachable => Ok(()),
        Availability::Lost => Err(refused(message!(
            "no node has the files of {} {} any more", release.name, release.version;
            hint: "{}", remedy(state, draft)
        ))),
    }
}

fn remedy(state: &ClusterState, draft: &Draft) -> String {
    let to = &draft.to;
    // `deploy` gave the other versions a suffix, which no archive has.
    let is_as_built =
        state.release(&to.name, &to.version).is_ok_and(|record| *record.built_as() == to.version);
    if is_as_built && state.commit_of(to).is_none() {
        return "push its archive again with `relupctl release push FILE`, or run `relupctl deploy` with its source"
            .to_owned();
    }
    match wanted(state, draft).and_then(|revision| Some((&revision.version, state.commit_of(revision)?))) {
        Some((version, commit)) if commit.is_dirty => format!(
            "{version} was built from commit {:.7} with uncommitted changes; restore that source, and run `relupctl deploy`",
            commit.id
        ),
        Some((version, commit)) => {
            format!(
                "to build {version} again, check out commit {:.7} and run `relupctl deploy --force`",
                commit.id
            )
        }
        None => "check out the source that should run, and run `relupctl deploy`".to_owned(),
    }
}

/// The revision to build again. A rollback may lead to the release that the running one was rebuilt from, and deploying
/// that source would change nothing.
fn wanted<'a>(state: &'a ClusterState, draft: &'a Draft) -> Option<&'a RevisionId> {
    if draft.purpose != Purpose::Rollback {
        return Some(&draft.to);
    }
    let app = state.apps.get(&draft.app)?;
    let current = app.current.as_ref()?.release();
    let mut from_target =
        state.earlier_revisions(app).skip_while(|earlier| !earlier.is_of(&draft.to.release()));
    from_target.find(|earlier| !state.have_same_content(&earlier.release(), &current))
}
