//! The daemons of etcd and serf, as child processes on loopback addresses.

use anyhow::Context as _;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Dropping it kills the process.
#[derive(Debug)]
pub(super) struct Agent {
    process: Child,
    log: PathBuf,
}

impl Agent {
    pub(super) fn start(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let file = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        // Variables of the user's could configure it, or name a proxy.
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let program = command.get_program().to_string_lossy().into_owned();
        let process = command
            .spawn()
            .with_context(|| format!("cannot start {program}; `deploy/setup.sh compare` installs it"))?;
        Ok(Self { process, log: log.to_owned() })
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    pub(super) fn log(&self) -> &Path {
        &self.log
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // It may have been killed before.
        let _ended = self.process.kill();
        let _reaped = self.process.wait();
    }
}
