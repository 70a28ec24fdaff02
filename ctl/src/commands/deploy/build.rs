//! Builds the project, here or on its build host.

use super::step::Step;
use super::{assets, ignored, output, recipe, remote};
use crate::commands::release::push::Offer;
use crate::connection::Session;
use crate::error::Context as _;
use crate::project::git::Git;
use crate::project::tool::{Recipe, WORK};
use crate::project::{Project, Selected};
use relupd_core::{bail, ensure};
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use tokio::process::Command;

pub(super) async fn run(
    project: &Project,
    Selected { spec, build, .. }: &Selected,
    session: &Session,
) -> anyhow::Result<Offer> {
    let (with, directory, recipe) = recipe::choose(project, build, spec.release.as_str())?;
    // A release keeps its files' modes, and the app's user does not own them.
    let recipe = Recipe { script: format!("umask 022\n{}", recipe.script), ..recipe };
    // Before the build, which may write files that git does not ignore.
    let mut commit = Git(&directory).head();
    let only_one = lock(&directory)?;
    let on = build.host.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
    let step = Step::begin(format!("Building {} with {with}{on}...", spec.name), session)?;
    let output = if let Some(host) = &build.host {
        commit.as_ref().map_err(|error| anyhow::anyhow!("a build on {host} needs a git commit: {error}"))?;
        remote::build(host, &directory, &recipe, &step, session).await?
    } else {
        build_here(&directory, &recipe, &step).await?
    };
    step.end();
    if let (Ok(before), Ok(after), None) = (&commit, Git(&directory).head(), &build.host)
        && before.id != after.id
    {
        // A project's own command may commit or pull.
        ensure!(
            build.command.is_some(),
            "another commit was checked out during the build, so nothing was deployed";
            hint: "deploy again"
        );
        commit = Ok(after);
    }
    if let Err(error) = &commit {
        session.format.note(format!("note: no commit is recorded for this release: {error}"));
    }
    let mut offer = Offer::of_file(output.clone()).await?;
    offer.manifest = assets::without_deleted(&offer.manifest, &offer.asset_lists)?;
    if build.host.is_none()
        && let Some(note) =
            ignored::note(&directory, &output, &offer.manifest, only_one.metadata()?.modified()?)
    {
        session.format.note(note);
    }
    offer.commit = commit.ok();
    Ok(offer)
}

/// Returns the archive or directory that the build wrote.
async fn build_here(directory: &Path, recipe: &Recipe, step: &Step) -> anyhow::Result<PathBuf> {
    let before = output::record(directory, recipe).await?;
    let mut command = Command::new("sh");
    command.args(["-e", "-c", &recipe.script]).current_dir(directory);
    step.run_logged(command).await?;
    output::written_since(directory, recipe, before).await.inspect_err(|_| step.show_log())
}

/// The file's date is when the build began, by the clock of the project's file system.
fn lock(project: &Path) -> anyhow::Result<File> {
    let work = project.join(WORK);
    let file = fs::create_dir_all(&work).and_then(|()| File::create(work.join("lock")));
    let file = file.with_context(|| format!("cannot write to {}", work.display()))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            bail!("another deploy is building this project"; hint: "wait for it to finish")
        }
        // Some network file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}
