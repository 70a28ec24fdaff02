//! What `make demo` shows: a hot deploy, a restart behind the proxy, and an automatic rollback, each under load.
//! Only the app's responses count as evidence, never relupd's reports.

use crate::excerpt;
use anyhow::{Context as _, bail, ensure};
use chaos_local::checkout::{Checkout, GREETING, SPEC};
use chaos_local::cluster::LocalCluster;
use chaos_local::files::copy;
use chaos_local::http;
use chaos_local::load::{LoadClient, LoadRecord};
use chaos_local::report::{Figure, RunReport, Show};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PROJECT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sample/demo");

/// A busy machine may be slow to respond, but must not lose a request.
const PATIENCE: Duration = Duration::from_secs(60);

/// The exit code of a deploy that was rolled back.
const ROLLED_BACK: i32 = 3;

/// A commit that changes one line, and the version in `mix.exs`.
struct Change {
    subject: &'static str,
    file: &'static str,
    /// The text before and after.
    text: [&'static str; 2],
    /// The version before and after.
    versions: [&'static str; 2],
}

const HOT: Change = Change {
    subject: "Welcome visitors",
    file: GREETING,
    text: ["\"Hello\"", "\"Welcome\""],
    versions: ["1.0.0", "1.1.0"],
};

const RESTART: Change = Change {
    subject: "Queue more connections",
    file: "lib/server.ex",
    text: ["backlog: 128", "backlog: 1024"],
    versions: ["1.1.0", "1.2.0"],
};

/// No node has this variable.
const BROKEN: Change = Change {
    subject: "Read the greeting from the environment",
    file: GREETING,
    text: ["\"Welcome\"", "System.fetch_env!(\"GREETING\")"],
    versions: ["1.2.0", "1.3.0"],
};

#[derive(Debug)]
pub(crate) struct Demo<'c> {
    cluster: &'c LocalCluster,
    checkout: Checkout,
    /// Each node's name, and the address of its proxy.
    proxies: Vec<(String, SocketAddr)>,
    show: Show,
}

impl<'c> Demo<'c> {
    /// Checks the project out. The cluster must be formed, with proxies.
    pub(crate) async fn prepare(cluster: &'c LocalCluster, show: Show) -> anyhow::Result<Self> {
        let (ctl, directory) = (cluster.ctl(0), cluster.directory());
        let mut checkout = Checkout::empty(&directory.join("developer"), ctl.program())?;
        checkout.socket = ctl.socket().to_owned();
        copy(Path::new(PROJECT), &checkout.directory).await?;
        checkout.edit(SPEC, "/opt/", &format!("{}/{{{{node.name}}}}/opt/", directory.display()))?;
        let ports = [cluster.another_app_port()?, cluster.another_app_port()?];
        checkout.edit(SPEC, "[20000, 20001]", &format!("{ports:?}"))?;
        checkout.shell("git init -q").await?;
        checkout.commit("Greet visitors").await?;
        Ok(Self { cluster, checkout, proxies: cluster.apps(), show })
    }

    #[must_use]
    pub(crate) fn project(&self) -> &Path {
        &self.checkout.directory
    }

    /// Fails at the first result that is not as promised.
    pub(crate) async fn play(&self, report: &mut RunReport) -> anyhow::Result<()> {
        self.install().await.context("in the first deploy")?;
        report.extend(self.deploy_hot().await.context("in the hot deploy")?);
        report.extend(self.restart().await.context("in the restart")?);
        report.extend(self.roll_back().await.context("in the rollback")?);
        Ok(())
    }

    async fn install(&self) -> anyhow::Result<()> {
        self.show.say("\nThree relupd daemons on this machine form a cluster. Each runs its own proxy.");
        self.show.say("The app is a small Elixir web server. The output of relupctl is shortened.\n");
        self.deploy("1.0.0", 0).await?;
        let page = self.expect_greeting("Hello!").await?;
        self.show.confirmed(&format!("every node responds through its proxy: {page}"));
        self.show.say("During each deploy below, a client sends 50 requests a second to every proxy, and never retries.");
        Ok(())
    }

