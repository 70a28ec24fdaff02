//! The Ansible role, as an administrator uses it: root sets up bare hosts over SSH, then an operator without
//! privileges deploys over the network. Second runs must change nothing.

use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::hosts::rig::install::{SHORT_INTERVAL, spec, unhealthy_file};
use crate::hosts::rig::network::PORT;
use crate::hosts::rig::{APP_PORT, ContainerHosts, PUBLIC_PORT, checks, sandbox};
use crate::report::{Figure, Show};
use anyhow::{Context as _, ensure};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::Command;

const PLAYBOOKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/ansible");

/// A user without any rights on this machine.
const NOBODY: &str = "65534";

/// Prefix of every join token.
const TOKEN: &str = "relupd-join-v1.";

/// Returns why the role cannot be tried here, if so.
#[must_use]
pub fn missing() -> Option<String> {
    let needs = [("ansible-playbook", "ansible-core"), ("ssh", "openssh-client"), ("setpriv", "util-linux")];
    let missing: Vec<&str> =
        needs.iter().filter(|(tool, _)| !sandbox::has_tool(tool)).map(|(_, package)| *package).collect();
    (!missing.is_empty()).then(|| format!("the role needs: apt-get install {}", missing.join(" ")))
}

/// relupd must not be installed on the hosts yet.
pub async fn play(hosts: &ContainerHosts, samples: &Samples, show: Show) -> anyhow::Result<Vec<Figure>> {
    let run = AnsibleRun::prepare(hosts).await?;
    let changed = run.set_up().await?;
    hosts.wait_until_settled().await?;
    show.confirmed(&format!("setup: {changed} changes; {} hosts form a cluster", hosts.all().len()));
    let mut again = run.set_up().await?;
    show.confirmed(&format!("second setup: {again} changes"));
    let mut deployed = 0;
    for version in ["0.1.0", "0.2.0"] {
        deployed += run.deploy(samples, version).await?;
        checks::wait_until_serving(hosts, version).await?;
        let twice = run.deploy(samples, version).await?;
        show.confirmed(&format!("deploy as nobody: {version} on every host; second run: {twice} changes"));
        again += twice;
    }
    again += run.set_up().await?;
    no_token_in_a_journal(hosts).await?;
    show.confirmed("no join token in the output of Ansible or in a journal");
    Ok(vec![
        Figure::some("ansible_changes", changed + deployed),
        Figure::exactly("ansible_changes_in_second_runs", again, 0),
    ])
}

