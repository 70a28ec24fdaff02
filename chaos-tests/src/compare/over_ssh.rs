//! The contestants without a daemon: a playbook and a shell script. Both switch a link and restart a unit.

use super::upgrades::{Contestant, FIRST, UNHEALTHY_HOST, apps_on};
use crate::artifacts::Samples;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{APP_PORT, ContainerHosts};
use crate::hosts::scenes::ansible;
use anyhow::{Context as _, ensure};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use tokio::process::Command;

/// The playbook, the script and the other files of the contestants.
pub(super) const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compare");

const UNHEALTHY_FILE: &str = "/var/lib/shop/sick";

#[derive(Clone, Copy, Debug)]
pub(super) enum Deployer {
    Ansible,
    Script,
}

pub(super) struct OverSsh<'a> {
    hosts: &'a ContainerHosts,
    deployer: Deployer,
    ssh_config: PathBuf,
}

impl<'a> OverSsh<'a> {
    pub(super) async fn set_up(hosts: &'a ContainerHosts, deployer: Deployer) -> anyhow::Result<Self> {
        let key = hosts.directory().join("key");
        ansible::open_ssh(hosts, &key).await?;
        let ssh_config = hosts.directory().join("ssh_config");
        fs::write(&ssh_config, ssh_settings(&key))?;
        for host in hosts.all() {
            set_up(host).await?;
        }
        Ok(Self { hosts, deployer, ssh_config })
    }

    pub(super) async fn run(&self, archive: &Path, version: &str) -> anyhow::Result<Output> {
        let addresses = self.hosts.all().iter().map(|host| host.public_address().to_string());
        let mut command = match self.deployer {
            Deployer::Script => {
                let mut command = Command::new(Path::new(FILES).join("deploy.sh"));
                command.arg(&self.ssh_config).arg(archive).arg(version).args(addresses);
                command
            }
            Deployer::Ansible => {
                let mut command = self.playbook();
                command.arg("--inventory").arg(addresses.collect::<Vec<_>>().join(","));
                let variables = serde_json::json!({ "archive": archive, "version": version });
                command.arg("--extra-vars").arg(variables.to_string());
                command
            }
        };
        command.stdin(Stdio::null()).kill_on_drop(true);
        command.output().await.with_context(|| format!("cannot run {:?}", self.deployer))
    }

    /// With what makes Ansible fast: pipelining, connections that stay, and no search for Python.
    fn playbook(&self) -> Command {
        let home = self.hosts.directory();
        let ssh = format!("-F {} -o ControlMaster=auto -o ControlPersist=60s", self.ssh_config.display());
        let mut command = Command::new("ansible-playbook");
        command.arg(Path::new(FILES).join("deploy.yml"));
        command.env("HOME", home).env("ANSIBLE_HOME", home.join(".ansible")).env("LC_ALL", "C.UTF-8");
        command.env("ANSIBLE_PIPELINING", "True").env("ANSIBLE_PYTHON_INTERPRETER", "/usr/bin/python3");
        command.env("ANSIBLE_SSH_ARGS", ssh).env("ANSIBLE_SSH_CONTROL_PATH_DIR", home);
        command
    }
}

/// One of these tools, with the sample app.
pub(super) struct SampleOverSsh<'a> {
    tool: OverSsh<'a>,
    samples: &'a Samples,
}

impl<'a> SampleOverSsh<'a> {
    pub(super) async fn install(
        hosts: &'a ContainerHosts,
        samples: &'a Samples,
        deployer: Deployer,
    ) -> anyhow::Result<Self> {
        let tool = OverSsh::set_up(hosts, deployer).await?;
        let first = tool.run(&samples.archive(FIRST), FIRST).await?;
        ensure!(first.status.success(), "cannot install {FIRST}: {first:?}");
        hosts.all()[UNHEALTHY_HOST].write(UNHEALTHY_FILE, "")?;
        Ok(Self { tool, samples })
    }
}

impl Contestant for SampleOverSsh<'_> {
    fn apps(&self) -> Vec<(String, SocketAddr)> {
        apps_on(self.tool.hosts)
    }

    async fn upgrade(&self, version: &str) -> anyhow::Result<bool> {
        Ok(self.tool.run(&self.samples.archive(version), version).await?.status.success())
    }
}

fn ssh_settings(key: &Path) -> String {
    format!(
        "User root\nIdentityFile \"{}\"\nIdentitiesOnly yes\nBatchMode yes\nLogLevel ERROR\n\
         StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n",
        key.display()
    )
}

/// What is done once for a host, and not measured.
async fn set_up(host: &ContainerHost) -> anyhow::Result<()> {
    host.run(&["useradd", "--system", "--home-dir", "/var/lib/shop", "shop"]).await?;
    host.write(
        "/etc/shop.env",
        &format!("LISTEN_IP=0.0.0.0\nPORT={APP_PORT}\nSHOP_SICK_FILE={UNHEALTHY_FILE}\n"),
    )?;
    host.copy(&Path::new(FILES).join("shop.service"), "/etc/systemd/system/shop.service")?;
    host.copy(&Path::new(FILES).join("start.sh"), "/usr/local/bin/start-shop")?;
    host.run(&["systemctl", "daemon-reload"]).await.map(drop)
}
