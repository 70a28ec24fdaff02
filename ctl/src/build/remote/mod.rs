//! Builds on another machine. The working tree travels as git objects, so only changes are sent, and the build there sees
//! the same history and tags. Its ignored files, such as `_build`, stay between builds.

mod builder;
mod login;
mod received;
mod secrets;
mod snapshot;
mod toolchain;

pub(crate) use toolchain::Needs;

use super::output;
use super::step::Step;
use crate::connection::Session;
use crate::error::Context as _;
use crate::output::progress::Lines;
use crate::project::Build;
use crate::project::git::Git;
use crate::project::tool::Recipe;
use crate::project::versions::Versions;
use crate::ssh::posix::with_arguments;
use crate::ssh::{self, Host};
use builder::{Builder, PREAMBLE};
use flate2::Compression;
use flate2::write::GzEncoder;
use login::Login;
use received::Received;
use relupd_core::bail;
use relupd_release::Digest;
use snapshot::{Snapshot, with_input};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Seek as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;
use tokio::task::spawn_blocking;
use toolchain::Toolchain;

const HAS: &str = include_str!("has.sh");
const BUILD: &str = include_str!("build.sh");

/// Exports the secrets on the first line of its input, unpacks the rest, and runs the script in it. Any login shell can
/// pass this line on, even tcsh or fish.
const RUN_ARCHIVE: &str = r#"sh -c 'read -r s && eval "$(printf %b "$s")"; d=$(mktemp -d) && tar -xzmf - -C "$d" && sh "$d/run.sh"; s=$?; rm -rf "$d"; exit $s'"#;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A machine that builds.
pub(super) struct Machine<'a> {
    pub(super) host: Host,
    pub(super) build: &'a Build,
    /// Only the cluster's builder has its toolchain checked. A build host's is its owner's business.
    pub(super) as_builder: Option<Needs>,
}

/// Returns a copy of the archive or directory that the build wrote.
pub(super) async fn build(
    Machine { host, build, as_builder }: &Machine<'_>,
    project: &Path,
    recipe: &Recipe,
    step: &Step,
    session: &Session,
) -> anyhow::Result<PathBuf> {
    let (git, secrets) = (Git(project), secrets::line(&build.secrets, |name| std::env::var(name).ok())?);
    let ask = |option| git.run(&["rev-parse", option]);
    let (top, prefix, format) =
        (ask("--show-toplevel")?, ask("--show-prefix")?, ask("--show-object-format")?);
    let name = checkout_id(project);
    let there = format!(".cache/relupctl/{name}");
    let has = with_arguments(HAS, &[&there, &format]);
    let ((login, has), start, script) =
        match as_builder.as_ref().map(|needs| Builder { build, needs, project: &name }) {
            Some(builder) => (
                builder.open(host, &has, step, session.timeout).await?,
                builder.sandboxed(RUN_ARCHIVE),
                format!("{PREAMBLE}{}", recipe.script),
            ),
            None => {
                (connect(host, &has, step, session).await?, RUN_ARCHIVE.to_owned(), recipe.script.clone())
            }
        };

    let run = with_arguments(BUILD, &[&there, &prefix, &recipe.output, &output::aside(recipe)]);
    let project = project.to_owned();
    let (input, received, outside_links) = spawn_blocking(move || {
        let snapshot = Snapshot::take(Path::new(&top), &format)?;
        let received = Received::scan(&project);
        let files = [("run.sh", &*run), ("build.sh", &script), ("known", &received.digests())];
        anyhow::Ok((bundle(&snapshot, &has, &files, &secrets)?, received, snapshot.outside_links))
    })
    .await?
    .context("cannot record the working tree")?;
    for link in outside_links {
        let link = link.display();
        session
            .format
            .note(format!("note: {link} links to a file outside the checkout, which {host} does not get"));
    }
    let archive = exchange(login.command(&start), input, step).await?;
    let updated = spawn_blocking(move || received.update(&archive)).await?;
    updated.with_context(|| format!("cannot unpack the release from {host}"))
}

/// Prepares the builder's toolchain as a deploy would, and runs it in the sandbox. Fails if a deploy would refuse it.
pub(crate) async fn try_toolchain(
    host: &Host,
    build: &Build,
    needs: &Needs,
    project: &Path,
    session: &Session,
) -> anyhow::Result<Versions> {
    let step = Step::begin(format!("Checking the toolchain on {host}..."), session)?;
    let builder = Builder { build, needs, project: &checkout_id(project) };
    let (_, probed) = builder.open(host, "", &step, session.timeout).await?;
    Ok(Toolchain(&probed).versions())
}

fn checkout_id(project: &Path) -> String {
    Digest::of(project.as_os_str().as_encoded_bytes()).short()
}

/// Runs a command with this input, and returns its output.
async fn exchange(mut command: Command, mut input: File, step: &Step) -> anyhow::Result<File> {
    let mut output = tempfile::tempfile()?;
    // The clones share their positions with these files, which therefore show the progress.
    command.stdin(input.try_clone()?).stdout(output.try_clone()?);
    let mut sent = Lines::new("sent", Some(input.metadata()?.len()));
    let mut received = Lines::new("received", None);
    let mut running = Box::pin(step.run(command));
    loop {
        if let Ok(ended) = tokio::time::timeout(PROGRESS_INTERVAL, &mut running).await {
            return ended.map(|()| output);
        }
        let lines =
            [sent.advance_to(input.stream_position()?), received.advance_to(output.stream_position()?)];
        lines.into_iter().flatten().for_each(|line| step.note(line));
    }
}

/// Runs the first script on a build host, and returns its output.
async fn connect<'a>(
    host: &'a Host,
    script: &str,
    step: &Step,
    session: &Session,
) -> anyhow::Result<(Login<'a>, String)> {
    let (login, ran) = Login::open(host, ("sh -s", script), step, session.timeout).await?;
    if !ran.status.success() {
        let reason = ssh::last_lines(&ran.stderr);
        bail!("cannot use the build host {host}: {reason}"; hint: "check that `ssh {host} git version` works");
    }
    Ok((login, String::from_utf8_lossy_owned(ran.stdout)))
}

/// The archive for `RUN_ARCHIVE`. `has` is the output of `HAS`.
fn bundle(snapshot: &Snapshot, has: &str, files: &[(&str, &str)], secrets: &str) -> anyhow::Result<File> {
    let listed = |kind| has.lines().filter_map(move |line| line.strip_prefix(kind));
    // A commit stands for its whole history only if both sides have cut that at the same place.
    let is_cut_alike = listed("shallow ").eq(snapshot.shallow.lines());
    let commits = if is_cut_alike { Vec::from_iter(listed("commit ")) } else { Vec::new() };
    let pack =
        snapshot.pack(&commits, &BTreeSet::from_iter(listed("objects ").flat_map(str::split_whitespace)))?;
    with_input(|input| {
        input.write_all(secrets.as_bytes())?;
        let mut archive = tar::Builder::new(GzEncoder::new(input, Compression::fast()));
        let mut add = |name: &str, size: u64, content: &mut dyn Read| {
            let mut header = tar::Header::new_gnu();
            header.set_size(size);
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            archive.append_data(&mut header, name, content)
        };
        add("pack", pack.metadata()?.len(), &mut &pack)?;
        let own = [
            ("output.sh", output::SCRIPT),
            ("shallow", &snapshot.shallow),
            ("references", &snapshot.references),
        ];
        for (name, text) in files.iter().chain(&own) {
            add(name, text.len() as u64, &mut text.as_bytes())?;
        }
        archive.into_inner()?.finish()?;
        Ok(())
    })
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