    async fn deploy_hot(&self) -> anyhow::Result<Vec<Figure>> {
        self.show.heading("1. A hot deploy keeps state and connections");
        let mut stream = Stream::open(self.proxies[0].1).await?;
        let before = stream.line_with("Hello!").await?;
        let record = self.deploy_under_load(&HOT, 0).await?;
        let after = stream.line_with("Welcome!").await?;
        self.expect_greeting("Welcome!").await?;
        self.proxies.iter().try_for_each(|(node, _)| expect_versions(&record, node, &HOT.versions))?;
        self.expect_vms(&record, 1)?;
        self.expect_no_failure(&record)?;
        self.show.confirmed("no VM restarted, and the counters in memory lost no visit");
        self.show.confirmed(&format!("one open connection received {before:?}, and later {after:?}"));
        Ok(figures("hot_deploy", &record))
    }

    async fn restart(&self) -> anyhow::Result<Vec<Figure>> {
        self.show.heading("2. A change that needs a restart loses no request");
        let record = self.deploy_under_load(&RESTART, 0).await?;
        self.proxies.iter().try_for_each(|(node, _)| expect_versions(&record, node, &RESTART.versions))?;
        self.expect_vms(&record, 2)?;
        self.expect_no_failure(&record)?;
        self.show.confirmed("on every node, a new VM took over from the old one");
        Ok(figures("restart", &record))
    }

    async fn roll_back(&self) -> anyhow::Result<Vec<Figure>> {
        self.show.heading("3. A broken release is rolled back automatically");
        let record = self.deploy_under_load(&BROKEN, ROLLED_BACK).await?;
        let failures = record.failures();
        let nodes = BTreeSet::from_iter(failures.iter().map(|(node, _)| *node));
        let [canary] = Vec::from_iter(nodes.iter().copied())[..] else {
            bail!("requests should fail on one node, but failed on {nodes:?}")
        };
        ensure!(
            failures.iter().any(|(_, why)| why.contains("GREETING")),
            "the broken release never responded: {failures:?}"
        );
        // A request that spans the load may get the old greeting with the new version number.
        for (node, _) in self.proxies.iter().filter(|(node, _)| node != canary) {
            expect_versions(&record, node, &BROKEN.versions[..1])?;
        }
        self.expect_vms(&record, 1)?;
        let page = self.expect_greeting("Welcome!").await?;
        self.show.confirmed(&format!(
            "the client sent {} requests: {} failed on the canary, {canary}, and none on the other nodes",
            record.requests(),
            failures.len()
        ));
        self.show.confirmed(&format!(
            "every node serves the previous release, with the same VM and counter: {page}"
        ));
        Ok(figures("rollback", &record))
    }

    async fn deploy_under_load(&self, change: &Change, code: i32) -> anyhow::Result<LoadRecord> {
        let Change { subject, file, text: [old, new], versions: [previous, version] } = *change;
        let log = self.cluster.directory().join(format!("load-{version}.log"));
        let load = LoadClient::start_light(&self.proxies, &log, PATIENCE)?;
        self.checkout.edit(file, old, new)?;
        self.checkout.edit("mix.exs", previous, version)?;
        self.checkout.commit(subject).await?;
        self.show.say(&format!("Version {version} changes {file}: {old} becomes {new}"));
        let deployed = self.deploy(version, code).await;
        let record = load.stop().await?;
        deployed.map(|()| record)
    }

