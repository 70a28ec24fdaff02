//! Restarts without a gap on real hosts: by a socket on port 80, then by a redirect of it.

use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{ContainerHosts, PUBLIC_PORT, checks, install};
use crate::load::{Connections, LoadRecord};
use crate::overlap::{Overlapping, UNHEALTHY, VERSIONS};
use crate::report::{Figure, Show};
use crate::{http, wait};
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const PATIENCE: Duration = Duration::from_secs(60);

const PORTS: &str = "4001,4002";

/// Requests of each host in a second.
const RATE: u64 = 200;

/// Where the release of the other VM is.
const OTHER: &str = "/opt/other";
const START: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compare/start.sh");

/// On fresh hosts, two at least. Each way to listen is rolled up and back until it has had half of `requests`.
pub async fn play(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    requests: u64,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    hosts.form().await?;
    for version in VERSIONS.iter().chain([&UNHEALTHY]) {
        hosts.ctl(0)?.run(&["release", "push", &samples.archive(version).to_string_lossy()]).await?;
    }
    for host in hosts.all() {
        host.copy(&samples.archive(VERSIONS[0]), "/opt/other.tar.gz")?;
        host.copy(Path::new(START), "/opt/other.sh")?;
        host.run(&["sh", "-ec", &format!("mkdir {OTHER}; tar -xzf /opt/other.tar.gz -C {OTHER}")]).await?;
    }
    let (mut asked, mut lost, mut lost_back, mut ratios) = (0, 0, 0, Vec::new());
    for (by, connections) in [("socket", Connections::KeptAlive), ("redirect", Connections::New)] {
        install(hosts, by).await?;
        let log = hosts.directory().join(format!("{by}.log"));
        let app = Overlapping { ctl: hosts.ctl(0)?, apps: hosts.apps(), connections, log };
        let (record, control) = measure(hosts, &app, requests / 2).await?;
        let ratio = record.latency_p99().div_duration_f64(control);
        hosts.all()[1].write(&install::unhealthy_file(), "")?;
        let back = app.rollback().await?;
        checks::lift_quarantines(hosts).await?;
        let failures = [record.failures(), back.failures()];
        show.confirmed(&format!(
            "by {by}: {} requests up and back, p99 {:.1?}, and {control:.1?} beside other VMs; failed: {failures:?}",
            record.requests(),
            record.latency_p99()
        ));
        ratios.push((format!("_by_{by}"), ratio));
        asked += record.requests();
        (lost, lost_back) = (lost + failures[0].len() as u64, lost_back + failures[1].len() as u64);
        if by == "redirect" {
            survives_a_firewall_reload(hosts).await?;
        } else {
            // The app holds the capability for its low port, which hides it from less privileged processes.
            let audit = hosts.ctl(0)?.try_run(&["audit", APP]).await?;
            ensure!(audit.code == 0, "{audit:?}");
        }
        survive(hosts).await?;
        show.confirmed(&format!(
            "by {by}: slot b survives a crash and a firewall reload, and the host boots into slot a"
        ));
    }
    redirects_only_as_allowed(&hosts.all()[0]).await?;
    show.confirmed("the redirect unit accepts only the ports that root has allowed");
    let mut figures = vec![
        Figure::at_least("overlap_requests", asked, requests),
        Figure::exactly("overlap_requests_lost", lost, 0),
        Figure::exactly("way_back_requests_lost", lost_back, 0),
    ];
    // A short run has too few requests for a 99th percentile.
    if requests > 0 {
        ratios.push((String::new(), ratios.iter().map(|(_, ratio)| *ratio).fold(0.0, f64::max)));
        for (by, ratio) in ratios {
            figures.push(Figure::measured(&format!("overlap_p99_latency_ratio{by}"), ratio, "times"));
        }
    }
    Ok(figures)
}

