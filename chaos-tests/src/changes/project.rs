//! Builds the project of a language, and boots its releases without relupd.

use super::change::{SOURCES, Step};
use super::probes::{Probes, Reference};
use crate::cluster::free_port;
use crate::files::copy_with;
use crate::{http, wait};
use anyhow::ensure;
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

const BOOT_PATIENCE: Duration = Duration::from_secs(60);

/// An installation of Erlang and Elixir.
#[derive(Clone, Debug, Default)]
pub struct Toolchain {
    /// Contains `bin` and `lib`. `None` for the one on the `PATH`.
    pub prefix: Option<PathBuf>,
}

impl Toolchain {
    pub async fn otp(&self) -> anyhow::Result<String> {
        self.run(
            Path::new("/"),
            "erl -noshell -eval 'io:put_chars(erlang:system_info(otp_release)), halt().'",
        )
        .await
    }

    /// Whether its VMs know which functions have run.
    pub(super) async fn has_flags(&self) -> anyhow::Result<bool> {
        Ok(self.otp().await?.parse::<u32>()? >= 27)
    }

    /// The libraries that its runtime system is linked against, which a release does not bundle.
    pub(super) fn libraries(&self) -> Option<PathBuf> {
        self.prefix.as_ref().map(|prefix| prefix.join("lib"))
    }

    fn shell(&self, directory: &Path, script: &str) -> Command {
        let mut path = OsString::from(
            self.prefix.iter().map(|prefix| format!("{}/bin:", prefix.display())).collect::<String>(),
        );
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(directory).env("PATH", path).env("LANG", "C.UTF-8");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Returns the last line of the output.
    pub(crate) async fn run(&self, directory: &Path, script: &str) -> anyhow::Result<String> {
        let ended = self.shell(directory, script).output().await?;
        let (output, errors) =
            (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
        ensure!(ended.status.success(), "`{script}` failed: {output}{errors}");
        Ok(output.lines().last().unwrap_or_default().to_owned())
    }
}

/// A copy of a language's project, in a directory of its own.
pub(super) struct Project {
    toolchain: Toolchain,
    pub(super) directory: PathBuf,
    /// The shell command that starts the last build.
    start: String,
    /// Every fresh boot listens here. A new port for each would in time be that of another project's app, while it restarts.
    address: SocketAddr,
}

impl Project {
    pub(super) async fn copied(
        toolchain: &Toolchain,
        language: &str,
        directory: PathBuf,
    ) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(&[Ipv4Addr::LOCALHOST])?));
        let project = Self { toolchain: toolchain.clone(), directory, start: String::new(), address };
        // The projects share files through links.
        copy_with("-aL", &Path::new(SOURCES).join(language), &project.directory).await?;
        Ok(project)
    }

    pub(super) fn release(&self) -> PathBuf {
        self.directory.join("_build/prod/rel/shop")
    }

    pub(super) async fn build(&mut self, version: &str, step: Option<&Step>) -> anyhow::Result<()> {
        step.iter().flat_map(|step| &step.edits).try_for_each(|edit| edit.apply(&self.directory))?;
        self.start = self.toolchain.run(&self.directory, &format!("'{SOURCES}/build.sh' {version}")).await?;
        if let Some(after) = step.and_then(|step| step.after.as_ref()) {
            self.toolchain.run(&self.directory, after).await?;
        }
        Ok(())
    }

    /// Boots the last build, and probes it before and after it is loaded.
    pub(super) async fn reference(&self) -> anyhow::Result<Reference> {
        let address = self.address;
        let mut command = self.toolchain.shell(&self.directory, &format!("exec {}", self.start));
        command.env("PORT", address.port().to_string()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut vm =
            command.envs(self.toolchain.libraries().map(|path| ("LD_LIBRARY_PATH", path))).spawn()?;
        let answers = async || http::get(address, "/health").await.map(Some);
        wait::closely("a fresh boot answers", BOOT_PATIENCE, answers).await?;
        let empty = Probes::of(address).await?;
        http::get(address, "/load").await?;
        let loaded = Probes::of(address).await?;
        vm.kill().await?;
        Ok(Reference { empty, loaded })
    }
}
