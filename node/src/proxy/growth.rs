//! How the configuration grows with the numbers of apps and peers.

use super::config::{Binding, Config, render};
use super::files::Files;
use super::peer_plan::{Peer, PeerPlan};
use super::peers::Peering;
use super::process::validate;
use super::site::{Site, Sites};
use relupd_core::samples::node;
use relupd_core::spec::Proxy;
use relupd_net::identity::{ProxyAuthority, pem};
use relupd_sys::clock::wall;
use std::collections::BTreeMap;
use tempfile::TempDir;

/// Every app has failover, and runs on every peer.
fn cluster(apps: u64, peers: u64, is_checked_by_app: bool) -> (Sites, Config) {
    let authority = || ProxyAuthority::create(wall()).unwrap();
    let site = |number| {
        let domains = [format!("app{number}.example.com")].into();
        let site = Site { proxy: Proxy { domains, failover: true, ..Proxy::default() }, ..Site::default() };
        (
            format!("app{number}").parse().unwrap(),
            Site { boot_route: "up/a/127.0.0.1/4000/0/1".to_owned(), ..site },
        )
    };
    let peer = |number| {
        let authority = pem::encode(&authority().certificate.as_slice().into());
        (node(number), Peer { address: format!("10.0.0.{number}:7400").parse().unwrap(), authority })
    };
    let sites = Sites::from_iter((0..apps).map(site));
    let admitted = BTreeMap::from_iter((1..=peers).map(peer));
    let of_app = sites.keys().map(|app| (app.clone(), admitted.keys().copied().collect())).collect();
    let peering = Peering {
        plan: &PeerPlan { of_app, admitted, is_checked_by_app },
        address: "10.0.0.100:7400".parse().unwrap(),
        identity: &authority().issued,
        retry_socket: "retry.sock",
    };
    let config = render(Binding::Public { has_ipv6: true }, &sites, Some(&peering), "");
    (sites, config)
}

/// Panics unless HAProxy accepts it.
async fn install((sites, config): &(Sites, Config)) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let files =
        Files { directory: path.to_owned(), routes: path.join("own.map"), log_socket: path.join("own.sock") };
    files.write_routes(&BTreeMap::new()).await.unwrap();
    files.write_sites(sites).await.unwrap();
    files.install(config).await.unwrap();
    directory
}

#[tokio::test]
async fn an_app_adds_the_same_lines_for_any_number_of_peers_and_none_with_tls() {
    let count = |apps, peers, part: &str| cluster(apps, peers, false).1.text.matches(part).count();
    assert_eq!(count(30, 6, "\n") - count(3, 6, "\n"), count(30, 2, "\n") - count(3, 2, "\n"));
    assert_eq!(count(30, 6, " ssl "), count(3, 6, " ssl "));
    for is_checked_by_app in [false, true] {
        install(&cluster(3, 2, is_checked_by_app)).await;
    }
}

/// Prints the figure of docs/internals/benchmarks.md.
#[tokio::test]
#[ignore = "a benchmark, whose command is in docs/internals/benchmarks.md"]
async fn cpu_time_to_load() {
    const TURNS: u32 = 40;
    let ticks = || {
        let own = procfs::process::Process::myself().unwrap().stat().unwrap();
        own.cutime + own.cstime
    };
    let directories = [install(&cluster(3, 2, false)).await, install(&cluster(30, 6, false)).await];
    let mut used = [0, 0];
    for _ in 0..TURNS {
        for (directory, used) in directories.iter().zip(&mut used) {
            let before = ticks();
            validate(directory.path(), "haproxy.cfg").await.unwrap();
            *used += ticks() - before;
        }
    }
    let [small, large] =
        used.map(|ticks| ticks as f64 / procfs::ticks_per_second() as f64 / f64::from(TURNS));
    eprintln!("proxy_load_cpu_ratio {:.2} ({small:.3} s and {large:.3} s)", large / small);
}
