//! A PostgreSQL server that lets anybody in.

use crate::wait;
use anyhow::{Context as _, ensure};
use rustix::process::getuid;
use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// Dropping it kills the server, whose other processes then exit.
#[derive(Debug)]
pub struct Postgres {
    _server: Child,
    _directory: TempDir,
}

impl Postgres {
    pub async fn start(address: SocketAddr) -> anyhow::Result<Self> {
        let programs =
            programs().context("PostgreSQL is missing; `deploy/setup.sh integration` installs it")?;
        let directory = tempfile::tempdir_in("/tmp")?;
        let user = getuid().is_root().then_some(NOBODY);
        chown(directory.path(), user, user)?;
        let command = |program: &str| {
            let mut command = Command::new(programs.join(program));
            if let Some(user) = user {
                command.uid(user).gid(user);
            }
            command.env("PGDATA", "data").env("PGPORT", address.port().to_string());
            command.current_dir(&directory).kill_on_drop(true);
            command
        };
        let created =
            command("initdb").args(["--username=postgres", "--no-sync", "--locale=C"]).output().await?;
        ensure!(created.status.success(), "initdb failed: {}", String::from_utf8_lossy(&created.stderr));
        std::fs::write(directory.path().join("data/pg_hba.conf"), "host all all all trust\n")?;
        let address = address.ip().to_string();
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
