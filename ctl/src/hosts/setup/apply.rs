//! Carries out the plan. Every step can be repeated, and a host that fails one skips the rest.

use super::access::Access;
use super::addresses::{self, DnsRecord};
use super::builder;
use super::node::Node;
use super::plan::Plan;
use super::step::{Stage, Step};
use super::toolchain::Toolchain;
use crate::connection::Session;
use crate::error::suggestions::elsewhere;
use crate::error::{Context as _, describe};
use crate::hosts::failure::Failure;
use crate::hosts::package::Package;
use crate::hosts::serving::{self, NotServing};
use crate::hosts::shell::Shell;
use crate::hosts::{daemon, ports, proxy, tunnel};
use crate::identity::role::RoleArg;
use crate::output::OutputFormat;
use crate::ssh::Host;
use futures::{StreamExt as _, stream};
use rcgen::KeyPair;
use relupd_core::{Message, ensure, message};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many hosts are set up at a time. Uploads share the user's link.
const HOSTS_AT_ONCE: usize = 8;

const PACKAGES: &str = concat!(include_str!("../scripts/apt.sh"), include_str!("../scripts/packages.sh"));

/// The plan, and all that was gathered to carry it out.
pub(crate) struct Work {
    pub(crate) plan: Plan,
    pub(crate) shells: BTreeMap<Host, Shell>,
    pub(crate) package: Option<Package>,
    /// The name of the identity to create.
    pub(crate) operator: Option<String>,
    /// The role that the user asked for.
    pub(crate) role: Option<RoleArg>,
    pub(crate) replaces_ci_key: bool,
    /// The hosts on the command line.
    pub(crate) named: Vec<Host>,
    /// Whether the apps have to come back from a backup.
    pub(crate) is_restored: bool,
    /// What keeps the hosts from being ready, and is up to the user.
    pub(crate) problems: Vec<Message>,
    /// The commands that open blocked ports.
    pub(crate) firewall: Vec<String>,
    pub(crate) toolchain: Option<Toolchain>,
    pub(crate) trusts_upgrade_key: bool,
    /// The host that is to build for this machine.
    pub(crate) builder: Option<Host>,
    pub(crate) changes_builder: bool,
    pub(crate) format: OutputFormat,
    pub(crate) timeout: Option<Duration>,
}

pub(crate) struct Outcome {
    pub(crate) cluster_id: String,
    /// The nodes that were to get a new CI key, and did not.
    pub(crate) without_ci_key: Vec<String>,
    /// Instances that were not worth waiting for, such as those of an app that is down everywhere.
    pub(crate) not_serving: Vec<NotServing>,
    pub(crate) toolchain_problem: Option<Message>,
    pub(crate) dns_records: Vec<DnsRecord>,
}

/// What the earlier stages have found out about the cluster.
#[derive(Default)]
struct Cluster<'a> {
    /// The node that admits new hosts. It is known after `Stage::Start`.
    member: Option<&'a Node>,
    /// The addresses of all nodes. They are known after `Stage::Join`.
    addresses: &'a [String],
}

impl Work {
    /// Why the plan cannot replace the CI key on every node.
    pub(crate) fn ci_key_problem(&self) -> Option<Message> {
        if !self.replaces_ci_key {
            return None;
        }
        let cluster = self.plan.cluster.as_ref()?;
        tunnel::not_replaced(&tunnel::unreached(cluster, &self.plan.nodes))
    }

    pub(crate) fn changes_anything(&self) -> bool {
        self.plan.nodes.iter().any(|node| !node.steps.is_empty())
            || self.operator.is_some()
            || self.new_image().is_some()
            || self.trusts_upgrade_key
            || self.changes_builder
    }

    pub(crate) fn new_image(&self) -> Option<&str> {
        self.toolchain.as_ref().filter(|toolchain| toolchain.is_new)?.build.image.as_deref()
    }