/// Creates a key, and lets root in with it on every host.
pub(crate) async fn open_ssh(hosts: &ContainerHosts, key: &Path) -> anyhow::Result<()> {
    sandbox::run_tool("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &key.to_string_lossy()])?;
    let public = fs::read_to_string(key.with_extension("pub"))?;
    for host in hosts.all() {
        host.run(&["mkdir", "-p", "-m", "700", "/root/.ssh"]).await?;
        host.write("/root/.ssh/authorized_keys", &public)?;
        host.run(&["chmod", "600", "/root/.ssh/authorized_keys"]).await?;
        host.run(&["systemctl", "start", "ssh"]).await?;
    }
    Ok(())
}

#[derive(Debug)]
struct AnsibleRun {
    directory: PathBuf,
    inventory: PathBuf,
    identity: PathBuf,
    relupctl: PathBuf,
}

impl AnsibleRun {
    async fn prepare(hosts: &ContainerHosts) -> anyhow::Result<Self> {
        let directory = hosts.directory().join("ansible");
        fs::create_dir(&directory)?;
        let key = directory.join("key");
        open_ssh(hosts, &key).await?;
        let identity = directory.join("deploy");
        let inventory = directory.join("inventory.json");
        fs::write(&inventory, inventory_of(hosts, &key, &identity).to_string())?;
        fs::write(directory.join("app.toml"), spec("auto", SHORT_INTERVAL, ""))?;
        Ok(Self { directory, inventory, identity, relupctl: hosts.relupctl().to_owned() })
    }

    /// Runs the privileged phase. Returns the number of changes.
    async fn set_up(&self) -> anyhow::Result<u64> {
        let mut command = Command::new("ansible-playbook");
        command.arg(Path::new(PLAYBOOKS).join("setup.yml"));
        self.changes(command, &self.directory.join("root")).await
    }

    /// Runs the unprivileged phase. Returns the number of changes.
    async fn deploy(&self, samples: &Samples, version: &str) -> anyhow::Result<u64> {
        let home = self.directory.join("nobody");
        fs::create_dir_all(&home)?;
        for path in [&self.identity, &home] {
            sandbox::run_tool("chown", &["-R", NOBODY, &path.to_string_lossy()])?;
        }
        let variables = json!({
            "relupd_app": APP,
            "relupd_relupctl": self.relupctl,
            "relupd_identity": self.identity,
            "relupd_spec": self.directory.join("app.toml"),
            "relupd_archive": samples.archive(version),
            "relupd_version": version,
            "relupd_wait": "120s",
        });
        let mut command = Command::new("setpriv");
        command.args(["--reuid", NOBODY, "--regid", NOBODY, "--clear-groups", "--", "ansible-playbook"]);
        // The user has no home directory.
        command.env("ANSIBLE_REMOTE_TMP", home.join("tmp"));
        command.arg("--extra-vars").arg(variables.to_string());
        command.arg(Path::new(PLAYBOOKS).join("deploy.yml"));
        self.changes(command, &home).await
    }

    async fn changes(&self, mut command: Command, home: &Path) -> anyhow::Result<u64> {
        fs::create_dir_all(home)?;
        command.arg("-vvv").arg("--inventory").arg(&self.inventory);
        command.env("HOME", home).env("ANSIBLE_HOME", home.join(".ansible"));
        command.env("ANSIBLE_LOCAL_TEMP", home.join("tmp")).env("ANSIBLE_NOCOLOR", "1");
        command.env("ANSIBLE_HOST_KEY_CHECKING", "False").env("ANSIBLE_NOCOWS", "1");
        command.env("LC_ALL", "C.UTF-8").stdin(Stdio::null()).kill_on_drop(true);
        let ended = command.output().await.context("cannot run ansible-playbook")?;
        let stdout = String::from_utf8_lossy(&ended.stdout);
        let stderr = String::from_utf8_lossy(&ended.stderr);
        ensure!(!stdout.contains(TOKEN) && !stderr.contains(TOKEN), "a join token was printed");
        ensure!(ended.status.success(), "ansible-playbook failed: {}\n{stderr}", failures(&stdout));
        changed(&stdout).with_context(|| format!("ansible-playbook printed: {stdout}\n{stderr}"))
    }
}

/// Adds up the changes in the recap, which has a line for each host:
/// `n1 : ok=9 changed=3 unreachable=0 failed=0 ...`
fn changed(stdout: &str) -> Option<u64> {
    let (_, recap) = stdout.rsplit_once("PLAY RECAP")?;
    let counts =
        recap.lines().flat_map(str::split_whitespace).filter_map(|word| word.strip_prefix("changed="));
    counts.map(|count| count.parse::<u64>().ok()).sum()
}

fn failures(stdout: &str) -> String {
    let tasks = stdout.split("\nTASK ").filter(|task| task.contains("fatal: ") || task.contains("failed: "));
    tasks.collect::<Vec<_>>().join("\n")
}

fn inventory_of(hosts: &ContainerHosts, key: &Path, identity: &Path) -> serde_json::Value {
    let each: serde_json::Map<String, serde_json::Value> = hosts
        .all()
        .iter()
        .map(|host| (host.name().to_owned(), json!({ "ansible_host": host.cluster_address() })))
        .collect();
    json!({ "relupd": { "hosts": each, "vars": {
        "ansible_user": "root",
        "ansible_python_interpreter": "/usr/bin/python3",
        "ansible_ssh_private_key_file": key,
        "ansible_ssh_common_args": "-o UserKnownHostsFile=/dev/null",
        "relupd_app": APP,
        "relupd_deb": hosts.package(),
        "relupd_port": PORT,
        "relupd_interface": "host0",
        "relupd_cluster_hosts": ["10.77.0.0/24"],
        "relupd_labels": { "role": "web" },
        "relupd_redirects": [{ "from": PUBLIC_PORT, "to": APP_PORT }],
        "relupd_app_environment": {
            "LISTEN_IP": "0.0.0.0", "PORT": APP_PORT.to_string(), "SHOP_SICK_FILE": unhealthy_file(),
        },
        "relupd_operator": "deploy",
        "relupd_operator_directory": identity,
    }}})
}

async fn no_token_in_a_journal(hosts: &ContainerHosts) -> anyhow::Result<()> {
    for host in hosts.all() {
        let journal = host.run(&["journalctl", "--no-pager", "--output", "cat"]).await?;
        ensure!(!journal.contains(TOKEN), "the journal of {} has a join token", host.name());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_counted_over_all_hosts() {
        let stdout = "TASK [x] *\nchanged: [n1]\n\nPLAY RECAP ****\n\
                    n1                         : ok=9    changed=3    unreachable=0    failed=0\n\
                    n2                         : ok=9    changed=2    unreachable=0    failed=0\n";
        assert_eq!(changed(stdout), Some(5));
        assert_eq!(changed("no hosts"), None);
    }
}
