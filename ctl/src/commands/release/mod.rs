//! `relupctl release` and `relupctl quarantine`.

pub(crate) mod relup;
mod show;

use crate::connection::{Session, answer, present};
use crate::error::Context as _;
use crate::error::exit::Exit;
use crate::output::human;
use crate::transfer::push;
use crate::view::release::{quarantines_text, releases_text};
use clap::{Args, Subcommand};
use relupd_core::message;
use relupd_proto::api::v1;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Upload a release to the cluster
    ///
    /// Push each new build before you plan its rollout. Only files that the cluster does not have are sent, so running
    /// the command again resumes an interrupted push. A release that cannot start on any host is refused.
    #[command(after_long_help = "Example:\n  relupctl release push shop-0.2.0.tar.gz")]
    Push(PushArgs),
    /// List the releases in the cluster
    ///
    /// Shows the versions you can deploy, and the versions from which each can be hot-upgraded.
    #[command(after_long_help = "Example:\n  relupctl release list")]
    List {
        /// List only releases with this name
        name: Option<String>,
    },
    /// Show the details of a release
    ///
    /// Shows the instructions in the relup, the config providers that run at boot, and the hardening of native code.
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
    /// Use this to free disk space; `keep` in an app's spec does so automatically. You cannot remove a release that is
    /// running, or is the target of a rollback or plan. Each host keeps the files for as long as a VM uses them.
    #[command(visible_alias = "remove", after_long_help = "Example:\n  relupctl release rm 0.1.0")]
    Rm {
        /// Version of the release
        version: String,
        /// Name of the release, if several have this version
        #[arg(long)]
        name: Option<String>,
        /// Remove the release even if saved plans use it; those plans can then no longer be started
        #[arg(long)]
        drop_plans: bool,
    },
    /// Generate a relup between two pushed releases
    ///
    /// With --derive, the relup is made from the code of the two releases, and needs no appups. An appup in the
    /// release or in the project in the current directory is used for its application. Without --derive, every
    /// application whose version changes needs one, and a template is printed for each that is missing.
    #[command(after_long_help = "Example:\n  relupctl release relup --derive --from 0.1.0 --to 0.2.0")]
    Relup(relup::RelupArgs),
    /// Compare two releases and show whether the upgrade can be hot
    ///
    /// Shows the verdict first. It then lists the modules, applications, parameters and supervisors that differ, and
    /// how the relup handles each module.
    #[command(after_long_help = "Example:\n  relupctl release diff 0.1.0 0.2.0")]
    Diff {
        /// Old version
        from: String,
        /// New version
        to: String,
        /// Name of the releases, if several have these versions
        #[arg(long)]
        name: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PushArgs {
    /// Release archive (.tar.gz) from `rebar3 tar` or `mix release`, or a release directory
    file: PathBuf,
    /// Replace an existing release with the same version, if no node has run it
    #[arg(long)]
    replace: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QuarantineCommand {
    /// List quarantined releases and why they failed
    ///
    /// Use this when a plan is refused because of a quarantine.
    #[command(after_long_help = "Example:\n  relupctl quarantine list")]
    List,
    /// Lift a quarantine so that the release can be deployed again
    ///
    /// Use this if the failure was not caused by the release.
    #[command(after_long_help = "Example:\n  relupctl quarantine lift 1.4.0+g9f2c1ab")]
    Lift {
        /// Version of the release, its digest, or a prefix of that
        #[arg(value_name = "RELEASE")]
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
                    "{} {} removed; hosts delete its files once no VM uses them",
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
                format!("quarantine lifted for {} {}", lifted.name, lifted.version)
            })?;
        }
    }
    Ok(Exit::Done)
}

async fn push(session: &Session, args: PushArgs) -> anyhow::Result<()> {
    let pushing = async {
        // Its hosts may differ from the contacted one, so the platform is left to the plan.
        let mut offer = push::Offer::of_file(args.file).await?;
        offer.platform = None;
        let missing = offer.missing(session, None, args.replace).await?;
        anyhow::Ok((offer.summary(&missing), offer.send(session, missing).await?))
    };
    let (sent, release) = match session.timeout {
        None => pushing.await?,
        Some(limit) => tokio::time::timeout(limit, pushing).await.with_context(
            || message!("push timed out after {}", human::span(limit); hint: "rerun the command to resume"),
        )??,
    };
    session.format.print(&release, |release| {
        let digest = human::digest(&release.manifest, session.verbose);
        format!("pushed {} {} ({digest})", release.name, release.version)
    })?;
    session.format.note(sent);
    if !release.only_for.is_empty() {
        session.format.note(message!(
            "note: only {} can run this release, because a limited key has pushed it first", release.only_for.join(", ");
            hint: "for another app, pass the archive to `relupctl deploy`, which gives it a version of its own"
        ));
    }
    Ok(())
}
