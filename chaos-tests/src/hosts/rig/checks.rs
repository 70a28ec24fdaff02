//! Checks the invariants during and after faults, and heals hosts.

use super::container_hosts::ContainerHosts;
use super::faults;
use super::install::MAX_IN_FLIGHT;
use super::network::PORT;
use crate::cluster::APP;
use crate::ctl::{ClusterJson, CommandOutput, Ctl, RolloutJson, SummaryJson};
use crate::wait;
use anyhow::{Context as _, bail, ensure};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Steps in which the rollout has taken a node down, or waits for its health result.
const AT_WORK: [&str; 3] = ["assigned", "installing", "baking"];

/// Checks S1 and S2, if the daemon answers. Returns the newest rollout.
pub(crate) async fn check_rollouts(ctl: &Ctl) -> anyhow::Result<Option<SummaryJson>> {
    let Some(mut list) = try_json::<Vec<SummaryJson>>(ctl, &["rollout", "list", APP]).await? else {
        return Ok(None);
    };
    let on_their_way: Vec<&str> =
        list.iter().filter(|rollout| !rollout.is_over()).map(|rollout| rollout.id.as_str()).collect();
    ensure!(on_their_way.len() <= 1, "S1: {} run at the same time", on_their_way.join(", "));
    for id in on_their_way {
        let Some(rollout) = try_json::<RolloutJson>(ctl, &["rollout", "show", id]).await? else { continue };
        let at_work: Vec<&str> = rollout
            .nodes
            .iter()
            .filter(|node| AT_WORK.contains(&node.step.as_str()))
            .map(|node| node.node_name.as_str())
            .collect();
        ensure!(at_work.len() <= MAX_IN_FLIGHT, "S2: {} are in progress in {id}", at_work.join(", "));
    }
    Ok((!list.is_empty()).then(|| list.swap_remove(0)))
}

/// None for a refused command, and for one without an answer while faults last.
pub(crate) async fn try_json<T: DeserializeOwned>(
    ctl: &Ctl,
    arguments: &[&str],
) -> anyhow::Result<Option<T>> {
    let timeout = if arguments.first() == Some(&"plan") { PLAN_TIMEOUT } else { COMMAND_TIMEOUT };
    let ended = ctl.try_run(&[&["--timeout", timeout, "--output", "json"], arguments].concat()).await?;
    match ended.code {
        0 => serde_json::from_str(&ended.stdout)
            .map(Some)
            .with_context(|| format!("{} printed: {}", arguments.join(" "), ended.stdout)),
        1 => Ok(None),
        code => anyhow::bail!("{} exits with {code}: {}", arguments.join(" "), ended.stderr),
    }
}

/// From healing until every host serves the right version, with restarts and elections.
const SERVING_PATIENCE: Duration = Duration::from_secs(90);

/// Longer than the last reports take to be applied everywhere.
const AGREE_PATIENCE: Duration = Duration::from_secs(30);

/// Waits until every host serves this version, and relupd reports it as running, permanent and healthy, with
/// nothing half done.
pub(crate) async fn wait_until_serving(hosts: &ContainerHosts, version: &str) -> anyhow::Result<()> {
    wait_until_serving_one_of(hosts, &[version]).await.map(drop)
}

/// The same for any of these versions, if it is the same one everywhere.
pub(crate) async fn wait_until_serving_one_of<'a>(
    hosts: &ContainerHosts,
    versions: &[&'a str],
) -> anyhow::Result<&'a str> {
    let what = format!("every host serves {}, and boots into it", versions.join(" or "));
    wait::until(&what, SERVING_PATIENCE, async || {
        let status = hosts.ctl(0)?.status().await?;
        let (first, _) = hosts.app_info(0).await?;
        let found = versions.iter().find(|version| **version == first.version);
        let version =
            *found.with_context(|| format!("{} serves {}", hosts.all()[0].name(), first.version))?;
        for (index, host) in hosts.all().iter().enumerate() {
            let (info, _) = hosts.app_info(index).await?;
            ensure!(info.version == version, "{} serves {}", host.name(), info.version);
            // relupd notices a deleted release at its next poll, which may be half a minute away.
            let has_files = host.path(&format!("/opt/{APP}/releases/{version}"))?.exists();
            ensure!(has_files, "{} lacks the files of {version}", host.name());
            let instance = status.instance(host.name(), APP)?;
            let is_current = instance.running == version && instance.permanent == version;
            let is_healthy = instance.health == "healthy" && instance.condition == "clean";
            ensure!(is_current && is_healthy, "relupd reports {instance:?} on {}", host.name());
        }
        Ok(Some(version))
    })
    .await
}

