//! Carries out the plan. Every step can be repeated, and a host that fails one skips the rest.

use super::access::Access;
use super::facts::Status;
use super::package::Package;
use super::plan::{Failure, Node, Plan};
use super::shell::Shell;
use super::{builder, ci, ports, proxy};
use crate::commands::operator::RoleArg;
use crate::commands::serving::{self, NotServing};
use crate::error::{Context as _, describe};
use crate::output::OutputFormat;
use crate::ssh::Host;
use futures::{StreamExt as _, stream};
use rcgen::KeyPair;
use relupd_core::{Message, ensure, message};
use std::collections::BTreeMap;
use std::time::Duration;

/// Uploads share the user's link.
const HOSTS_AT_ONCE: usize = 8;

/// The plan, and all that was gathered to carry it out.
pub(super) struct Work {
    pub(super) plan: Plan,
    pub(super) shells: BTreeMap<Host, Shell>,
    pub(super) package: Option<Package>,
    /// The name of the identity to create.
    pub(super) operator: Option<String>,
    /// The role that the user asked for.
    pub(super) role: Option<RoleArg>,
    pub(super) ci_keys: Option<String>,
    pub(super) trusts_upgrade_key: bool,
    /// The host that is to build for this machine.
    pub(super) builder: Option<Host>,
    pub(super) changes_builder: bool,
    pub(super) format: OutputFormat,
    pub(super) timeout: Option<Duration>,
}

pub(super) struct Outcome {
    pub(super) cluster_id: String,
    /// The nodes that were to get a new CI key, and did not.
    pub(super) without_ci_key: Vec<String>,
    /// Instances that were not worth waiting for, such as those of an app that is down everywhere.
    pub(super) not_serving: Vec<NotServing>,
}

impl Work {
    /// Why the plan cannot replace the CI key on every node.
    pub(super) fn ci_key_problem(&self) -> Option<Message> {
        self.ci_keys.as_ref()?;
        ci::not_replaced(&ci::unreached(self.plan.cluster.as_ref()?, &self.plan.nodes))
    }

    pub(super) fn changes_anything(&self) -> bool {
        self.plan.nodes.iter().any(|node| {
            node.installs
                || node.joins
                || node.starts_proxy
                || !node.closed_ports.is_empty()
                || node.prepares_builds
                || !node.packages.is_empty()
                || node.app_setup.is_some()
                || !node.other_app_setups.is_empty()
        }) || self.operator.is_some()
            || self.ci_keys.is_some()
            || self.trusts_upgrade_key
            || self.changes_builder
    }

    pub(super) fn new_role(&self) -> RoleArg {
        self.role.unwrap_or(RoleArg::Admin)
    }

    /// The plan, for `--output json`.
    pub(super) fn preview(&self, context: &str, failures: &[Failure]) -> serde_json::Value {
        serde_json::json!({
            "context": context,
            "network": self.plan.network.to_string(),
            "nodes": self.plan.nodes,
            "package": self.package.as_ref().map(|package| package.path.display().to_string()),
            "new_operator": self.operator,
            "new_operator_role": self.operator.as_ref().map(|_| self.new_role().name()),
            "unplaced": self.plan.unplaced,
            "ci_key": self.ci_keys.is_some(),
            "trust_upgrade_key": self.trusts_upgrade_key,
            "builder": self.builder,
            "failures": failures,
        })
    }

    pub(super) async fn run(
        &self,
        access: &mut Access,
        failures: &mut Vec<Failure>,
    ) -> anyhow::Result<Outcome> {
        let started =
            on_each(self.plan.nodes.clone(), HOSTS_AT_ONCE, failures, async |node| self.start(node).await)
                .await;
        let first = started.first().context("no host was set up")?.clone();
        if first.joins {
            ensure!(self.plan.cluster.is_none(), "no node of the cluster is left to admit new hosts");
            let created = self.shell(&first).relupctl(&["cluster", "init"], &[]).await;
            created.with_context(|| format!("cannot create the cluster on {}", first.host))?;
            self.report(&first, "created the cluster");
        }
        // With the context saved, a run after an interruption cannot create a second cluster.
        if let Some(name) = &self.operator {
            access.create_identity(name, self.new_role(), &first, self.shell(&first)).await?;
        }
        let mut members = on_each(started, 1, failures, async |node| self.join(node, &first).await).await;
        let status = self.shell(&first).relupctl(&["--output=json", "cluster", "status"], &[]).await;
        let status: Status =
            serde_json::from_str(&status.with_context(|| format!("cannot query {}", first.host))?)?;
        let addresses: Vec<String> = status.nodes.iter().map(|node| node.address.to_string()).collect();
        access.record(&members, &addresses)?;
        let mut without_ci_key = Vec::new();
        // The old key may have leaked, so a failure of another step must not keep it in place.
        if let Some(keys) = &self.ci_keys {
            let allow = async |node: &Node| self.allow_ci(node, keys, &addresses).await;
            members = on_each(members, HOSTS_AT_ONCE, failures, allow).await;
            without_ci_key = ci::unreached(&status, &members);
        }
        let ready =
            on_each(members, HOSTS_AT_ONCE, failures, async |node| self.finish(node, access).await).await;
        if self.changes_builder && self.builder.iter().all(|host| ready.iter().any(|node| node.host == *host))
        {
            access.set_builder(self.builder.clone())?;
        }
        let verified = self.verify(access, ready, failures).await;
        let not_serving = verified
            .with_context(|| format!("the hosts are set up, but context {} does not work", access.context))?;
        Ok(Outcome { cluster_id: status.cluster_id, without_ci_key, not_serving })
    }