    /// Whether to grant the console. Only the admin of a new cluster gets it, or of one that an interrupted run left empty.
    pub(crate) fn grants_console(&self) -> bool {
        let is_empty = |node: &Node| {
            node.facts.operators.as_ref().is_some_and(Vec::is_empty)
                && matches!(&node.facts.apps, Some(Ok(apps)) if apps.is_empty())
        };
        let is_new = self.plan.cluster.is_none() || self.plan.nodes.first().is_some_and(is_empty);
        is_new && self.operator.is_some() && self.new_role() == RoleArg::Admin
    }

    pub(crate) fn new_role(&self) -> RoleArg {
        self.role.unwrap_or(RoleArg::Admin)
    }

    /// The plan, for `--output json`.
    pub(crate) fn preview(&self, context: &str, failures: &[Failure]) -> serde_json::Value {
        serde_json::json!({
            "context": context,
            "network": self.plan.network.to_string(),
            "nodes": self.plan.nodes,
            "package": self.package.as_ref().map(|package| package.path.display().to_string()),
            "new_operator": self.operator,
            "new_operator_role": self.operator.as_ref().map(|_| self.new_role().name()),
            "unplaced": self.plan.unplaced,
            "ci_key": self.replaces_ci_key,
            "console": self.grants_console(),
            "new_image": self.new_image(),
            "firewall_commands": self.firewall,
            "problems": self.problems,
            "trust_upgrade_key": self.trusts_upgrade_key,
            "builder": self.builder,
            "failures": failures,
        })
    }

    pub(crate) async fn run(
        &self,
        access: &mut Access,
        failures: &mut Vec<Failure>,
    ) -> anyhow::Result<Outcome> {
        let start = async |node: &Node| self.run_stage(Stage::Start, node, &Cluster::default()).await;
        let started = on_each(self.plan.nodes.clone(), HOSTS_AT_ONCE, failures, start).await;
        let first = started.first().context("no host was set up")?.clone();
        if first.joins() {
            ensure!(self.plan.cluster.is_none(), "no node of the cluster is left to admit new hosts");
            let created = self.shell(&first).relupctl(&["cluster", "init"], &[]).await;
            created.with_context(|| format!("cannot create the cluster on {}", first.host))?;
            self.report(&first, "created the cluster");
        }
        // With the context saved, a run after an interruption cannot create a second cluster.
        if let Some(name) = &self.operator {
            access.create_identity(name, self.new_role(), &first, self.shell(&first)).await?;
            if self.grants_console() {
                let allowed = self.shell(&first).relupctl(&["operator", "allow", name, "console"], &[]).await;
                allowed.context("cannot give you the console")?;
            }
        }
        let cluster = Cluster { member: Some(&first), addresses: &[] };
        let join = async |node: &Node| self.run_stage(Stage::Join, node, &cluster).await;
        let mut members = on_each(started, 1, failures, join).await;
        let status = daemon::status(self.shell(&first)).await?;
        let addresses: Vec<String> = status.nodes.iter().map(|node| node.address.to_string()).collect();
        access.record(&members, &addresses)?;
        let cluster = Cluster { addresses: &addresses, ..cluster };
        let update_access = async |node: &Node| self.run_stage(Stage::Access, node, &cluster).await;
        members = on_each(members, HOSTS_AT_ONCE, failures, update_access).await;
        let without_ci_key =
            if self.replaces_ci_key { tunnel::unreached(&status, &members) } else { Vec::new() };
        let mut ready = on_each(members.clone(), HOSTS_AT_ONCE, failures, async |node| {
            self.finish(node, access, &cluster).await
        })
        .await;
        if self.changes_builder && self.builder.iter().all(|host| ready.iter().any(|node| node.host == *host))
        {
            access.set_builder(self.builder.clone())?;
        }
        let broken = || format!("the hosts are set up, but context {} does not work", access.context);
        let session = access.connect(self.format, self.timeout).await.with_context(broken)?;
        addresses::record(&session, &members, &self.named)
            .await
            .context("cannot record the addresses of the hosts")?;
        let toolchain_problem =
            self.prove_toolchain(&ready, &session).await.err().map(|error| describe(&error));
        let not_serving = self.verify(&session, ready.clone(), failures).await.with_context(broken)?;
        ready.retain(|node| failures.iter().all(|failure| failure.host != node.host));
        ready.retain(|node| not_serving.iter().all(|app| app.node != node.name));
        let dns_records = addresses::dns_records(&ready, &self.plan.apps, &self.named);
        Ok(Outcome {
            cluster_id: status.cluster_id,
            without_ci_key,
            not_serving,
            toolchain_problem,
            dns_records,
        })
    }