/// Waits until every node has caught up to this version. They do so one at a time, so a moment without a rollout
/// proves nothing.
pub(crate) async fn wait_until_caught_up(ctl: &Ctl, version: &str) -> anyhow::Result<()> {
    wait::until("all nodes are up to date", SERVING_PATIENCE, async || {
        let status = ctl.status().await?;
        for node in &status.cluster.nodes {
            let settled = &status.instance(&node.name, APP)?.settled;
            ensure!(settled == version, "{} is settled on {settled:?}", node.name);
        }
        let rollouts: Vec<SummaryJson> = ctl.json(&["rollout", "list", APP]).await?;
        Ok(rollouts.iter().all(SummaryJson::is_over).then_some(()))
    })
    .await
}

/// S8: hosts that have applied the same commands have the same state. Waits until all of them have.
pub(crate) async fn check_same_state(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let mut seen = BTreeMap::<String, (String, &str)>::new();
    let mut diverged = None;
    wait::until("every host has applied the same commands", AGREE_PATIENCE, async || {
        let mut last = BTreeSet::new();
        for (index, host) in hosts.all().iter().enumerate() {
            let status: ClusterJson = hosts.ctl(index)?.json(&["cluster", "status", "--digest"]).await?;
            let ClusterJson { state_digest: digest, last_command: command, .. } = status;
            let (first, at) = seen.entry(command.clone()).or_insert((digest.clone(), host.name()));
            if *first != digest {
                diverged = Some(format!(
                    "S8: after {command} {at} has state {first}, but {} has {digest}",
                    host.name()
                ));
            }
            last.insert(command);
        }
        Ok((last.len() == 1 || diverged.is_some()).then_some(()))
    })
    .await?;
    match diverged {
        None => Ok(()),
        Some(diverged) => bail!(diverged),
    }
}

/// Releases that failed here failed because of a fault.
pub(crate) async fn lift_quarantines(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let ctl = hosts.ctl(0)?;
    for quarantine in ctl.status().await?.quarantines {
        let digest = quarantine["digest"].as_str().or_else(|| quarantine["release"]["digest"].as_str());
        let digest = digest.context("the quarantine has no digest")?;
        ctl.run(&["quarantine", "lift", digest]).await?;
    }
    Ok(())
}

/// Undoes all faults on every host.
pub(crate) async fn heal_hosts(hosts: &mut ContainerHosts) -> anyhow::Result<()> {
    for index in 0..hosts.all().len() {
        if !hosts.all()[index].is_on() {
            hosts.host_mut(index).power_on()?;
            hosts.host_mut(index).wait_until_booted().await?;
        }
        hosts.all()[index].run(&["rm", "-f", &super::install::unhealthy_file()]).await?;
        faults::heal_all(hosts, index).await?;
    }
    hosts.wait_until_settled().await?;
    lift_quarantines(hosts).await
}

/// Timeout of commands without a quorum.
const COMMAND_TIMEOUT: &str = "3s";

/// A plan waits for the checks of every host, which take seconds on a busy machine.
const PLAN_TIMEOUT: &str = "20s";

/// Until there is a quorum again.
const QUORUM_PATIENCE: Duration = Duration::from_secs(30);

/// Commands acknowledged while faults lasted. These must not be lost, whatever crashed. Others may have taken
/// effect or not.
#[derive(Debug)]
pub struct AcknowledgedCommands {
    directory: PathBuf,
    tried: u32,
    operators: BTreeSet<String>,
    last_refusal: String,
}

impl AcknowledgedCommands {
    #[must_use]
    pub fn new(hosts: &ContainerHosts) -> Self {
        Self {
            directory: hosts.directory().to_owned(),
            tried: 0,
            operators: BTreeSet::new(),
            last_refusal: String::new(),
        }
    }

    /// Adds an operator, asking the hosts in turn. This may fail.
    pub async fn add_one(&mut self, hosts: &ContainerHosts) -> anyhow::Result<()> {
        let index = self.tried as usize % hosts.all().len();
        self.attempt(hosts, index).await.map(drop)
    }

    /// Adds operators at one host until one is acknowledged.
    pub async fn add_at(&mut self, hosts: &ContainerHosts, index: usize) -> anyhow::Result<()> {
        wait::closely("a command is acknowledged", QUORUM_PATIENCE, async || {
            Ok(self.attempt(hosts, index).await?.then_some(()))
        })
        .await
    }

    async fn attempt(&mut self, hosts: &ContainerHosts, index: usize) -> anyhow::Result<bool> {
        self.tried += 1;
        let name = format!("probe{}", self.tried);
        // A host that is off acknowledges nothing.
        let Ok(ctl) = hosts.ctl(index) else { return Ok(false) };
        let out = self.directory.join(&name).to_string_lossy().into_owned();
        let add = [
            "--timeout",
            COMMAND_TIMEOUT,
            "--output",
            "json",
            "operator",
            "add",
            &name,
            "--role",
            "viewer",
            "--out",
            &out,
        ];
        let ended = ctl.try_run(&add).await?;
        if ended.code == 0 {
            self.operators.insert(name);
        } else {
            self.last_refusal = ended.stderr.trim().to_owned();
        }
        Ok(ended.code == 0)
    }

    #[must_use]
    pub fn count(&self) -> u64 {
        self.operators.len() as u64
    }

