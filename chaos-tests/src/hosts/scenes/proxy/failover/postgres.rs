//! A PostgreSQL server that the hosts can reach.

use crate::hosts::rig::network::harness_address;
use crate::wait;
use anyhow::{Context as _, ensure};
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// Dropping it kills the server, whose other processes then exit.
pub(super) struct Postgres {
    _server: Child,
    _directory: TempDir,
}

impl Postgres {
    pub(super) async fn start() -> anyhow::Result<Self> {
        let programs = programs().context("PostgreSQL is missing; `deploy/setup.sh test-all` installs it")?;
        let directory = tempfile::tempdir_in("/tmp")?;
        chown(directory.path(), Some(NOBODY), Some(NOBODY))?;
        let command = |program: &str| {
            let mut command = Command::new(programs.join(program));
            command.uid(NOBODY).gid(NOBODY).current_dir(&directory).env("PGDATA", "data").kill_on_drop(true);
            command
        };
        let created =
            command("initdb").args(["--username=postgres", "--no-sync", "--locale=C"]).output().await?;
        ensure!(created.status.success(), "initdb failed: {}", String::from_utf8_lossy(&created.stderr));
        std::fs::write(directory.path().join("data/pg_hba.conf"), "host all all all trust\n")?;
        let address = harness_address().to_string();
        let server = command("postgres").args(["-h", &address, "-k", ""]).stderr(Stdio::null()).spawn()?;
        wait::until("PostgreSQL accepts connections", Duration::from_secs(60), async || {
            let asked = command("pg_isready").args(["-h", &address]).output().await?;
            Ok(asked.status.success().then_some(()))
        })
        .await?;
        Ok(Self { _server: server, _directory: directory })
    }
}

/// Debian keeps them off the `PATH`.
fn programs() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    versions.map(|version| version.path().join("bin")).find(|programs| programs.join("initdb").exists())
}
