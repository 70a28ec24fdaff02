//! The sample app behind the proxy, with `shop_http.erl` as its web server.

use crate::support::{TestCluster, quick};
use chaos_tests::cluster::{APP, ProxyConfig, SpecConfig};
use chaos_tests::crash::FailPoints;
use chaos_tests::ctl::RolloutJson;
use chaos_tests::load::{Connections, LoadClient, LoadRecord};
use chaos_tests::proxy::LocalProxy;
use chaos_tests::wait;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub(super) const PATIENCE: Duration = Duration::from_secs(120);

pub(super) const DOMAIN: &str = "shop.example.com";

/// The `priv/static/503.html` of every release.
pub(super) const OWN_PAGE: &str = "<h1>The shop is closed</h1>\n";

const SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/proxy/shop_http.erl");

const ORDER_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Shop {
    pub(super) test: TestCluster,
    pub(super) proxy: LocalProxy,
    pub(super) points: FailPoints,
    ports: [u16; 2],
}

impl Shop {
    /// Runs 0.1.0, with these lines of `[proxy]`. A hold after a crash lasts about 15 seconds.
    pub(super) async fn installed(lines: &'static str) -> Self {
        Self::on_hosts(1, lines).await
    }

    /// Like [`Self::installed`]. Clients use the proxy of the first host.
    pub(super) async fn on_hosts(hosts: u8, lines: &'static str) -> Self {
        let mut test = TestCluster::prepared(hosts).await;
        let points = FailPoints::new(&test.path().join("points")).unwrap();
        let (name, value) = points.variable();
        test.cluster.set_environment(&name, &value);
        test.cluster.enable_proxies().unwrap();
        test.cluster.form().await.unwrap();
        let ports = [(); 2].map(|()| test.cluster.another_app_port().unwrap());
        let shop = Self { proxy: test.cluster.proxy(0), test, points, ports };
        shop.push("0.1.0", "healthy").await;
        shop.test.apply(&shop.spec(false, lines)).await;
        shop.roll("0.1.0", "completed").await;
        shop.wait_for_status(DOMAIN, "/info", 200).await;
        shop
    }

    /// Without a grace period, an unhealthy release fails at once.
    pub(super) fn spec(&self, overlaps: bool, lines: &'static str) -> SpecConfig {
        let proxy = Some(ProxyConfig { ports: self.ports, overlaps, lines });
        SpecConfig { proxy, start_grace: Duration::ZERO, ..quick() }
    }

    /// `shop_http.erl` lists the behaviours.
    pub(super) async fn push(&self, version: &str, behaviour: &str) {
        let tree = tempfile::tempdir().unwrap();
        let app = tree.path().join(format!("lib/shop-{version}"));
        run(Command::new("tar").arg("-xf").arg(self.test.samples.archive(version)).current_dir(&tree));
        let define = format!("-DBEHAVIOUR={behaviour}");
        run(Command::new("erlc").args([define.as_str(), SERVER]).current_dir(app.join("ebin")));
        fs::create_dir_all(app.join("priv/static")).unwrap();
        fs::write(app.join("priv/static/503.html"), OWN_PAGE).unwrap();
        self.test.ctl().run(&["release", "push", &tree.path().to_string_lossy()]).await.unwrap();
    }

    /// Loads code that belongs to no release, and waits until a new VM serves alone.
    pub(super) async fn patch_and_repair(&self) {
        let flags = ["-DBEHAVIOUR=healthy", "+export_all", SERVER];
        run(Command::new("erlc").args(flags).current_dir(self.test.path()));
        let starts = || fs::read_to_string(self.test.path().join("starts")).unwrap();
        let before = starts();
        self.wait_for_status(DOMAIN, "/patch", 200).await;
        let is_repaired = async || {
            let ended = before.lines().next_back().and_then(|line| line.split(' ').next()).unwrap();
            Ok((starts() != before && fs::read_link(format!("/proc/{ended}/exe")).is_err()).then_some(()))
        };
        wait::until("another VM has replaced the patched one", PATIENCE, is_repaired).await.unwrap();
        self.test.wait_until_healthy(0).await.unwrap();
        self.wait_until_forwarding().await;
    }

    /// Expects that the rollout ends in this phase.
    pub(super) async fn roll(&self, version: &str, phase: &str) -> RolloutJson {
        let rolled = self.test.ctl().roll(APP, version).await.unwrap();
        assert_eq!(rolled.summary.phase, phase, "{version}: {}", rolled.summary.reason);
        rolled
    }

    /// Returns the body.
    pub(super) async fn wait_for_status(&self, domain: &str, path: &str, status: u16) -> String {
        let responds = async || {
            let response = self.proxy.get(domain, path, "").await?;
            anyhow::ensure!(response.status == status, "{response:?}");
            Ok(Some(response.body))
        };
        wait::until(&format!("{domain}{path} responds with {status}"), PATIENCE, responds).await.unwrap()
    }

    pub(super) async fn wait_until_forwarding(&self) {
        let forwards = async || self.proxy.expect_forwarding(APP).await.map(Some);
        wait::until("the proxy forwards requests", PATIENCE, forwards).await.unwrap();
    }

    /// How many other VMs were running when the newest one started.
    pub(super) fn vms_at_last_start(&self) -> u32 {
        let starts = fs::read_to_string(self.test.path().join("starts")).unwrap();
        starts.split_whitespace().next_back().unwrap().parse().unwrap()
    }

    pub(super) fn load(&self) -> LoadClient {
        let log = self.test.path().join("load.log");
        LoadClient::start_even(&self.test.cluster.apps(), &log, Connections::KeptAlive).unwrap()
    }

    /// Sends orders until it is told to stop. The task returns their bodies.
    pub(super) fn posts(&self) -> (watch::Sender<bool>, JoinHandle<String>) {
        let (stop, stopped) = watch::channel(false);
        (stop, tokio::spawn(order(self.proxy.clone(), stopped)))
    }

    pub(super) fn clients(&self) -> Clients {
        let (stop, posts) = self.posts();
        Clients { gets: self.load(), posts, stop, orders: self.test.path().join("orders") }
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// GETs on connections that are kept alive, and POSTs on new ones. Neither is ever retried.
pub(super) struct Clients {
    gets: LoadClient,
    posts: JoinHandle<String>,
    stop: watch::Sender<bool>,
    orders: PathBuf,
}

impl Clients {
    /// Expects that the app has got every request exactly once.
    pub(super) async fn expect_no_loss(self) -> LoadRecord {
        self.stop.send_replace(true);
        let (sent, record) = (self.posts.await.unwrap(), self.gets.stop().await.unwrap());
        assert_eq!((record.failures(), record.counters_lost()), (Vec::new(), 0));
        assert_eq!(fs::read_to_string(&self.orders).unwrap(), sent);
        record
    }
}

/// Returns the bodies that it has sent.
async fn order(proxy: LocalProxy, stopped: watch::Receiver<bool>) -> String {
    let mut sent = Vec::new();
    while !*stopped.borrow() {
        let body = format!("{}\n", sent.len());
        let response = proxy.post(DOMAIN, "/orders", &body).await.unwrap();
        assert_eq!(response.status, 200, "order {body}: {}", response.body);
        sent.push(body);
        tokio::time::sleep(ORDER_INTERVAL).await;
    }
    sent.concat()
}
