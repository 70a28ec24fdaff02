//! One of the apps on three nodes of its own, and the checkout from which it is deployed.

use super::method::Method;
use crate::artifacts::{self, Binaries, CLUSTERED_SOURCES};
use crate::checkout::{Checkout, SPEC};
use crate::cluster::LocalCluster;
use crate::ctl::{Ctl, RolloutJson};
use crate::http::{self, HttpResponse};
use crate::report::Show;
use crate::wait;
use crate::witness::ProcessId;
use anyhow::{Context as _, ensure};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// Longer than a restart of all nodes.
pub(super) const PATIENCE: Duration = Duration::from_secs(180);

/// What all clusters of a run share.
#[derive(Clone, Debug)]
pub struct Setting {
    pub directory: PathBuf,
    pub binaries: Binaries,
    pub show: Show,
}

pub(super) struct ClusteredApp {
    pub(super) name: &'static str,
    pub(super) checkout: Checkout,
    pub(super) ctl: Ctl,
    pub(super) nodes: Vec<Node>,
    /// The ports of the VMs' connections with each other.
    pub(super) distribution: [u16; 2],
    /// The port of the service that `chat` gets its quotes from.
    pub(super) quotes: u16,
    edition: u32,
    cluster: LocalCluster,
}

/// Reaches the instance of one node without its proxy, which would forward to another node.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) proxy: SocketAddr,
    slots: [SocketAddr; 2],
}

/// The result of a command that starts a rollout.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) code: i32,
    pub(super) output: String,
}

impl Node {
    pub(super) async fn get(&self, path: &str) -> anyhow::Result<HttpResponse> {
        match http::get(self.slots[0], path).await {
            Err(error) if http::is_refused(&error) => http::get(self.slots[1], path).await,
            answer => answer,
        }
    }

    pub(super) async fn succeeds(&self, path: &str) -> bool {
        self.get(path).await.is_ok_and(|answer| answer.status == 200)
    }

    pub(super) async fn vm(&self) -> anyhow::Result<ProcessId> {
        ProcessId::of(self.get("/vm").await?.body.parse()?).context("the VM has exited")
    }
}

impl ClusteredApp {
    /// Forms a cluster in the subdirectory `place`, and deploys the app for the first time.
    pub(super) async fn install(setting: &Setting, place: &str, name: &'static str) -> anyhow::Result<Self> {
        let mut cluster = LocalCluster::prepare(&setting.directory.join(place), setting.binaries.clone(), 3)?;
        cluster.enable_proxies()?;
        cluster.form().await?;
        let ctl = cluster.ctl(0);
        let mut checkout = Checkout::empty(&cluster.directory().join("developer"), ctl.program())?;
        checkout.socket = ctl.socket().to_owned();
        let ports = [cluster.another_app_port()?, cluster.another_app_port()?];
        let node = |(name, proxy): (String, SocketAddr)| {
            let address: IpAddr = proxy.ip();
            Node { name, proxy, slots: ports.map(|port| SocketAddr::new(address, port)) }
        };
        let first_of_distribution = cluster.another_app_port()?;
        // The second slot takes the next port, which nothing else may get.
        let _reserved = cluster.another_app_port()?;
        let app = Self {
            name,
            checkout,
            ctl,
            nodes: cluster.apps().into_iter().map(node).collect(),
            distribution: [first_of_distribution, first_of_distribution + 1],
            quotes: cluster.another_app_port()?,
            edition: 0,
            cluster,
        };
        app.check_out().await?;
        app.checkout.expect(0, "init").await?;
        app.fit_spec_to_loopback(ports)?;
        app.checkout.commit("Add a spec").await?;
        app.checkout.expect(0, "deploy --yes").await?;
        app.wait_until_healthy().await?;
        Ok(app)
    }

    async fn check_out(&self) -> anyhow::Result<()> {
        let libraries = artifacts::clustering_libraries().await?;
        let sources = format!("'{CLUSTERED_SOURCES}/common/.' '{CLUSTERED_SOURCES}/{}/.'", self.name);
        self.checkout
            .shell(&format!("cp -r {sources} '{}' .; git init -q", libraries.display()))
            .await
            .map(drop)
    }

