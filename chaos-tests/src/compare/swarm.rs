//! Docker Swarm as a contestant. The hosts of the others cannot run an engine, so three replicas on this
//! machine's engine stand for them, behind Swarm's own load balancer.

use super::upgrades::{self, BAD, Contestant, FIRST, GOOD, Instance};
use super::{FILES, Part};
use crate::artifacts::Samples;
use crate::cluster::free_port;
use crate::report::RunReport;
use anyhow::{Context as _, ensure};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Output, Stdio};
use tokio::process::Command;

/// Only this machine's engine is used, whatever context the user has chosen.
const SOCKET: &str = "/var/run/docker.sock";

/// Of the service and of its images.
const NAME: &str = "relupd-compare-shop";

const REPLICAS: usize = 3;

/// One replica at a time, and all of them back if one fails.
const SERVICE: &str = "--update-parallelism 1 --update-failure-action rollback --stop-grace-period 5s \
                       --env LISTEN_IP=0.0.0.0 --env PORT=4000 --env SHOP_SICK_FILE=/opt/sick-{{.Task.Slot}}";

pub(super) async fn play(directory: &Path) -> anyhow::Result<RunReport> {
    if let Some(why) = missing().await {
        let mut report = RunReport::default();
        report.note(format!("{}: SKIPPED, {why}", Part::Swarm.name()));
        return Ok(report);
    }
    let samples = Samples::shared().await?;
    for file in ["Dockerfile", "start.sh"] {
        fs::copy(Path::new(FILES).join(file), directory.join(file))?;
    }
    let versions = [FIRST, GOOD[0], BAD];
    for version in versions {
        fs::copy(samples.archive(version), directory.join("shop.tar.gz"))?;
        docker(&["build", "--tag", &image(version), &directory.to_string_lossy()]).await?;
    }
    let swarm = Swarm { port: free_port(&[Ipv4Addr::LOCALHOST])? };
    let played = async {
        swarm.create().await?;
        upgrades::play(Part::Swarm, &swarm, &directory.join("load.log")).await
    };
    let played = played.await;
    try_docker(&["service", "rm", NAME]).await?;
    for version in versions {
        try_docker(&["image", "rm", "--force", &image(version)]).await?;
    }
    played
}

/// A swarm with other nodes is somebody's cluster, and no place for a benchmark.
async fn missing() -> Option<String> {
    if !Path::new(SOCKET).exists() {
        return Some(format!("no Docker engine runs here: there is no {SOCKET}"));
    }
    match docker(&["info", "--format", "{{.Swarm.ControlAvailable}} {{.Swarm.Nodes}}"]).await {
        Ok(swarm) if swarm.trim() == "true 1" => None,
        Ok(_) => Some("this machine is not a swarm of one node; `docker swarm init` makes it one".to_owned()),
        Err(error) => Some(format!("{error:#}")),
    }
}

struct Swarm {
    port: u16,
}

impl Swarm {
    async fn create(&self) -> anyhow::Result<()> {
        let (port, image) = (self.port, image(FIRST));
        let line = format!(
            "service create --quiet --no-resolve-image --name {NAME} --replicas {REPLICAS} \
             --publish {port}:4000 {SERVICE} {image}"
        );
        docker(&line.split_whitespace().collect::<Vec<_>>()).await.map(drop)
    }
}

impl Contestant for Swarm {
    /// The load of three hosts, at the one address of the service.
    fn apps(&self) -> Vec<(String, SocketAddr)> {
        (1..=REPLICAS).map(|number| (format!("n{number}"), (Ipv4Addr::LOCALHOST, self.port).into())).collect()
    }

    async fn upgrade(&self, version: &str) -> anyhow::Result<bool> {
        // Its exit code after a rollback differs between versions of Docker.
        try_docker(&["service", "update", "--quiet", "--no-resolve-image", "--image", &image(version), NAME])
            .await?;
        let state = docker(&["service", "inspect", "--format", "{{.UpdateStatus.State}}", NAME]).await?;
        Ok(state.trim() == "completed")
    }

    /// The load balancer hides the replicas, so the engine is asked.
    async fn instances(&self) -> anyhow::Result<Vec<Instance>> {
        let filter = format!("label=com.docker.swarm.service.name={NAME}");
        let containers = docker(&["ps", "--filter", &filter, "--format", "{{.Image}} {{.Status}}"]).await?;
        let instance = |line: &str| {
            let (version, status) = line.strip_prefix(&image(""))?.split_once(' ')?;
            let is_healthy = status.contains("(healthy)");
            (!status.contains("starting")).then(|| Instance { version: version.to_owned(), is_healthy })
        };
        let instances: Vec<_> = containers.lines().filter_map(instance).collect();
        ensure!(instances.len() == REPLICAS, "these containers run: {containers}");
        Ok(instances)
    }
}

fn image(version: &str) -> String {
    format!("{NAME}:{version}")
}

async fn try_docker(arguments: &[&str]) -> anyhow::Result<Output> {
    let mut command = Command::new("docker");
    command.arg(format!("--host=unix://{SOCKET}")).args(arguments).env_remove("DOCKER_CONTEXT");
    command.stdin(Stdio::null()).kill_on_drop(true).output().await.context("cannot run docker")
}

async fn docker(arguments: &[&str]) -> anyhow::Result<String> {
    let ended = try_docker(arguments).await?;
    let said = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success(), "docker {} failed: {}", arguments.join(" "), said.trim());
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}
