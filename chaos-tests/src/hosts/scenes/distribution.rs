//! Erlang clusters on real hosts: from plain distribution to TLS, through faults, and against unauthorized clients. No
//! firewall helps.

use crate::choir::{Choir, PATIENCE, let_in};
use crate::hosts::rig::faults::HostFault;
use crate::hosts::rig::host::ContainerHost;
use crate::hosts::rig::{ContainerHosts, install, ipv6, network};
use crate::limit::{BootTime, WaitLimit};
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::ensure;
use relupd_sys::clock::monotonic;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

/// Samples of each figure.
const ROUNDS: usize = 5;

const CONNECTED: WaitLimit = WaitLimit::new(Duration::from_millis(500), 1);

/// This includes the start of the unit, and the boot of the app.
const BACK: WaitLimit = WaitLimit::new(Duration::from_secs(1), 12);

/// Those of epmd and of both apps, with the reserved ones.
const PORTS: [u16; 5] = [4369, 7410, 7411, 7412, 7413];

const SHORT_LIVED: &str = "mode = \"tls\"\ncertificate_lifetime = \"60s\"";

/// On three fresh hosts. With `is_ipv6` the cluster's network has such addresses.
pub async fn play(
    hosts: &mut ContainerHosts,
    archives: &Path,
    is_ipv6: bool,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    ipv6::add_to(hosts).await?;
    let configuration = |host: &ContainerHost| {
        let (text, address) = (install::configuration(host), host.cluster_address());
        if is_ipv6 {
            text.replace(&address.to_string(), &format!("[{}]", network::ipv6_of(address)))
        } else {
            text
        }
    };
    hosts.form_with(&configuration).await?;
    let (choir, mut figures) = close(hosts, archives, show).await?;
    let radio = set_up(hosts, "radio", 4002).await?;
    radio.prepare(archives, SHORT_LIVED).await?;
    radio.roll(Some("1.0.0")).await?;
    for app in [&choir, &radio] {
        app.roll_around().await?;
    }
    show.confirmed(
        "an Erlang and an Elixir app went up and back without losing a message, and through a restart",
    );
    figures.extend(measure_returns(hosts, &choir).await?);
    storm(hosts, [&choir, &radio]).await?;
    show.confirmed("after partitions, renewals and rollouts at the same time all VMs are connected");
    figures.push(unauthorized(hosts, choir).await?);
    Ok(figures)
}

pub(super) async fn set_up(hosts: &ContainerHosts, app: &'static str, port: u16) -> anyhow::Result<Choir> {
    let names: String =
        hosts.all().iter().map(|host| format!("{} {}\n", host.cluster_address(), host.name())).collect();
    for host in hosts.all() {
        host.write("/etc/hosts", &format!("127.0.0.1 localhost\n{names}"))?;
        host.run(&["relupctl", "app", "setup", app]).await?;
    }
    Ok(Choir {
        app,
        slots: None,
        ctl: hosts.ctl(0)?,
        nodes: hosts.all().iter().map(|host| (host.public_address(), port).into()).collect(),
        directory: hosts.directory().to_owned(),
        head: format!(
            "root = \"/opt/{app}\"\nuser = \"{app}\"\nservice.kind = \"systemd\"\n[environment]\nLISTEN_IP = \"0.0.0.0\""
        ),
    })
}

/// Follows docs/guides/distribution.md. Each rollout waits after its canary, when the cluster has nodes of both modes.
pub(super) async fn close(
    hosts: &ContainerHosts,
    archives: &Path,
    show: Show,
) -> anyhow::Result<(Choir, Vec<Figure>)> {
    let choir = set_up(hosts, "choir", 4001).await?;
    choir.prepare(archives, "").await?;
    choir.roll(Some("1.0.0")).await?;
    for host in hosts.all() {
        choir.ask(0, &format!("/connect/choir@{}", host.name())).await?;
    }
    let names =
        async || anyhow::Ok(choir.in_tune().await?.into_iter().map(|voice| voice.node).collect::<Vec<_>>());
    let (before, plain) = (names().await?, flood(&choir).await?);
    for mode in ["both", "tls"] {
        choir.apply_with(&format!("mode = \"{mode}\""), "promote = \"manual\"").await?;
        let id = choir.ctl.start(&choir.ctl.plan_settings("choir").await?).await?;
        choir
            .ctl
            .wait_for_rollout(&id, "the canary", |rollout| {
                rollout.nodes.iter().any(|node| node.step == "healthy")
            })
            .await?;
        ensure!(names().await? == before, "the names have changed");
        choir.ctl.run(&["rollout", "promote", &id]).await?;
        ensure!(choir.ctl.watch_to_end(&id).await?.summary.phase == "completed");
        choir.in_tune().await?;
    }
    choir.apply(SHORT_LIVED).await?;
    for host in hosts.all() {
        host.run(&["sh", "-c", "pkill -x epmd || ! pgrep -x epmd"]).await?;
    }
    show.confirmed("a plain cluster went over to TLS node by node, whole and with its names");
    let tls = flood(&choir).await?;
    Ok((
        choir,
        vec![Figure::some("app_messages_per_s_plain", plain), Figure::some("app_messages_per_s_tls", tls)],
    ))
}