    /// Connects as later commands will, and waits for the hosts that have just joined to serve their apps.
    async fn verify(
        &self,
        access: &Access,
        mut nodes: Vec<Node>,
        failures: &mut Vec<Failure>,
    ) -> anyhow::Result<Vec<NotServing>> {
        let session = access.connect(self.format, self.timeout).await?;
        for node in Access::verify(&session, &nodes).await? {
            let error = message!("the cluster does not report it alive"; hint: "run `relupctl status` on it");
            failures.push(Failure { host: node.host.clone(), error });
        }
        nodes.retain(|node| failures.iter().all(|failure| failure.host != node.host));
        let is_awaited = |app: &NotServing| {
            app.is_healthy_elsewhere && nodes.iter().any(|node| node.name == app.node && node.is_new())
        };
        let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str()));
        let not_serving = serving::wait(&session, &names, is_awaited).await?;
        let (late, others): (Vec<_>, Vec<_>) = not_serving.into_iter().partition(is_awaited);
        for node in &nodes {
            if let Some(app) = late.iter().find(|app| app.node == node.name) {
                failures.push(Failure { host: node.host.clone(), error: app.message() });
            }
        }
        Ok(others)
    }

    async fn start(&self, node: &Node) -> anyhow::Result<()> {
        let shell = self.shell(node);
        if let Some(Package { bytes, version, .. }) = self.package.as_ref().filter(|_| node.installs) {
            let installed =
                shell.run(include_str!("scripts/install.sh"), &[&bytes.len().to_string()], bytes).await;
            let missing = installed.context(message!(
                "cannot install the package"; hint: "check its free space, and that apt-get works there"
            ))?;
            self.report(node, &format!("installed relupd {version}"));
            if !missing.trim().is_empty() {
                self.format.note(message!(
                    "warning: {}: cannot install {}", node.host, missing.trim();
                    hint: "deploy windows need tzdata, and HTTPS needs ca-certificates, so install them \
                     there with apt-get"
                ));
            }
        }
        if node.joins {
            let status = shell.run(include_str!("scripts/start.sh"), &[&node.configuration], &[]).await;
            let status = status.context(message!(
                "cannot start relupd"; hint: "see `journalctl -u relupd` there"
            ))?;
            // Its configuration may name another state directory, or a join token.
            let Status { cluster_id, .. } = serde_json::from_str(&status)?;
            ensure!(
                cluster_id.is_empty(),
                "once started, relupd reported that it is in cluster {cluster_id}"
            );
        }
        Ok(())
    }

    async fn join(&self, node: &Node, member: &Node) -> anyhow::Result<()> {
        if node.joins && node.host != member.host {
            let token = self.shell(member).relupctl(&["cluster", "token", "--ttl=5m"], &[]).await;
            let token = token.with_context(|| format!("cannot create its join token on {}", member.host))?;
            let joined = self.shell(node).relupctl(&["cluster", "join", "-"], token.as_bytes()).await;
            joined.context("cannot join the cluster")?;
            self.report(node, &format!("joined as {}", node.name));
        }
        Ok(())
    }

    async fn allow_ci(&self, node: &Node, keys: &str, addresses: &[String]) -> anyhow::Result<()> {
        ci::allow(self.shell(node), keys, addresses).await?;
        self.report(node, &format!("the CI key can log in as {}", ci::USER));
        Ok(())
    }

    async fn finish(&self, node: &Node, access: &Access) -> anyhow::Result<()> {
        let shell = self.shell(node);
        if let Some(arguments) = &node.app_setup {
            let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            shell.relupctl(&arguments, &[]).await.context("cannot prepare the app")?;
            self.report(node, "prepared the app's user and unit");
        }
        if let Some(remote) = access.remote.as_ref().filter(|_| self.trusts_upgrade_key) {
            let key = KeyPair::from_pem(&remote.identity.key)?.public_key_pem();
            let name = format!("--name={}", remote.identity.issued.profile.name.replace('.', "-"));
            let trusted = shell.relupctl(&["upgrade", "trust", "/dev/stdin", &name], key.as_bytes()).await;
            trusted.context("cannot trust your key for upgrades")?;
            self.report(node, "trusts your key for upgrades of relupd");
        }
        for (app, arguments) in &node.other_app_setups {
            let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            shell.relupctl(&arguments, &[]).await.with_context(|| format!("cannot prepare app {app}"))?;
            self.report(node, &format!("prepared the user and unit of {app}"));
        }
        if node.starts_proxy {
            shell.run(proxy::START_SCRIPT, &[], &[]).await.context("cannot set up the proxy")?;
            self.report(node, "started the proxy");
        }
        // This comes before the packages, because it keeps Erlang's from starting a service.
        if node.prepares_builds {
            shell.run(builder::SCRIPT, &[], &[]).await.context("cannot make it the builder")?;
            self.report(node, "prepared the user for builds");
        }
        if !node.packages.is_empty() {
            let packages = Vec::from_iter(node.packages.iter().map(String::as_str));
            shell.run(include_str!("scripts/packages.sh"), &packages, &[]).await.context(message!(
                "cannot install {}", packages.join(", ");
                hint: "check the names in the spec with `apt-cache policy` there"
            ))?;
            self.report(node, &format!("installed {}", packages.join(", ")));
        }
        self.close_ports(node).await?;
        node.proxy_conflict.clone().map_or(Ok(()), |problem| Err(problem.into()))
    }

    async fn close_ports(&self, node: &Node) -> anyhow::Result<()> {
        for (app, closed) in &node.closed_ports {
            let numbers = Vec::from_iter(closed.iter().map(u16::to_string));
            let arguments = Vec::from_iter([app].into_iter().chain(&numbers).map(String::as_str));
            let changed = self.shell(node).run(ports::SCRIPT, &arguments, &[]).await;
            changed.with_context(|| format!("cannot change the firewall for the ports of {app}"))?;
            let verb = if closed.is_empty() { "opened" } else { "closed" };
            self.report(node, &format!("{verb} the ports of {app}"));
        }
        Ok(())
    }

    fn shell(&self, node: &Node) -> &Shell {
        &self.shells[&node.host]
    }

    fn report(&self, node: &Node, what: &str) {
        self.format.progress(&format!("{}: {what}", node.host));
    }
}

