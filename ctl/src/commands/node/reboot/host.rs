//! A host that is to be rebooted, reached over ssh. It keeps the record of its own progress, so that the command can
//! continue from any machine.

use crate::commands::setup::shell::Shell;
use crate::connection::{Session, Target};
use crate::error::{Context as _, describe};
use crate::ssh::Prompts;
use relupd_core::{Message, bail, message};
use relupd_proto::api::v1;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// Has the ID of the boot that is to end, and whether an operator had drained the node before.
const RECORD: &str = "/var/lib/relupd-reboot";

const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

/// ufw's `limit` blocks a client that connects six times in 30 seconds.
const LOGIN_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct RebootHost {
    pub(super) node: v1::Node,
    shell: Shell,
    old_boot: String,
    pub(super) stays_drained: bool,
    /// Whether an earlier run has left it unfinished.
    pub(super) is_pending: bool,
}

/// Fails unless there is a login with root's rights for each of the nodes.
pub(super) async fn log_in(nodes: Vec<v1::Node>, session: &Session) -> anyhow::Result<Vec<RebootHost>> {
    let hosts = match session.target() {
        Target::Remote(remote) => remote.ssh.clone(),
        Target::Socket(_) => Vec::new(),
    };
    let mut shells = BTreeMap::new();
    let mut failures = Vec::new();
    for host in hosts {
        if nodes.iter().all(|node| shells.contains_key(&node.id)) {
            break;
        }
        let mut shell = Shell::new(host)?;
        match identify(&mut shell).await {
            Ok(node) => drop(shells.insert(node, shell)),
            Err(error) => failures.push(describe(&error).context(shell.host.to_string())),
        }
    }
    let mut found = Vec::new();
    for node in nodes {
        let Some(shell) = shells.remove(&node.id) else {
            let refusal = format!("cannot log in to {}, so nothing was drained or rebooted", node.name);
            if failures.is_empty() {
                bail!("{refusal}"; hint: "run this on your own machine, with a context that has the host, or with --ssh HOST");
            }
            return Err(Message::join(failures, "; ").context(refusal).into());
        };
        found.push(RebootHost::read(node, shell).await?);
    }
    Ok(found)
}

/// The ID of the node that a host runs. Names and addresses may also exist in another cluster.
async fn identify(shell: &mut Shell) -> anyhow::Result<String> {
    let login = shell.log_in(Prompts::Never).await;
    shell.finish_login(login).await?;
    let status: Value = serde_json::from_str(&shell.relupctl(&["status", "--output", "json"], &[]).await?)?;
    Ok(status["cluster"]["this_node"].as_str().context("its daemon names no node")?.to_owned())
}

impl RebootHost {
    async fn read(node: v1::Node, shell: Shell) -> anyhow::Result<Self> {
        // After a day, a record more likely belongs to an abandoned run than to this one.
        let script = format!("{BOOT_ID}; [ ! -e {RECORD} ] || find {RECORD} -mtime -1 -exec cat {{}} +");
        let output = shell.run(&script, &[], &[]).await?;
        let (old_boot, stays_drained, is_pending) = match Vec::from_iter(output.split_whitespace())[..] {
            [_, old_boot, was_drained] => (old_boot, was_drained == "true" && node.drain.is_some(), true),
            [boot, ..] => (boot, node.drain.is_some(), false),
            [] => bail!("{} has no boot ID", node.name),
        };
        Ok(Self { node, shell, old_boot: old_boot.to_owned(), stays_drained, is_pending })
    }

    pub(super) async fn mark_pending(&mut self) -> anyhow::Result<()> {
        let record = format!("{} {}", self.old_boot, self.stays_drained);
        let written =
            self.shell.run_or_ask(&format!("echo \"$1\" >{RECORD} && sync {RECORD}"), &[&record]).await;
        written.map(drop).with_context(|| format!("cannot write {RECORD} on {}", self.node.name))
    }

    pub(super) async fn mark_done(&mut self) -> anyhow::Result<()> {
        self.shell.run_or_ask(&format!("rm -f {RECORD}"), &[]).await.map(drop)
    }

    pub(super) async fn has_rebooted(&mut self) -> anyhow::Result<bool> {
        Ok(self.shell.run_or_ask(BOOT_ID, &[]).await?.trim() != self.old_boot)
    }

    /// Returns when the host has booted again.
    pub(super) async fn reboot(&mut self, limit: Duration) -> anyhow::Result<()> {
        // The delay lets ssh report the result before its connection ends.
        let script = "systemd-run --quiet --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot";
        self.shell.run_or_ask(script, &[]).await.context("cannot reboot it")?;
        let booted = async {
            while !self.has_rebooted().await.unwrap_or(false) {
                sleep(LOGIN_INTERVAL).await;
            }
        };
        tokio::time::timeout(limit, booted).await.ok().context(message!(
            "it has not come back within {}", crate::human::span(limit); hint: "look at its console, or raise --timeout"
        ))
    }
}
