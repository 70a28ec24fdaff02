//! A cluster in which everything but the driver is real, and connections to the APIs of its daemons, without
//! a process for each call.

use super::benchmarks::Benchmarks;
use super::logs::{self, DaemonLogs};
use crate::artifacts::stub_release;
use crate::cluster::LocalCluster;
use anyhow::{Context as _, bail, ensure};
use relupd_proto::api::v1;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};
use v1::app_service_client::AppServiceClient;
use v1::plan_service_client::PlanServiceClient;
use v1::rollout_service_client::RolloutServiceClient;

/// All fake apps run this release. Its versions differ in nothing that matters here.
const RELEASE: &str = "bench";

/// Apps are rolled back and forth between these.
pub(super) const VERSIONS: [&str; 2] = ["0.1.0", "0.2.0"];

pub(super) struct FakeCluster {
    pub(super) cluster: LocalCluster,
    pub(super) logs: DaemonLogs,
    pub(super) apis: Vec<ApiClient>,
}

impl FakeCluster {
    pub(super) async fn start(bench: &Benchmarks, name: &str) -> anyhow::Result<Self> {
        let mut cluster = LocalCluster::prepare(&bench.directory.join(name), bench.binaries.clone(), 3)?;
        cluster.configure(logs::SETTINGS)?;
        cluster.form().await?;
        let apis =
            (0..3).map(|index| ApiClient::new(cluster.ctl(index).socket())).collect::<Result<_, _>>()?;
        let logs = DaemonLogs::of(&cluster);
        let fakes = Self { cluster, logs, apis };
        for version in VERSIONS {
            fakes.push(version).await?;
        }
        Ok(fakes)
    }

    pub(super) async fn push(&self, version: &str) -> anyhow::Result<()> {
        let archive = stub_release(self.cluster.directory(), RELEASE, version)?;
        self.cluster.ctl(0).run(&["release", "push", path_str(&archive)?]).await.map(drop)
    }

    /// Creates an app and installs its first version on every node.
    pub(super) async fn add_app(&mut self, name: &str, health: &str, bake: &str) -> anyhow::Result<()> {
        let path = self.apply(name, health, bake).await?;
        ensure!(path.is_file(), "no spec was written");
        self.roll(0, name, VERSIONS[0]).await?;
        Ok(())
    }

    /// Creates an app without installing anything.
    pub(super) async fn apply(&self, name: &str, health: &str, bake: &str) -> anyhow::Result<PathBuf> {
        let directory = self.cluster.directory();
        let path = directory.join(format!("{name}.toml"));
        let root = format!("{}/{{{{node.name}}}}/opt/{name}", directory.display());
        let spec = format!(
            "name = \"{name}\"\nrelease = \"{RELEASE}\"\ndriver = \"fake\"\nroot = \"{root}\"\n\n\
             [nodes]\nlabels = {{ role = \"web\" }}\n\n{health}\n\
             [upgrade]\ncanary = 1\nmax_in_flight = 1\nbake = \"{bake}\"\npermanent = \"at-end\"\n\
             on_failure = \"revert\"\n"
        );
        fs::write(&path, spec)?;
        self.cluster.ctl(0).run(&["app", "apply", path_str(&path)?]).await?;
        Ok(path)
    }

    /// Rolls an app through one node's API, and waits until the rollout has completed.
    pub(super) async fn roll(&mut self, by: usize, app: &str, version: &str) -> anyhow::Result<()> {
        self.logs.clear()?;
        let plan = self.apis[by].plan(app, version).await?;
        let id = self.apis[by].start(&plan).await?;
        let ended = self.logs.wait_for("a rollout ends", |entry| {
            entry.field("rollout") == id
                && (entry.decided("Complete") || entry.decided("Refuse") || entry.decided("Halt"))
        });
        let ended = ended.await?;
        ensure!(ended.decided("Complete"), "rollout {id} did not complete: {}", ended.field("decisions"));
        Ok(())
    }

    /// The leader, as this node sees it.
    pub(super) async fn leader(&self, asked: usize) -> anyhow::Result<usize> {
        let status = self.cluster.ctl(asked).status().await?;
        self.cluster.index_of(status.leader()?)
    }
}

pub(super) fn path_str(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

/// A daemon without a quorum may keep a caller waiting. Trying again is then more useful.
const PATIENCE: Duration = Duration::from_secs(10);

/// Connects on first use, and reconnects after a failure.
#[derive(Clone, Debug)]
pub(super) struct ApiClient(Channel);

impl ApiClient {
    pub(super) fn new(socket: &Path) -> anyhow::Result<Self> {
        let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display()));
        Ok(Self(endpoint.context("invalid socket path")?.connect_lazy()))
    }

    /// Returns the plan's id.
    pub(super) async fn plan(&self, app: &str, version: &str) -> anyhow::Result<String> {
        let request = v1::CreatePlanRequest {
            app: app.to_owned(),
            version: version.to_owned(),
            ..v1::CreatePlanRequest::default()
        };
        let answer = PlanServiceClient::new(self.0.clone()).create_plan(with_timeout(request)).await?;
        Ok(answer.into_inner().plan.context("the answer has no plan")?.id)
    }

    /// Returns the rollout's id.
    pub(super) async fn start(&self, plan: &str) -> anyhow::Result<String> {
        let request = v1::StartRolloutRequest { plan_id: plan.to_owned(), ..Default::default() };
        let answer = RolloutServiceClient::new(self.0.clone()).start_rollout(with_timeout(request)).await?;
        let rollout = answer.into_inner().rollout.context("the answer has no rollout")?;
        Ok(rollout.summary.context("the rollout has no summary")?.id)
    }

    /// Sends a small command that changes the state. Returns whether a quorum has accepted it.
    pub(super) async fn propose(&self, app: &str) -> anyhow::Result<bool> {
        let request = v1::StartAppRequest { name: app.to_owned(), without_lease: false };
        match AppServiceClient::new(self.0.clone()).start_app(with_timeout(request)).await {
            Ok(_) => Ok(true),
            Err(status) => match status.code() {
                Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => Ok(false),
                _ => bail!("{}: {}", status.code(), status.message()),
            },
        }
    }
}

fn with_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(PATIENCE);
    request
}