    /// The three nodes share a machine, so each needs its own address and root. The gates, the bakes and the health checks stay as they are.
    fn fit_spec_to_loopback(&self, ports: [u16; 2]) -> anyhow::Result<()> {
        let directory = self.cluster.directory().display();
        self.checkout.edit(SPEC, "127.0.0.1", "{{node.address}}")?;
        // Messages arrive while a VM boots, which would make their handlers start-up code and rule out a hot deploy.
        // So would a member of Ra that is still starting when the record of a slow boot ends.
        self.checkout.set_keys(&format!(
            "root = '{directory}/{{{{node.name}}}}/opt/{}'
             environment = {{ LISTEN_IP = '{{{{node.address}}}}', QUOTES = '{}', TABLE = '{directory}/table' }}
             proxy.ports = {ports:?}
             distribution.port = {}
             upgrade.safe_modules = ['Chat.Message', 'Chat.Presence', 'Chat.Stock', 'Chat.Topic', 'Chat.User', 'Tally.Router', 'ra_server_proc']",
            self.name, self.quotes, self.distribution[0]
        ))
    }

    /// Changes the text of the front page, so that the next build is a new release.
    pub(super) fn next_edition(&mut self) -> anyhow::Result<()> {
        let path = self.checkout.directory.join("lib/router.ex");
        let text = fs::read_to_string(&path)?;
        let (_, rest) = text.split_once("\"Edition ").context("the router has no edition")?;
        let (current, _) = rest.split_once('"').context("the edition does not end")?;
        self.edition += 1;
        self.checkout.edit(
            "lib/router.ex",
            &format!("Edition {current}"),
            &format!("Edition {}", self.edition),
        )
    }

    /// Commits the checkout, and deploys it.
    pub(super) async fn deploy(&self, method: Method) -> anyhow::Result<Ended> {
        self.checkout.commit("Change the app").await?;
        self.run(&format!("deploy --yes --{method}")).await
    }

    /// Takes back the commit of the last deploy.
    pub(super) async fn undo_commit(&self) -> anyhow::Result<()> {
        self.checkout.shell("git reset -q --hard HEAD~").await.map(drop)
    }

    /// Runs relupctl in the checkout, and logs its output.
    pub(super) async fn run(&self, arguments: &str) -> anyhow::Result<Ended> {
        let ended = self.checkout.command(arguments).output().await?;
        let output = String::from_utf8_lossy(&[ended.stderr, ended.stdout].concat()).into_owned();
        let log = self.cluster.directory().join("commands.log");
        let earlier = fs::read_to_string(&log).unwrap_or_default();
        fs::write(log, format!("{earlier}$ relupctl {arguments}\n{output}\n"))?;
        Ok(Ended { code: ended.status.code().context("relupctl was killed")?, output })
    }

    pub(super) async fn last_rollout(&self) -> anyhow::Result<RolloutJson> {
        self.ctl.rollout(self.name).await
    }

    /// Waits for a rollout after the one with the id `previous`.
    pub(super) async fn wait_until_canary_bakes(&self, previous: &str) -> anyhow::Result<()> {
        wait::until("the canary bakes", PATIENCE, async || {
            let rollout = self.last_rollout().await?;
            let bakes = rollout.nodes.iter().any(|node| node.step == "baking");
            Ok((rollout.summary.id != previous && bakes).then_some(()))
        })
        .await
    }

    pub(super) async fn wait_until_healthy(&self) -> anyhow::Result<()> {
        wait::until(&format!("{} is healthy on all nodes", self.name), PATIENCE, async || {
            ensure!(self.last_rollout().await?.summary.is_over(), "a catch-up is in progress");
            let status = self.ctl.status().await?;
            for node in &self.nodes {
                ensure!(node.succeeds("/health").await, "{} fails its health check", node.name);
                ensure!(
                    status.instance(&node.name, self.name)?.health == "healthy",
                    "{} is unhealthy",
                    node.name
                );
            }
            Ok(Some(()))
        })
        .await
    }
}

impl Ended {
    /// Fails unless the command has exited with `code`, and has printed each of the `parts`.
    pub(super) fn expect(&self, code: i32, parts: &[&str]) -> anyhow::Result<()> {
        ensure!(self.code == code, "relupctl exited with {} instead of {code}:\n{}", self.code, self.output);
        for part in parts {
            ensure!(self.output.contains(part), "relupctl did not print {part:?}:\n{}", self.output);
        }
        Ok(())
    }
}