/// The median.
async fn flood(choir: &Choir) -> anyhow::Result<u64> {
    let mut rates = Vec::new();
    for _ in 0..ROUNDS {
        rates.push(choir.ask(0, "/flood").await?.parse()?);
    }
    rates.sort_unstable();
    Ok(rates[ROUNDS / 2])
}

/// The longest times until all VMs are connected: from the first answer of a restarted app, and from the end of a
/// host's boot.
async fn measure_returns(hosts: &mut ContainerHosts, choir: &Choir) -> anyhow::Result<[Figure; 2]> {
    let until_in_tune = async || {
        let began = monotonic();
        choir.in_tune().await.map(|_| monotonic().since(began))
    };
    let mut connected = Duration::ZERO;
    let mut back = Duration::ZERO;
    let mut boot = BootTime::default();
    for _ in 0..ROUNDS {
        hosts.all()[1].run(&["systemctl", "restart", "relupd-app@choir"]).await?;
        wait::closely("it has started", PATIENCE, async || choir.ask(1, "/").await.map(Some)).await?;
        connected = connected.max(until_in_tune().await?);
        HostFault::PowerCut.inject(hosts, 2, "").await?;
        HostFault::PowerCut.heal(hosts, 2).await?;
        back = back.max(until_in_tune().await?);
        boot = boot.max(BootTime::measure().await?);
    }
    Ok([
        CONNECTED.judge_with(boot, "app_nodes_connected_ms", connected),
        BACK.judge_with(boot, "app_nodes_back_ms", back),
    ])
}

/// One app goes hot and the other by restart while hosts are cut off, one of them for longer than its certificates are
/// valid.
async fn storm(hosts: &mut ContainerHosts, [choir, radio]: [&Choir; 2]) -> anyhow::Result<()> {
    hosts.wait_until_settled().await?;
    radio.in_tune().await?;
    let partitions = async {
        for (index, fault, seconds) in [(1, HostFault::Deaf, 5), (2, HostFault::Partition, 75)] {
            tokio::time::sleep(Duration::from_secs(3)).await;
            fault.inject(hosts, index, "").await?;
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            fault.heal(hosts, index).await?;
        }
        anyhow::Ok(())
    };
    // Whether they complete depends on the moment.
    let (_hot, _restart, cut) =
        tokio::join!(choir.roll(Some("1.1.0")), radio.roll_by(&["app", "restart"]), partitions);
    cut?;
    choir.in_tune().await?;
    radio.in_tune().await.map(drop)
}

/// From outside, on every address of every host that is left, always with the right cookie.
async fn unauthorized(hosts: &ContainerHosts, mut choir: Choir) -> anyhow::Result<Figure> {
    hosts.wait_until_settled().await?;
    choir.apply("mode = \"tls\"").await?;
    let (staying, leaving) = (&hosts.all()[..2], &hosts.all()[2]);
    let addresses = staying.iter().flat_map(|host| -> [IpAddr; 3] {
        [
            host.cluster_address().into(),
            network::ipv6_of(host.cluster_address()).into(),
            host.public_address().into(),
        ]
    });
    let doors: Vec<SocketAddr> =
        addresses.flat_map(|address| PORTS.map(|port| (address, port).into())).collect();
    let (own, revoked) = (leaving.path("/opt/choir/versions/.roster")?, hosts.directory().join("revoked"));
    ensure!(let_in(&own, &own, &doors).await? == 2, "a member does not get in once on each host");
    fs::copy(own, &revoked)?;
    choir.ctl.run(&["node", "remove", leaving.name(), "--yes", "--force"]).await?;
    choir.nodes.pop();
    choir.in_tune().await?;
    let (foreign, mut got_in) = (staying[0].path("/opt/radio/versions/.roster")?, 0);
    for how in [Path::new("plain"), Path::new("anonymous"), &foreign, &revoked] {
        got_in += let_in(how, &revoked, &doors).await?;
    }
    Ok(Figure::exactly("strangers_let_in", got_in, 0))
}
