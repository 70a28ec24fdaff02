//! Defines relupd's command line.

use crate::{config, launcher};
use clap::{Parser, Subcommand};
use relupd_core::duration;
use relupd_core::format::Format;
use relupd_core::ids::AppName;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

#[derive(Parser)]
#[command(name = "relupd", version, long_version = LONG_VERSION.as_str(), about = "Daemon that deploys and hot-upgrades Erlang and Elixir releases on your servers")]
pub struct Arguments {
    /// Configuration file
    #[arg(long, value_name = "FILE", default_value = config::DEFAULT_PATH)]
    pub config: PathBuf,
    /// Override the configured state directory
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Override the configured directory for sockets and trials
    #[arg(long, value_name = "DIR")]
    pub run_dir: Option<PathBuf>,
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// The package build reads the second line.
static LONG_VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{}\nformat {}", env!("CARGO_PKG_VERSION"), Format::NEWEST));

#[derive(Subcommand)]
pub enum Command {
    #[command(flatten)]
    Launcher(launcher::Command),
    /// Redirect an app's address to the port of the serving instance. relupd-redirect@.service runs this as root
    Redirect {
        /// Name of the app
        app: AppName,
    },
    /// Apply an app's limits on memory and ports to its units. relupd-limits@.service runs this as root
    ApplyLimits {
        /// Name of the app
        app: AppName,
    },
    /// Take this host's proxy out of service until it restarts. relupd-shutdown.service runs this
    DrainProxy {
        /// How long to keep serving after the health URL starts to fail
        #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
        notice: Duration,
        /// How long to wait for open requests after that
        #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
        grace: Duration,
    },
    /// Install the requested relupd package, and roll back if the new daemon is unhealthy. relupd-upgrade.service runs
    /// this as root
    InstallPackage,
    /// Write the manual pages
    #[command(hide = true)]
    Manual {
        /// Directory to write to
        directory: PathBuf,
    },
}
