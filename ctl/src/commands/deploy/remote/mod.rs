//! Builds on another machine. The working tree travels as git objects, so only changes are sent, and the build there sees
//! the same history and tags. Its ignored files, such as `_build`, stay between builds.

mod snapshot;

use super::output;
use super::step::Step;
use crate::connection::Session;
use crate::error::Context as _;
use crate::project::git::Git;
use crate::project::tool::{Recipe, WORK, quoted};
use crate::ssh::{self, Host, Prompts};
use anyhow::anyhow;
use flate2::read::GzDecoder;
use relupd_core::{bail, message};
use relupd_release::Digest;
use snapshot::{Snapshot, with_input};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufReader, Read, Seek as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::task::spawn_blocking;

const HAS: &str = include_str!("has.sh");
const BUILD: &str = include_str!("build.sh");

/// Unpacks its input, and runs the script in it. Any login shell can pass this line on, even tcsh or fish.
const RUN_ARCHIVE: &str =
    r#"sh -c 'd=$(mktemp -d) && tar -xmf - -C "$d" && sh "$d/run.sh"; s=$?; rm -rf "$d"; exit $s'"#;

/// The file in which the build host names the output.
const OUTPUT_NAME: &str = ".relupd-output";

const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a copy of the archive or directory that the build wrote.
pub(super) async fn build(
    host: &str,
    project: &Path,
    recipe: &Recipe,
    step: &Step,
    session: &Session,
) -> anyhow::Result<PathBuf> {
    let (host, git): (Host, _) = (host.parse().map_err(anyhow::Error::msg)?, Git(project));
    let ask = |option| git.run(&["rev-parse", option]);
    let (top, prefix, format) =
        (ask("--show-toplevel")?, ask("--show-prefix")?, ask("--show-object-format")?);
    let there = format!(".cache/relupctl/{}", Digest::of(project.as_os_str().as_encoded_bytes()).short());
    let (prompts, has) = connect(&host, &with_arguments(HAS, &[&there, &format]), step, session).await?;

    let run = with_arguments(BUILD, &[&there, &prefix, &recipe.output, &output::aside(recipe)]);
    let script = recipe.script.clone();
    let (input, outside_links) = spawn_blocking(move || {
        let snapshot = Snapshot::take(Path::new(&top), &format)?;
        anyhow::Ok((bundle(&snapshot, &has, &run, &script)?, snapshot.outside_links))
    })
    .await?
    .context("cannot record the working tree")?;
    for link in outside_links {
        let link = link.display();
        session
            .format
            .note(format!("note: {link} links to a file outside the checkout, which {host} does not get"));
    }
    let (mut command, mut archive) = (ssh_command(&host, prompts, RUN_ARCHIVE), tempfile::tempfile()?);
    command.stdin(input).stdout(archive.try_clone()?);
    step.run(command).await?;

    let received = project.join(WORK).join("received");
    let _or_absent = fs::remove_dir_all(&received);
    archive.rewind()?;
    tar::Archive::new(GzDecoder::new(BufReader::new(archive))).unpack(&received).with_context(|| {
        message!(
            "cannot unpack the release from {host}"; hint: "check that its shell prints nothing when it starts"
        )
    })?;
    Ok(received.join(fs::read_to_string(received.join(OUTPUT_NAME))?))
}

fn with_arguments(script: &str, arguments: &[&str]) -> String {
    format!("set -- {}\n{script}", Vec::from_iter(arguments.iter().map(|word| quoted(word))).join(" "))
}

fn ssh_command(host: &Host, prompts: Prompts, remote: &str) -> Command {
    let mut command = host.command(prompts, &[prompts.connect_timeout(), "-oServerAliveInterval=15"]);
    command.arg(remote);
    command
}

/// Runs the first script, and returns how the login worked, and the script's output.
async fn connect(
    host: &Host,
    script: &str,
    step: &Step,
    session: &Session,
) -> anyhow::Result<(Prompts, String)> {
    let attempt = async |prompts| {
        let input = with_input(|input| Ok(input.write_all(script.as_bytes())?))?;
        let mut command = ssh_command(host, prompts, "sh -s");
        command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn()?.wait_with_output().await.map_err(anyhow::Error::from)
    };
    let limit = session.timeout.unwrap_or(ANSWER_TIMEOUT);
    let silent = |_| anyhow!("the build host {host} did not answer in {}", humantime::format_duration(limit));
    let mut prompts = Prompts::Never;
    let mut ran =
        tokio::time::timeout(limit, attempt(prompts)).await.map_err(silent)?.with_context(ssh::missing)?;
    if !ran.status.success() && ssh::can_ask(&String::from_utf8_lossy(&ran.stderr)) {
        step.hide();
        prompts = Prompts::Allowed;
        ran = attempt(prompts).await?;
    }
    if !ran.status.success() {
        let reason = ssh::last_lines(&ran.stderr);
        bail!("cannot use the build host {host}: {reason}"; hint: "check that `ssh {host} git version` works");
    }
    Ok((prompts, String::from_utf8_lossy(&ran.stdout).into_owned()))
}

/// The archive for `RUN_ARCHIVE`. `has` is the output of `HAS`.
fn bundle(snapshot: &Snapshot, has: &str, run: &str, build: &str) -> anyhow::Result<File> {
    let listed = |kind| has.lines().filter_map(move |line| line.strip_prefix(kind));
    // A commit stands for its whole history only if both sides have cut that at the same place.
    let is_cut_alike = listed("shallow ").eq(snapshot.shallow.lines());
    let commits = Vec::from_iter(listed("commit ").filter(|_| is_cut_alike));
    let pack = snapshot.pack(&commits, &BTreeSet::from_iter(listed("object ")))?;
    with_input(|input| {
        let mut archive = tar::Builder::new(input);
        let mut add = |name: &str, size: u64, content: &mut dyn Read| {
            let mut header = tar::Header::new_gnu();
            header.set_size(size);
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            archive.append_data(&mut header, name, content)
        };
        add("pack", pack.metadata()?.len(), &mut &pack)?;
        for (name, text) in [
            ("run.sh", run),
            ("build.sh", build),
            ("output.sh", output::SCRIPT),
            ("shallow", &snapshot.shallow),
            ("references", &snapshot.references),
        ] {
            add(name, text.len() as u64, &mut text.as_bytes())?;
        }
        Ok(archive.finish()?)
    })
}

#[cfg(test)]
mod tests;