    async fn prove_toolchain(&self, ready: &[Node], session: &Session) -> anyhow::Result<()> {
        let builder = ready.iter().find(|node| self.builder.as_ref() == Some(&node.host));
        let Some((toolchain, builder)) = self.toolchain.as_ref().zip(builder) else { return Ok(()) };
        toolchain.prove(&builder.host, session).await
    }

    /// Waits for the hosts that have just joined or moved to serve their apps.
    async fn verify(
        &self,
        session: &Session,
        mut nodes: Vec<Node>,
        failures: &mut Vec<Failure>,
    ) -> anyhow::Result<Vec<NotServing>> {
        for node in Access::verify(session, &nodes).await? {
            let error = message!("the cluster does not report it alive"; hint: "{}", elsewhere("run `relupctl status` on it"));
            failures.push(Failure { host: node.host.clone(), error });
        }
        nodes.retain(|node| failures.iter().all(|failure| failure.host != node.host));
        let is_awaited = |app: &NotServing| {
            let has_changed =
                |node: &Node| node.name == app.node && (node.is_new() || node.moves_from().is_some());
            // While the only server restarts its apps, they are healthy nowhere.
            let is_starting = self.is_restored || nodes.iter().any(|node| node.leaves_loopback().is_some());
            (app.is_healthy_elsewhere || is_starting) && nodes.iter().any(has_changed)
        };
        let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str()));
        let not_serving = serving::wait(session, &names, is_awaited).await?;
        let (late, others): (Vec<_>, Vec<_>) = not_serving.into_iter().partition(is_awaited);
        for node in &nodes {
            if let Some(app) = late.iter().find(|app| app.node == node.name) {
                failures.push(Failure { host: node.host.clone(), error: app.message() });
            }
        }
        Ok(others)
    }

    async fn run_stage(&self, stage: Stage, node: &Node, cluster: &Cluster<'_>) -> anyhow::Result<()> {
        for step in node.steps.iter().filter(|step| step.stage() == stage) {
            self.run_step(step, node, cluster).await?;
        }
        Ok(())
    }

    async fn run_step(&self, step: &Step, node: &Node, cluster: &Cluster<'_>) -> anyhow::Result<()> {
        let shell = self.shell(node);
        match step {
            Step::Install => {
                if let Some(package) = &self.package {
                    daemon::install(shell, package).await?;
                }
            }
            Step::SetStateAside => daemon::set_state_aside(shell, &node.facts.configuration).await?,
            Step::Move { from } => {
                daemon::move_to(shell, &node.facts.configuration, *from, node.address).await?;
                if !node.joins() {
                    daemon::wait_until_known_at(shell, node.address).await?;
                }
            }
            Step::Forward { from } => {
                // A move already forwards the address that it leaves.
                if node.leaves_loopback().is_none() {
                    daemon::forward(shell, *from, node.address).await?;
                }
            }
            Step::StartDaemon => {
                daemon::start(shell, &node.configuration).await?;
            }
            Step::RemoveNode { id, name } => {
                let member = cluster.member.context("no node can admit this host")?;
                // Minutes may have passed since the plan was made.
                let status = daemon::status(self.shell(member)).await?;
                ensure!(
                    !status.nodes.iter().any(|old| old.id == *id && old.is_alive()),
                    "node {name} is alive again, so it is not replaced";
                    hint: "to add this host beside it, run setup without --lost"
                );
                let removed = self.shell(member).relupctl(&["node", "remove", "--yes", id], &[]).await;
                removed.with_context(|| format!("cannot remove node {name}, which it replaces"))?;
                self.report(node, &format!("removed node {name}, which it replaces"));
            }
            Step::Join => self.join(node, cluster.member.context("no node can admit this host")?).await?,
            Step::UpdateTunnel { keys } => {
                let mut destinations = tunnel::destinations(&node.facts.tunnel, cluster.addresses);
                destinations.extend(node.forwards().map(|address| address.to_string()));
                tunnel::allow(shell, keys, destinations).await?;
                self.report(node, &format!("updated who can log in as {}", tunnel::USER));
            }
            Step::RemoveApp { app } => {
                let removed = shell.run(include_str!("../scripts/remove-app.sh"), &[app], &[]).await;
                removed.with_context(|| format!("cannot remove app {app}"))?;
                self.report(node, &format!("removed the units and firewall rules of {app}"));
            }
            Step::StartProxy => {
                shell.run(proxy::START_SCRIPT, &[], &[]).await.context("cannot set up the proxy")?;
                self.report(node, "started the proxy");
            }
            Step::EnrollProxy => {
                shell.run(proxy::ENROLL_SCRIPT, &["yes"], &[]).await.context("cannot set up the proxy")?;
                self.report(node, "serves every app");
            }
            Step::StopProxy => {
                shell.run(proxy::ENROLL_SCRIPT, &["no"], &[]).await.context("cannot stop the proxy")?;
                self.report(node, "stopped the proxy");
            }
            Step::PrepareBuilds => {
                shell.run(builder::SCRIPT, &[], &[]).await.context("cannot make it the builder")?;
                self.report(node, "prepared the user for builds");
            }
            Step::AddPackages(packages) => {
                let packages = Vec::from_iter(packages.iter().map(String::as_str));
                shell.run(PACKAGES, &packages, &[]).await.context(message!(
                    "cannot install {}", packages.join(", ");
                    hint: "check the names in the spec with `apt-cache policy` there"
                ))?;
                self.report(node, &format!("installed {}", packages.join(", ")));
            }
            Step::ChangePorts(apps) => self.change_ports(node, apps).await?,
            Step::PrepareApp { arguments, .. } => {
                let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
                shell.relupctl(&arguments, &[]).await.context("cannot prepare the app")?;
                self.report(node, "prepared the app's user and unit");
            }
            Step::PrepareOtherApp { app, arguments } => {
                let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
                shell.relupctl(&arguments, &[]).await.with_context(|| format!("cannot prepare app {app}"))?;
                self.report(node, &format!("prepared the user and unit of {app}"));
            }
        }
        Ok(())
    }

    async fn join(&self, node: &Node, member: &Node) -> anyhow::Result<()> {
        if node.host != member.host {
            let token = self.shell(member).relupctl(&["cluster", "token", "--ttl=5m"], &[]).await;
            let token = token.with_context(|| format!("cannot create its join token on {}", member.host))?;
            let joined = self.shell(node).relupctl(&["cluster", "join", "-"], token.as_bytes()).await;
            joined.context("cannot join the cluster")?;
            self.report(node, &format!("joined as {}", node.name));
        }
        Ok(())
    }

    async fn finish(&self, node: &Node, access: &Access, cluster: &Cluster<'_>) -> anyhow::Result<()> {
        let shell = self.shell(node);
        if self.trusts_upgrade_key
            && let Some(remote) = access.remote.as_ref()
        {
            let key = KeyPair::from_pem(&remote.identity.key)?.public_key_pem();
            let name = format!("--name={}", remote.identity.issued.profile.name.replace('.', "-"));
            let trusted = shell.relupctl(&["upgrade", "trust", "/dev/stdin", &name], key.as_bytes()).await;
            trusted.context("cannot trust your key for upgrades")?;
            self.report(node, "trusts your key for upgrades of relupd");
        }
        self.run_stage(Stage::Finish, node, cluster).await?;
        node.proxy_conflict.clone().map_or(Ok(()), |problem| Err(problem.into()))
    }

    async fn change_ports(&self, node: &Node, apps: &ports::ClosedPorts) -> anyhow::Result<()> {
        for (app, closed) in apps {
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
        self.shell(node).report(what);
    }
}

/// Runs a step on each node, and returns those on which it succeeded, in their order.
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
