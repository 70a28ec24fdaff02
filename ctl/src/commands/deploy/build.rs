//! Builds the project, here or on its build host.

use super::remote;
use crate::commands::release::push::Offer;
use crate::connection::Session;
use crate::output::{OutputFormat, with_colours};
use crate::project::git::Git;
use crate::project::tool::{Recipe, Tool, WORK, quoted};
use crate::project::{Project, Selected};
use anyhow::{Context as _, bail, ensure};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Seek as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

pub(super) async fn run(
    project: &Project,
    Selected { spec, build, .. }: &Selected,
    session: &Session,
) -> anyhow::Result<Offer> {
    let around = Tool::around(project.directory());
    let (with, directory, recipe) = match (build.command.clone(), build.archive.clone()) {
        (Some(script), Some(output)) => {
            ("its own command", project.directory().to_owned(), Recipe { script, output })
        }
        _ => {
            let (tool, directory) = around.or_else(|error| Tool::around(&std::env::current_dir()?).or(Err(error))).context(
                "nothing to build; hint: pass a release archive, or set `command` and `archive` in [build]",
            )?;
            let recipe = tool.recipe(&directory, spec.release.as_str());
            (tool.name(), directory, recipe)
        }
    };
    // A release keeps its files' modes, and the app's user does not own them.
    let recipe = Recipe { script: format!("umask 022\n{}", recipe.script), ..recipe };
    // Before the build, which may write files that git does not ignore.
    let commit = Git(&directory).head();
    let _only_one = lock(&directory)?;
    let on = build.host.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
    let step = Step::begin(format!("Building {} with {with}{on}...", spec.name), session)?;
    let mut place = directory.clone();
    if let Some(host) = &build.host {
        commit.as_ref().map_err(|error| anyhow::anyhow!("a build on {host} needs a git commit: {error}"))?;
        place = remote::build(host, &directory, &recipe, async |command| step.run(command).await).await?;
    } else {
        let mut command = Command::new("sh");
        command.args(["-e", "-c", &recipe.script]).current_dir(&directory).stdout(step.log.try_clone()?);
        step.run(command).await?;
    }
    step.end();
    if let Err(error) = &commit {
        session.format.hint(&format!("note: no commit is recorded for this release: {error}"));
    }
    let mut offer = Offer::of_file(newest(&place, &recipe.output).await?).await?;
    offer.commit = commit.ok();
    Ok(offer)
}

fn lock(project: &Path) -> anyhow::Result<File> {
    let work = project.join(WORK);
    let file = fs::create_dir_all(&work).and_then(|()| File::create(work.join("lock")));
    let file = file.with_context(|| format!("cannot write to {}", work.display()))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            bail!("another deploy is building this project; hint: wait for it to finish")
        }
        // Some network file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

/// The file or directory that matches a shell pattern and was written last.
async fn newest(directory: &Path, pattern: &str) -> anyhow::Result<PathBuf> {
    let script = format!("{}; printf %s \"$output\"", remote::find_output(&quoted(pattern)));
    let found = Command::new("sh").args(["-c", &script]).current_dir(directory).output().await?.stdout;
    ensure!(!found.is_empty(), "the build did not write {pattern}; hint: check `archive` in [build]");
    Ok(directory.join(String::from_utf8(found)?))
}

/// Shows how long the build takes. Its output is shown only if it fails, or with `--verbose`.
struct Step {
    title: String,
    format: OutputFormat,
    progress: ProgressBar,
    log: File,
    is_shown: bool,
}

impl Step {
    fn begin(title: String, session: &Session) -> anyhow::Result<Self> {
        let (format, is_shown) = (session.format, session.verbose && session.format == OutputFormat::Table);
        let log =
            if is_shown { io::stderr().as_fd().try_clone_to_owned()?.into() } else { tempfile::tempfile()? };
        let progress = if is_shown || format == OutputFormat::Json {
            ProgressBar::hidden()
        } else {
            ProgressBar::new_spinner()
        };
        let progress =
            progress.with_style(ProgressStyle::with_template("{msg} {elapsed}")?).with_message(title.clone());
        progress.enable_steady_tick(Duration::from_millis(250));
        Ok(Self { title, format, progress: progress.with_finish(ProgressFinish::AndClear), log, is_shown })
    }

    async fn run(&self, mut command: Command) -> anyhow::Result<()> {
        let program = command.as_std().get_program().display().to_string();
        // A build runs the code of every dependency.
        command.env_remove(crate::identity::VARIABLE);
        let status =
            command.stdin(Stdio::null()).stderr(self.log.try_clone()?).kill_on_drop(true).status().await;
        let status = status.with_context(|| format!("cannot run {program}"))?;
        if status.success() {
            return Ok(());
        }
        self.progress.finish_and_clear();
        let (mut log, mut output) = (&self.log, Vec::new());
        if !self.is_shown {
            log.rewind().and_then(|()| log.read_to_end(&mut output))?;
        }
        let output = String::from_utf8_lossy(&output);
        if self.format == OutputFormat::Json {
            bail!("the build failed ({status}):\n{output}");
        }
        eprintln!("{}\n{}", self.title, with_colours(output.trim_end()));
        bail!("the build failed ({status}); nothing was deployed")
    }

    fn end(self) {
        self.progress.finish_and_clear();
        self.format.hint(&format!("{} {:.1}s", self.title, self.progress.elapsed().as_secs_f64()));
    }
}