/// The commands of the manual. The new `[listen]` takes effect with an ordinary restart.
async fn install(hosts: &ContainerHosts, by: &str) -> anyhow::Result<()> {
    let address = format!("0.0.0.0:{PUBLIC_PORT}");
    for host in hosts.all() {
        let redirect: &[&str] = if by == "redirect" { &["--redirect-to", PORTS] } else { &[] };
        host.run(&[&["relupctl", "app", "setup", APP, "--listen", &address], redirect].concat()).await?;
    }
    hosts.apply(&spec(&address, by)).await?;
    let rolled = hosts.ctl(0)?.roll(APP, VERSIONS[0]).await?.summary;
    ensure!(rolled.phase == "completed", "by {by}: {}", rolled.reason);
    checks::wait_until_serving(hosts, VERSIONS[0]).await
}

fn spec(address: &str, by: &str) -> String {
    let unhealthy = install::unhealthy_file();
    format!(
        r#"name = "{APP}"
root = "/opt/{APP}"
user = "{APP}"
service = {{ kind = "systemd", stop_grace = "5s" }}
listen = {{ address = "{address}", by = "{by}", ports = [{PORTS}] }}
environment = {{ LISTEN_IP = "0.0.0.0", PORT = "{{{{app.port}}}}", SHOP_SICK_FILE = "{unhealthy}" }}

[health]
interval = "300ms"
start_grace = "0s"
check = [{{ name = "ready", http = "http://127.0.0.1:{{{{app.port}}}}/health", timeout = "20s" }}]

[upgrade]
restart = "overlap"
bake = "1s"
"#
    )
}

/// Returns the requests during the rollouts, and the 99th percentile of latency while unrelated VMs boot just as often.
async fn measure(
    hosts: &ContainerHosts,
    app: &Overlapping,
    requests: u64,
) -> anyhow::Result<(LoadRecord, Duration)> {
    let (load, began) = (app.load()?, monotonic());
    // A client that waits for an answer asks less often.
    let enough = Duration::from_secs(requests * 21 / 20 / (RATE * app.apps.len() as u64));
    let mut boots = 0;
    while boots == 0 || monotonic().since(began) < enough {
        app.up_and_back().await?;
        boots += 2 * app.apps.len();
    }
    let mut turns = tokio::time::interval(monotonic().since(began) / u32::try_from(boots)?);
    let record = load.stop().await?;

    let load = app.load()?;
    turns.reset_immediately();
    // A run that measures nothing only shows that this works.
    for host in hosts.all().iter().cycle().take(if requests == 0 { 1 } else { boots }) {
        turns.tick().await;
        host.run(&[
            "env",
            "PORT=0",
            "LISTEN_IP=127.0.0.1",
            "ERL_FLAGS=-s erlang halt",
            "/opt/other.sh",
            OTHER,
        ])
        .await?;
    }
    Ok((record, load.stop().await?.latency_p99()))
}

