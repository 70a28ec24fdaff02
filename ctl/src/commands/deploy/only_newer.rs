//! `relupctl deploy --only-newer`: keeps a CI job that runs late from taking the app back to an older commit.

use crate::connection::Session;
use crate::error::Context as _;
use crate::output::human;
use crate::project::git::Git;
use crate::rollout::deployed::Deployed;
use relupd_core::message;
use relupd_proto::api::v1;
use serde::Serialize;

/// The only line of the JSON output, if a later commit is deployed.
#[derive(Serialize)]
struct Superseded<'c> {
    superseded_by: &'c v1::Commit,
}

/// The commit of the release, or else that of the checkout.
pub(super) fn commit(git: Git<'_>, of_release: Option<&v1::Commit>) -> anyhow::Result<v1::Commit> {
    match of_release {
        Some(commit) => Ok(commit.clone()),
        None => git.head().context(message!(
            "--only-newer needs a commit to compare"; hint: "run it in a git checkout, or drop --only-newer"
        )),
    }
}

/// Whether a later commit than `next` is deployed. If so, this reports it.
pub(super) fn is_superseded(
    session: &Session,
    git: Git<'_>,
    deployed: &Deployed,
    next: &v1::Commit,
) -> anyhow::Result<bool> {
    let Some(later) = deployed.commit() else { return Ok(false) };
    let is_older = git.is_older(&next.id, &later.id).with_context(|| {
        message!(
            "cannot tell whether the deployed commit {:.7} is newer, so nothing was deployed", later.id;
            hint: "let the job fetch from its repository, or drop --only-newer"
        )
    })?;
    if is_older {
        session.format.print_next(&Superseded { superseded_by: later }, |_| {
            format!(
                "Nothing to do: {:.7} is older than the deployed commit, {}",
                next.id,
                human::commit(later)
            )
        })?;
    }
    Ok(is_older)
}