/// Returns the nodes on which the step succeeded, in their order.
async fn on_each(
    nodes: Vec<Node>,
    at_once: usize,
    failures: &mut Vec<Failure>,
    step: impl AsyncFn(&Node) -> anyhow::Result<()>,
) -> Vec<Node> {
    let results: Vec<_> = stream::iter(&nodes).map(|node| step(node)).buffered(at_once).collect().await;
    let mut succeeded = Vec::new();
    for (node, result) in nodes.into_iter().zip(results) {
        match result {
            Ok(()) => succeeded.push(node),
            Err(error) => failures.push(Failure { host: node.host, error: describe(&error) }),
        }
    }
    succeeded
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    /// apt installs relupd's package, and others only if there is a mirror.
    const HOST: &str = r#"
        apt_get() { case $* in *.deb) ;; *) [ -n "$MIRROR" ] && echo "$*" >>installed;; esac; }
        dpkg() { grep -qs "$2" installed && echo 'Status: install ok installed'; }"#;

    #[test]
    fn time_zones_and_public_cas_are_installed_or_reported_missing() {
        for (mirror, missing) in [("yes", ""), ("", "ca-certificates tzdata ")] {
            let host = tempfile::tempdir().unwrap();
            let script =
                format!("{HOST}\n{}", include_str!("scripts/install.sh").replace("apt-get", "apt_get"));
            let mut sh = Command::new("sh");
            sh.args(["-ec", &script, "sh", "0"]).current_dir(host.path()).env("MIRROR", mirror);
            let output = sh.stdin(Stdio::null()).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            assert_eq!(String::from_utf8_lossy(&output.stdout), missing);
        }
    }
}
