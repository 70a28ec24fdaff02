//! `relupctl release` and `relupctl quarantine`: releases in the cluster, and those that have failed.

mod push;
mod relup;
mod show;

use crate::connection::{Session, answer, present};
use crate::exit::Exit;
use crate::human;
use crate::output::table;
use anyhow::Context as _;
use clap::{Args, Subcommand};
use jiff::Timestamp;
use relupd_proto::api::v1;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Send a release to the cluster
    ///
    /// Use it for each new build, before you plan. Only files that the cluster lacks are sent, so a push that was interrupted
    /// goes on when you run it again. A release that could start on no host is refused with the reason.
    #[command(after_long_help = "Example:\n  relupctl release push shop-0.2.0.tar.gz")]
    Push(PushArgs),
    /// List the releases that the cluster has
    ///
    /// Use it to see which versions you can plan, and between which of them a hot upgrade is possible.
    #[command(after_long_help = "Example:\n  relupctl release list")]
    List {
        /// List releases of this name only
        name: Option<String>,
    },
    /// Show what is in a release
    ///
    /// Use it before an upgrade: it shows what the relup does, instruction by instruction, who completes the configuration at
    /// boot, and how native code was hardened.
    #[command(after_long_help = "Example:\n  relupctl release show 0.2.0")]
    Show {
        /// Version of the release
        version: String,
        /// Name of the release, if several have this version
        #[arg(long)]
        name: Option<String>,
    },
    /// Remove a release from the cluster and from its hosts
    ///
    /// Use it to make room; `keep` in an app's spec does so by itself. A release that runs, or that a rollback or a plan leads
    /// to, is refused. A host keeps the files for as long as its VM uses them.
    #[command(visible_alias = "remove", after_long_help = "Example:\n  relupctl release rm 0.1.0")]
    Rm {
        /// Version of the release
        version: String,
        /// Name of the release, if several have this version
        #[arg(long)]
        name: Option<String>,
        /// Also if saved plans lead to it, which then cannot be started
        #[arg(long)]
        drop_plans: bool,
    },
    /// Make the relup between two releases that the cluster has
    ///
    /// Use it if a release was built without a relup. It takes the appups from the releases and from the project in the working
    /// directory. If one is missing, it prints a template to start from.
    #[command(after_long_help = "Example:\n  relupctl release relup --from 0.1.0 --to 0.2.0")]
    Relup(relup::RelupArgs),
    /// Compare two releases, and name what a hot upgrade leaves out
    ///
    /// Use it while you write an appup: it lists the modules, applications, parameters and supervisors that differ, and what
    /// the relup does about each module.
    #[command(after_long_help = "Example:\n  relupctl release diff 0.1.0 0.2.0")]
    Diff {
        /// The old version
        from: String,
        /// The new version
        to: String,
        /// Name of the releases, if several have these versions
        #[arg(long)]
        name: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PushArgs {
    /// Archive of the release (.tar.gz), as `rebar3 tar` or `mix release` makes it, or its directory
    file: PathBuf,
    /// Replace a release of the same version, as long as no node has run it
    #[arg(long)]
    replace: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QuarantineCommand {
    /// List the releases that are refused, with the reasons
    ///
    /// Use it when a plan is refused because of a quarantine.
    #[command(after_long_help = "Example:\n  relupctl quarantine list")]
    List,
    /// Allow a release again
    ///
    /// Use it when the failure was not the release's fault.
    #[command(after_long_help = "Example:\n  relupctl quarantine lift 348ac3e73c72")]
    Lift {
        /// Digest of the release, or its first digits
        digest: String,
    },
}

pub(crate) async fn run(command: Command, session: &Session) -> anyhow::Result<Exit> {
    match command {
        Command::Push(args) => push(session, args).await?,
        Command::List { name } => {
            let request = v1::ListReleasesRequest { name: name.unwrap_or_default() };
            let list = answer(session.releases().list_releases(request).await)?;
            session.format.print(&list.releases, |all| releases_text(all, human::now(), session.verbose))?;
        }
        Command::Rm { version, name, drop_plans } => {
            let request = v1::RemoveReleaseRequest { name: name.unwrap_or_default(), version, drop_plans };
            let removed = answer(session.releases().remove_release(request).await)?;
            session.format.print(&present(removed.release)?, |release| {
                format!(
                    "{} {} is removed; each host deletes its files unless a VM still uses them",
                    release.name, release.version
                )
            })?;
        }
        Command::Relup(args) => return relup::make_relup(session, args).await,
        Command::Diff { from, to, name } => show::diff(session, name, from, to).await?,
        Command::Show { version, name } => show::show(session, name, version).await?,
    }
    Ok(Exit::Done)
}

pub(crate) async fn run_quarantine(command: QuarantineCommand, session: &Session) -> anyhow::Result<Exit> {
    let mut client = session.quarantines();
    match command {
        QuarantineCommand::List => {
            let list = answer(client.list_quarantines(v1::ListQuarantinesRequest {}).await)?;
            session
                .format
                .print(&list.quarantines, |all| quarantines_text(all, human::now(), session.verbose))?;
        }
        QuarantineCommand::Lift { digest } => {
            let lifted = answer(client.lift_quarantine(v1::LiftQuarantineRequest { digest }).await)?;
            session.format.print(&present(lifted.lifted)?, |lifted| {
                format!("{} {} is allowed again", lifted.name, lifted.version)
            })?;
        }
    }
    Ok(Exit::Done)
}

async fn push(session: &Session, args: PushArgs) -> anyhow::Result<()> {
    let pushing = push::push(session, args.file, args.replace);
    let pushed = match session.timeout {
        None => pushing.await?,
        Some(limit) => tokio::time::timeout(limit, pushing).await.with_context(|| {
            format!("not pushed within {}. Run the same command again to go on", human::span(limit))
        })??,
    };
    session.format.print(&pushed.release, |release| {
        let digest = human::digest(&release.manifest, session.verbose);
        format!("{} {} is in the cluster ({digest})", release.name, release.version)
    })?;
    session.format.hint(&pushed.sent);
    Ok(())
}

fn releases_text(releases: &[v1::Release], now: Timestamp, verbose: bool) -> String {
    if releases.is_empty() {
        return "no release yet: push one with `relupctl release push FILE`".to_owned();
    }
    let mut table = table(&["release", "version", "hot from", "size", "pushed", "digest"]);
    for release in releases {
        table.add_row([
            release.name.clone(),
            release.version.clone(),
            human::or_dash(&release.hot_up_from.join(", ")),
            human::size(release.size),
            human::ago(release.pushed_at.as_ref(), now),
            human::digest(&release.manifest, verbose),
        ]);
    }
    let refused = releases.iter().filter(|release| !release.quarantined.is_empty());
    let refused: Vec<String> =
        refused.map(|release| format!("{} {}", release.name, release.version)).collect();
    if refused.is_empty() {
        return table.text();
    }
    format!("{}\n\nquarantined: {} (see `relupctl quarantine list`)", table.text(), refused.join(", "))
}

/// Each quarantined release with the reason, and the command that lifts the quarantine.
pub(super) fn quarantines_text(quarantines: &[v1::Quarantine], now: Timestamp, verbose: bool) -> String {
    if quarantines.is_empty() {
        return "no release is quarantined".to_owned();
    }
    let text = |quarantine: &v1::Quarantine| {
        format!(
            "{} {} is quarantined since rollout {}, {}: {}\n  to allow it again: relupctl quarantine lift {}",
            quarantine.name,
            quarantine.version,
            quarantine.rollout,
            human::ago(quarantine.since.as_ref(), now),
            quarantine.reason,
            human::digest(&quarantine.digest, verbose)
        )
    };
    quarantines.iter().map(text).collect::<Vec<_>>().join("\n")
}