    /// Error of the last command that was not acknowledged. There are many while there is no quorum.
    #[must_use]
    pub fn last_refusal(&self) -> &str {
        &self.last_refusal
    }

    /// Acknowledged operators that are missing.
    pub async fn lost(&self, hosts: &ContainerHosts) -> anyhow::Result<Vec<String>> {
        self.lost_at(&hosts.ctl(0)?).await
    }

    /// The same, according to one host.
    pub async fn lost_at(&self, ctl: &Ctl) -> anyhow::Result<Vec<String>> {
        let list: Value = ctl.json(&["operator", "list"]).await?;
        let there = list.as_array().context("no list of operators")?;
        let names: BTreeSet<&str> = there.iter().filter_map(|operator| operator["name"].as_str()).collect();
        Ok(self.operators.iter().filter(|name| !names.contains(name.as_str())).cloned().collect())
    }
}

/// Until an acknowledged revocation is applied on every host.
const REVOCATION_PATIENCE: Duration = Duration::from_secs(30);

/// Two remote administrators, one of them revoked. S10: once a host has refused the certificate, it must
/// never accept it again, whatever happens to the host. Checked only after faults have ended, since a host
/// may not be reachable before.
#[derive(Debug)]
pub(crate) struct RevokedOperator {
    identity: String,
    /// Not revoked. Distinguishes a refusal from a host that does not answer at all.
    other: String,
}

impl RevokedOperator {
    /// Adds both and revokes one. Waits until every host refuses it.
    pub(crate) async fn add(hosts: &ContainerHosts) -> anyhow::Result<Self> {
        let [identity, other] =
            ["let-go", "stays"].map(|name| hosts.directory().join(name).to_string_lossy().into_owned());
        let revoked = Self { identity, other };
        let ctl = hosts.ctl(0)?;
        for identity in [&revoked.identity, &revoked.other] {
            ctl.run(&["operator", "add", identity_name(identity), "--role", "admin", "--out", identity])
                .await?;
            wait::until("every host accepts the operator", REVOCATION_PATIENCE, async || {
                for index in 0..hosts.all().len() {
                    let ended = ask_remotely(hosts, index, identity, &["status"]).await?;
                    ensure!(ended.code == 0, "{} answers {}", hosts.all()[index].name(), ended.stderr);
                }
                Ok(Some(()))
            })
            .await?;
        }
        ctl.run(&["operator", "revoke", identity_name(&revoked.identity)]).await?;
        wait::until("every host refuses the revoked operator", REVOCATION_PATIENCE, async || {
            revoked.check_refused(hosts).await.map(Some)
        })
        .await?;
        Ok(revoked)
    }

    /// Every host must refuse the revoked operator, and answer the other one.
    pub(crate) async fn check_refused(&self, hosts: &ContainerHosts) -> anyhow::Result<()> {
        for (index, host) in hosts.all().iter().enumerate() {
            let other = ask_remotely(hosts, index, &self.other, &["status"]).await?;
            ensure!(other.code == 0, "{} does not accept an operator: {}", host.name(), other.stderr);
            for what in [&["status"][..], &["cluster", "token"]] {
                self.expect_refused(hosts, index, what).await?;
            }
        }
        Ok(())
    }

    /// Repeats the request until the host gives a reason: a refused client may only see its connection break.
    async fn expect_refused(
        &self,
        hosts: &ContainerHosts,
        index: usize,
        what: &[&str],
    ) -> anyhow::Result<()> {
        let name = hosts.all()[index].name();
        let answered = wait::until(&format!("{name} gives a reason"), REVOCATION_PATIENCE, async || {
            let ended = ask_remotely(hosts, index, &self.identity, what).await?;
            let is_lost = ended.code == 1 && ended.stderr.contains("\"code\":\"error\"");
            Ok((!is_lost).then_some(ended))
        })
        .await?;
        let is_refused = answered.code == 1 && answered.stderr.contains("is revoked");
        ensure!(is_refused, "S10: {name} answers a revoked operator: {answered:?}");
        Ok(())
    }
}

/// Operators are named like their directories.
fn identity_name(identity: &str) -> &str {
    Path::new(identity).file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Sends the request over the cluster network.
async fn ask_remotely(
    hosts: &ContainerHosts,
    index: usize,
    identity: &str,
    what: &[&str],
) -> anyhow::Result<CommandOutput> {
    let address = format!("{}:{PORT}", hosts.all()[index].cluster_address());
    let from_afar = ["--output", "json", "--identity", identity, "--address", &address];
    hosts.ctl(index)?.try_run(&[&from_afar, what].concat()).await
}

/// Boot nonce and start time of the app's VM on each host.
pub(crate) async fn app_vms(hosts: &ContainerHosts) -> anyhow::Result<Vec<(String, u64)>> {
    let mut vms = Vec::new();
    for index in 0..hosts.all().len() {
        let (info, start_time) = hosts.app_info(index).await?;
        vms.push((info.boot, start_time));
    }
    Ok(vms)
}