    /// Shows an excerpt of the output as it arrives, and logs all of it. relupctl must exit with `code`.
    async fn deploy(&self, version: &str, code: i32) -> anyhow::Result<()> {
        let path = self.cluster.directory().join(format!("deploy-{version}.log"));
        let mut log = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        self.show.prompt("hello", &["deploy", "--yes"]);
        // One pipe for stdout and stderr keeps the lines in order.
        let mut command = self.checkout.program(Path::new("sh"));
        command.args(["-c", r#"exec "$0" deploy --yes 2>&1"#]).arg(self.cluster.ctl(0).program());
        let mut child = command.stdout(Stdio::piped()).spawn().context("cannot start relupctl")?;
        let mut lines = BufReader::new(child.stdout.take().context("stdout is not piped")?).lines();
        while let Some(line) = lines.next_line().await? {
            writeln!(log, "{line}")?;
            if excerpt::includes(&line) {
                self.show.block(&line);
            }
        }
        let status = child.wait().await?;
        ensure!(
            status.code() == Some(code),
            "relupctl ended with {status} instead of {code}; its full output is in {}",
            path.display()
        );
        Ok(())
    }

    /// Requests the page through every proxy, and returns the last response.
    async fn expect_greeting(&self, greeting: &str) -> anyhow::Result<String> {
        let mut page = String::new();
        for (node, proxy) in &self.proxies {
            let response = http::get_within(*proxy, "/", PATIENCE).await?;
            ensure!(
                response.status == 200 && response.body.starts_with(greeting),
                "{node} responds {response:?}"
            );
            page = response.body;
        }
        Ok(page.trim_end().to_owned())
    }

    /// Expects responses from this many VMs for each node, and no gap in any VM's count.
    fn expect_vms(&self, record: &LoadRecord, vms: usize) -> anyhow::Result<()> {
        let ((found, lost), expected) = (record.vms_and_counters_lost(), vms * self.proxies.len());
        ensure!(found == expected, "{found} VMs responded, instead of {expected}");
        ensure!(lost == 0, "{lost} counts were lost or repeated");
        Ok(())
    }

    fn expect_no_failure(&self, record: &LoadRecord) -> anyhow::Result<()> {
        let (requests, failures) = (record.requests(), record.failures());
        if let Some((node, why)) = failures.first() {
            bail!("{} of {requests} requests failed, the first on {node}: {why}", failures.len());
        }
        self.show.confirmed(&format!("the client sent {requests} requests, and none failed"));
        Ok(())
    }
}

/// Expects successful responses from exactly these versions.
fn expect_versions(record: &LoadRecord, node: &str, versions: &[&str]) -> anyhow::Result<()> {
    let seen = record.versions(node);
    ensure!(seen == versions, "versions {seen:?} responded on {node}, instead of {versions:?}");
    Ok(())
}

fn figures(step: &str, record: &LoadRecord) -> Vec<Figure> {
    vec![
        Figure::counted(&format!("demo_{step}_requests"), record.requests()),
        Figure::counted(&format!("demo_{step}_failed_requests"), record.failures().len() as u64),
    ]
}

/// A streaming response. The proxy could keep an idle connection open across a restart, but a stream closes when the
/// app's process exits.
struct Stream(Lines<BufReader<TcpStream>>);

impl Stream {
    async fn open(proxy: SocketAddr) -> anyhow::Result<Self> {
        let mut socket = TcpStream::connect(proxy).await.context("cannot connect to the proxy")?;
        // With HTTP/1.0 the proxy does not split the body into chunks.
        socket.write_all(format!("GET /stream HTTP/1.0\r\nhost: {proxy}\r\n\r\n").as_bytes()).await?;
        Ok(Self(BufReader::new(socket).lines()))
    }

    async fn line_with(&mut self, text: &str) -> anyhow::Result<String> {
        let found = timeout(PATIENCE, self.read_until(text)).await;
        found.with_context(|| format!("the open connection did not receive {text:?} within {PATIENCE:?}"))?
    }

    async fn read_until(&mut self, text: &str) -> anyhow::Result<String> {
        while let Some(line) = self.0.next_line().await? {
            if line.contains(text) {
                return Ok(line);
            }
        }
        bail!("the connection was closed before it received {text:?}")
    }
}
