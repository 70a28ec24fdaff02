//! `relupctl cluster upgrade`.

use crate::connection::Session;
use crate::error::exit::Exit;
use crate::hosts::upgrade::package::SignedPackage;
use crate::hosts::upgrade::steps::ClusterUpgrade;
use crate::transfer::signer::{Signer, SignerArgs};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

/// The limit for each wait. It covers dpkg, the new daemon's health checks and a rollback.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// Debian package to install, as built by `make deb`
    package: PathBuf,
    #[command(flatten)]
    signer: SignerArgs,
    /// Print the steps in order without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Stop after this many hosts; run the same command again to continue
    #[arg(long, value_name = "HOSTS")]
    limit: Option<usize>,
    /// Upgrade even if that raises the format of an old cluster, which cannot be undone
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(args: UpgradeArgs, mut session: Session) -> anyhow::Result<Exit> {
    let signer = Signer::open(&args.signer, session.target())?;
    let package = SignedPackage::read(&args.package, &signer)?;
    let timeout = session.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let upgrade = ClusterUpgrade { package, timeout, limit: args.limit, force: args.force };
    if args.dry_run { upgrade.dry_run(&session).await } else { upgrade.run(&mut session).await }
}
