//! Checks that relupd exposes nothing to the public network, and that units restrict relupd and its apps.

use crate::cluster::APP;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::network::PORT;
use crate::hosts::rig::{APP_PORT, ContainerHosts, PUBLIC_PORT, sandbox};
use crate::report::Figure;
use crate::wait;
use anyhow::{Context as _, ensure};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A refusal takes microseconds here. No answer for this long means that the packet was dropped.
const PATIENCE: Duration = Duration::from_secs(1);

/// Until a program has begun to listen.
const LISTEN_PATIENCE: Duration = Duration::from_secs(20);

/// Parallel connection attempts.
const AT_ONCE: usize = 512;

/// Tries every port of every host from the public network. Only the app may answer.
pub(crate) async fn check_public_ports(hosts: &ContainerHosts) -> anyhow::Result<Figure> {
    let mut exposed = 0;
    for host in hosts.all() {
        let open = open_ports(host.public_address()).await?;
        let foreign = |port: &u16| ![PUBLIC_PORT, APP_PORT].contains(port);
        let found: Vec<u16> = open.into_iter().filter(foreign).collect();
        ensure!(found.is_empty(), "{} answers on its public address, on ports {found:?}", host.name());
        exposed += found.len() as u64;
        check_listeners(host).await?;
        check_firewall(host).await?;
    }
    check_distribution(hosts.all().first().context("a host")?).await?;
    Ok(Figure::exactly("ports_of_relupd_on_the_public_network", exposed, 0))
}

async fn open_ports(address: Ipv4Addr) -> anyhow::Result<Vec<u16>> {
    let mut open = Vec::new();
    let mut tries = JoinSet::new();
    let mut ports = 1..=u16::MAX;
    loop {
        while tries.len() < AT_ONCE
            && let Some(port) = ports.next()
        {
            tries.spawn(async move { (port, answers(SocketAddr::from((address, port))).await) });
        }
        match tries.join_next().await {
            None => break,
            Some(tried) => {
                let (port, answered) = tried?;
                open.extend(answered.then_some(port));
            }
        }
    }
    open.sort_unstable();
    Ok(open)
}

async fn answers(at: SocketAddr) -> bool {
    matches!(timeout(PATIENCE, TcpStream::connect(at)).await, Ok(Ok(_)))
}

async fn wait_until_answers(at: SocketAddr) -> anyhow::Result<()> {
    wait::until(&format!("{at} answers"), LISTEN_PATIENCE, async || Ok(answers(at).await.then_some(()))).await
}

/// An unanswered datagram proves nothing, so this reads the host's own list of sockets.
async fn check_listeners(host: &ContainerHost) -> anyhow::Result<()> {
    let list = host.run(&["ss", "--no-header", "--listening", "--udp", "--tcp", "--numeric"]).await?;
    let cluster = SocketAddr::from((host.cluster_address(), PORT)).to_string();
    let mut seen = 0;
    for local in list.lines().filter_map(|line| line.split_whitespace().nth(4)) {
        let is_app = local.ends_with(&format!(":{APP_PORT}"));
        let is_local = local.starts_with("127.") || local.starts_with("[::1]");
        ensure!(is_app || is_local || local == cluster, "{} listens on {local}", host.name());
        seen += u32::from(local == cluster);
    }
    ensure!(
        seen == 2,
        "{} listens on {cluster} {seen} times, instead of once each for UDP and TCP",
        host.name()
    );
    Ok(())
}

/// The apps of these hosts use neither EPMD nor distribution, so this opens their ports, on all addresses, as
/// they do by default.
async fn check_distribution(host: &ContainerHost) -> anyhow::Result<()> {
    let ports = [4369, 9100, 9109];
    let listens = ports.map(|port| format!("--listen=0.0.0.0:{port}"));
    let mut command =
        vec!["systemd-run", "--quiet", "--unit=distribution", "systemd-socket-activate", "--accept"];
    command.extend(listens.iter().map(String::as_str).chain(["/bin/cat"]));
    host.run(&command).await?;
    for port in ports {
        let inside = SocketAddr::from((host.cluster_address(), port));
        wait_until_answers(inside).await?;
        let outside = SocketAddr::from((host.public_address(), port));
        ensure!(!answers(outside).await, "{} answers at {outside} on the public network", host.name());
    }
    host.run(&["systemctl", "stop", "distribution"]).await.map(drop)
}

/// A host accepts packets for any of its addresses on any interface, so a client on the public network can
/// send to the cluster address. The firewall must stop that.
async fn check_firewall(host: &ContainerHost) -> anyhow::Result<()> {
    let (cluster, public) = (host.cluster_address(), host.public_address());
    let inside = SocketAddr::from((cluster, PORT));
    wait_until_answers(inside).await?;
    let route = [&format!("{cluster}/32"), "via", &public.to_string()];
    sandbox::run_tool("ip", &[&["route", "add"], &route[..]].concat())
        .context("cannot route around the firewall")?;
    let round = answers(inside).await;
    sandbox::run_tool("ip", &[&["route", "delete"], &route[..]].concat())?;
    ensure!(!round, "{} can be reached at {inside} from the public network", host.name());
    Ok(())
}

/// A unit of systemd, which runs on every host.
const ANOTHER_UNIT: &str = "systemd-journald.service";

/// An app that the daemon would have to start itself.
const CHILD: &str = r#"name = "child"
release = "APP"
root = "/opt/child"

[nodes]
labels = { role = "web" }

[service]
kind = "child"

[[health.check]]
name = "alive"
tcp = "{{node.address}}:4200"
"#;

/// Tries on one host, as relupd and as the app, what their units must not allow.
pub(crate) async fn check_privileges(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let host = hosts.all().first().context("a host")?;
    for verb in ["stop", "restart"] {
        let ended = systemctl_as_relupd(host, verb, ANOTHER_UNIT).await?;
        ensure!(ended != 0, "relupd may {verb} {ANOTHER_UNIT}");
    }
    ensure!(host.unit(ANOTHER_UNIT, "ActiveState").await? == "active", "{ANOTHER_UNIT} was stopped");
    // Shows that the refusals above had no other reason.
    let app = format!("relupd-app@{APP}.service");
    ensure!(systemctl_as_relupd(host, "start", &app).await? == 0, "relupd may not start {app}");

    let file = format!("/opt/{APP}/releases/written-by-the-app");
    let written = host.try_run(&["runuser", "--user", APP, "--", "touch", &file]).await?;
    ensure!(written.code != 0, "the app's user may write {file}");
    let unit = host.unit(&app, "User").await?;
    ensure!(unit == APP, "the app runs as {unit:?}");
    check_child_refused(hosts).await
}

/// An app started by the daemon would run in its sandbox, as its user, and end with it. So it must be
/// refused.
async fn check_child_refused(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let path = hosts.directory().join("child.toml");
    fs::write(&path, CHILD.replace("APP", APP))?;
    let ctl = hosts.ctl(0)?;
    ctl.run(&["app", "apply", &path.to_string_lossy()]).await?;
    let rollout = ctl.roll("child", "0.1.0").await?.summary;
    let has_remedy = rollout.reason.contains("relupctl app setup child");
    ensure!(
        rollout.phase == "refused" && has_remedy,
        "an app with a child service is {}: {}",
        rollout.phase,
        rollout.reason
    );
    Ok(())
}

/// Returns the exit code.
async fn systemctl_as_relupd(host: &ContainerHost, verb: &str, unit: &str) -> anyhow::Result<i32> {
    let asked = ["runuser", "--user", "relupd", "--", "systemctl", "--no-ask-password", verb, unit];
    Ok(host.try_run(&asked).await?.code)
}