/// Injects faults on the last host while its app runs in slot b.
async fn survive(hosts: &mut ContainerHosts) -> anyhow::Result<()> {
    let (last, [a, b]) =
        (hosts.all().len() - 1, ["relupd-app", "relupd-app-b"].map(|unit| format!("{unit}@{APP}")));
    let is_active =
        async |host: &ContainerHost, unit| anyhow::Ok(host.unit(unit, "ActiveState").await? == "active");
    let host = &hosts.all()[last];
    if is_active(host, &a).await? {
        hosts.ctl(0)?.roll_by(&["app", "restart", APP, "--node", host.name()]).await?;
    }
    ensure!(is_active(host, &b).await? && !is_active(host, &a).await?, "slot b is not the only active one");
    host.write(&format!("/etc/systemd/system/{a}.service.d/override.conf"), "[Service]\nTasksMax=4321\n")?;
    host.run(&["systemctl", "daemon-reload"]).await?;
    ensure!(host.unit(&b, "TasksMax").await? == "4321", "slot b lacks the override of the app's unit");
    // As an administrator would, out of habit.
    host.run(&["systemctl", "restart", &a]).await?;
    wait::until("slot a has exited", PATIENCE, async || Ok((!is_active(host, &a).await?).then_some(())))
        .await?;
    ensure!(host.journal(&a).await.contains("runs in slot b"), "slot a does not log why it exits");

    let (before, _) = hosts.app_info(last).await?;
    host.run(&["systemctl", "kill", "--signal=KILL", "--kill-whom=main", &b]).await?;
    let is_back = async || Ok(hosts.app_info(last).await.ok().filter(|(now, _)| now.boot != before.boot));
    wait::until("slot b is back", PATIENCE, is_back).await?;

    host.run(&["nft", "flush", "ruleset"]).await?;
    wait::until("clients get through again", PATIENCE, async || Ok(hosts.app_info(last).await.ok())).await?;

    let host = hosts.host_mut(last);
    host.run(&["systemctl", "mask", "--quiet", "relupd"]).await?;
    host.cut_power();
    host.power_on()?;
    host.wait_until_booted().await?;
    wait::until("the app answers without a daemon", PATIENCE, async || Ok(hosts.app_info(last).await.ok()))
        .await?;
    let host = &hosts.all()[last];
    ensure!(is_active(host, &a).await? && !is_active(host, &b).await?, "slot a is not the only active one");
    host.run(&["systemctl", "stop", &a]).await?;
    let refused =
        http::get(hosts.apps()[last].1, "/info").await.err().context("it answers without an instance")?;
    ensure!(http::is_refused(&refused), "a client is not refused: {refused:#}");
    host.run(&["systemctl", "unmask", "--quiet", "relupd"]).await?;
    host.run(&["systemctl", "start", "relupd"]).await?;
    hosts.wait_until_settled().await?;
    checks::wait_until_serving(hosts, VERSIONS[0]).await
}

/// With the daemon frozen, so that it cannot restore the rule.
async fn survives_a_firewall_reload(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let (host, address) = (&hosts.all()[0], hosts.apps()[0].1);
    let mut open = TcpStream::connect(address).await?;
    open.write_all(b"GET /info HTTP/1.1\r\n").await?;
    host.run(&["systemctl", "kill", "--signal=STOP", "--kill-whom=main", "relupd"]).await?;
    for _ in 0..10 {
        host.run(&["nft", "--file", "/etc/nftables.conf"]).await?;
        http::get(address, "/info").await.context("a new connection after a reload")?;
        open.write_all(b"X-Reloaded: yes\r\n").await?;
    }
    host.run(&["systemctl", "kill", "--signal=CONT", "--kill-whom=main", "relupd"]).await?;
    open.write_all(b"\r\n").await?;
    let mut status = [0; 12];
    tokio::time::timeout(PATIENCE, open.read_exact(&mut status)).await?.context("the open connection")?;
    ensure!(status.ends_with(b"200"), "the open connection got {}", String::from_utf8_lossy(&status));

    hosts.wait_until_settled().await?;
    let audit = async || host.try_run(&["relupctl", "audit", APP, "--output", "json"]).await;
    let clean = audit().await?;
    ensure!(clean.stdout.contains("findings") && !clean.stdout.contains("redirect"), "{clean:?}");
    host.run(&["nft", "add rule inet filter input ct status dnat accept"]).await?;
    let open = audit().await?;
    ensure!(open.code == 3 && open.stdout.contains("open-redirect"), "audit misses the open rule: {open:?}");
    Ok(())
}

async fn redirects_only_as_allowed(host: &ContainerHost) -> anyhow::Result<()> {
    let rules = async || host.run(&["nft", "list", "table", "inet", &format!("relupd-app-{APP}")]).await;
    let before = rules().await?;
    let redirect_request = format!("echo -n 0.0.0.0:{PUBLIC_PORT} 22 22 >/var/lib/relupd/{APP}.redirect");
    host.run(&["sh", "-c", &redirect_request]).await?;
    let step = host.try_run(&["systemctl", "restart", &format!("relupd-redirect@{APP}")]).await?;
    ensure!(step.code != 0 && rules().await? == before, "a request for port 22 has changed the rules");
    Ok(())
}
