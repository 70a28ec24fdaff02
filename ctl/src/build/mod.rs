//! Builds the project, here or on its build host.
//!
//! Everything between a checkout and a release that is ready for `transfer` belongs here.

mod assets;
pub(crate) mod ignored;
mod output;
mod recipe;
pub(crate) mod remote;
pub(crate) mod reuse;
mod step;
mod uncommitted;
pub(crate) mod variables;

use crate::connection::{Session, Target, answer};
use crate::error::Context as _;
use crate::files;
use crate::project::git::Git;
use crate::project::tool::{Recipe, WORK};
use crate::project::versions::{Versions, Wanted};
use crate::project::{Project, Selected};
use crate::transfer::push::Offer;
use relupd_core::{bail, ensure};
use relupd_proto::api::v1;
use remote::{Machine, Needs};
use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use step::Step;
use tokio::process::Command;

/// A build on this machine does not get the `variables` that the app gets at run time.
pub(crate) async fn run(
    project: &Project,
    selected: &Selected,
    variables: &BTreeSet<String>,
    session: &Session,
) -> anyhow::Result<Offer> {
    let Selected { spec, build, .. } = selected;
    let (with, directory, recipe) = recipe::choose(project, build, spec.release.as_str())?;
    // A release keeps its files' modes, and the app's user does not own them.
    let recipe = Recipe { script: format!("umask 022\n{}", recipe.script), ..recipe };
    let mut commit = uncommitted::head(&directory);
    let only_one = lock(&directory)?;
    let machine = machine(selected, &directory, session).await?;
    let on = machine.as_ref().map(|machine| format!(" on {}", machine.host)).unwrap_or_default();
    let step = Step::begin(format!("Building {} with {with}{on}...", spec.name), session)?;
    let output = if let Some(machine @ Machine { host, .. }) = &machine {
        commit.as_ref().map_err(|error| anyhow::anyhow!("a build on {host} needs a git commit: {error}"))?;
        remote::build(machine, &directory, &recipe, &step, session).await?
    } else {
        build_here(&directory, &recipe, variables, &step).await?
    };
    step.end();
    if let (Ok(before), Ok(after), None) = (&commit, Git(&directory).head(), &machine)
        && before.id != after.id
    {
        // A project's own command may commit or pull.
        ensure!(
            build.command.is_some(),
            "another commit was checked out during the build, so nothing was deployed";
            hint: "deploy again"
        );
        commit = uncommitted::head(&directory);
    }
    if let Err(error) = &commit {
        session.format.note(format!("note: no commit is recorded for this release: {error}"));
    }
    let mut offer = Offer::of_file(output.clone()).await?;
    offer.manifest = assets::without_deleted(&offer.manifest, &offer.asset_lists)?;
    if machine.is_none() {
        offer.ignored_files =
            ignored::files(&directory, &output, &offer.manifest, only_one.metadata()?.modified()?);
        offer.ignored_files.retain(|file| !build.ships(file));
    }
    // The builder's toolchain was checked before the build.
    if machine.is_none_or(|machine| machine.as_builder.is_none()) {
        let built = Versions::of_release(offer.manifest.entries().iter().map(|entry| entry.path.as_str()));
        let remedy = "install those versions on the machine that builds";
        if let Some(warning) =
            Wanted::by_all_files(&directory, build).difference(&built, "the release", remedy)
        {
            session.format.note(warning);
        }
    }
    offer.commit = commit.ok();
    Ok(offer)
}

/// The spec's build host, or else the builder of the context. `None` stands for this machine.
async fn machine<'a>(
    Selected { spec, build, .. }: &'a Selected,
    directory: &Path,
    session: &Session,
) -> anyhow::Result<Option<Machine<'a>>> {
    if let Some(host) = &build.host {
        return Ok(Some(Machine {
            host: host.parse().map_err(anyhow::Error::msg)?,
            build,
            as_builder: None,
        }));
    }
    let program = build.program(directory);
    let Target::Remote(remote) = session.target() else { return Ok(None) };
    let Some(host) = remote.builder.clone() else {
        if let Some(program) = program.filter(|program| !files::is_on_path(program)) {
            bail!(
                "cannot build: {program} is not installed on this machine";
                hint: "install it, or run `relupctl setup` to build on one of the hosts"
            );
        }
        return Ok(None);
    };
    build.check_for_another_machine()?;
    let nodes = answer(session.nodes().list_nodes(v1::ListNodesRequest::default()).await)?.nodes;
    let is_selected =
        |node: &v1::Node| spec.placement.iter().all(|(key, value)| node.labels.get(key) == Some(value));
    // The preflight checks still judge a node that does not report its C library.
    let known = nodes.into_iter().filter(|node| is_selected(node) && !node.glibc.is_empty());
    let needs = Needs::of(directory, build, known.map(|node| (node.name, node.glibc)).collect());
    Ok(Some(Machine { host, build, as_builder: Some(needs) }))
}

/// Returns the archive or directory that the build wrote.
async fn build_here(
    directory: &Path,
    recipe: &Recipe,
    variables: &BTreeSet<String>,
    step: &Step,
) -> anyhow::Result<PathBuf> {
    let before = output::record(directory, recipe).await?;
    let mut command = Command::new("sh");
    command.args(["-e", "-c", &recipe.script]).current_dir(directory);
    for name in variables {
        command.env_remove(name);
    }
    let recorder = uncommitted::OutputRecorder::start(directory);
    step.run_logged(command).await?;
    drop(recorder);
    output::written_since(directory, recipe, before).await.inspect_err(|_| step.show_log())
}

/// The file's date is when the build began, by the clock of the project's file system.
fn lock(project: &Path) -> anyhow::Result<File> {
    let work = project.join(WORK);
    // Gleam and erlang.mk projects do not ignore `_build`.
    let made = fs::create_dir_all(&work).and_then(|()| fs::write(work.join(".gitignore"), "*\n"));
    let file = made.and_then(|()| File::create(work.join("lock")));
    let file = file.with_context(|| format!("cannot write to {}", work.display()))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            bail!("another deploy is building this project"; hint: "wait for it to finish")
        }
        // Some network file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}
