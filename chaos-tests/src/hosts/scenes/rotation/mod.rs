//! The life of the cluster's CA on real hosts: rotations under load, a compromise, and expired certificates.

mod apps;
mod compromise;
mod expiry;
mod faults;

use crate::hosts::rig::ContainerHosts;
use crate::http;
use crate::report::{Figure, Show};
use anyhow::ensure;
use apps::install_apps;
use relupd_sys::clock::monotonic;
use serde_json::Value;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// On five fresh hosts, which all vote.
pub async fn play(hosts: &mut ContainerHosts, archives: &Path, show: Show) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 5, "this scene needs five hosts");
    let apps = install_apps(hosts, archives).await?;
    let ada = hosts.ctl(0)?.add_admin("ada", hosts.directory()).await?;
    let before = apps.choir.in_tune().await?;
    let stop = CancellationToken::new();
    let load = tokio::spawn(load(apps.choir.nodes.clone(), stop.clone()));

    let (calls, failed_calls) = faults::without_faults(hosts, &ada).await?;
    show.confirmed(&format!("a rotation during {calls} API calls"));
    faults::at_every_step(hosts, &apps, &ada, show).await?;
    let let_in = compromise::play(hosts, &apps, &ada, show).await?;

    stop.cancel();
    let ((requests, failed), after) = (load.await?, apps.choir.in_tune().await?);
    let peers: Value = apps.choir.ctl.json(&["app", "peers", "choir"]).await?;
    let reconnects =
        peers["peers"].as_array().into_iter().flatten().filter_map(|peer| peer["reconnects"].as_object());
    let reconnects: u64 = reconnects.flat_map(|counts| counts.values().filter_map(Value::as_u64)).sum();
    let harmed = after.iter().zip(&before).filter(|(now, then)| (now.pid, now.lost) != (then.pid, then.lost));
    let nodedowns = reconnects + harmed.count() as u64;
    apps.choir.ask(0, "/disconnect").await?;
    apps.choir.in_tune().await?;
    show.confirmed("VMs that ran through all three rotations connect with their new certificates");

    expiry::play(hosts, show).await?;
    Ok(vec![
        Figure::some("ca_rotation_requests", requests + calls),
        Figure::exactly("ca_rotation_requests_lost", failed + failed_calls, 0),
        Figure::exactly("ca_rotation_nodedowns", nodedowns, 0),
        Figure::exactly("old_ca_let_in", let_in, 0),
    ])
}

/// Returns the number of requests, and of those that failed.
async fn load(nodes: Vec<SocketAddr>, stop: CancellationToken) -> (u64, u64) {
    let mut requests = 0;
    let mut failed = 0;
    for node in nodes.iter().cycle().take_while(|_| !stop.is_cancelled()) {
        let began = monotonic();
        let status = http::get_within(*node, "/", Duration::from_secs(20)).await.map(|answer| answer.status);
        requests += 1;
        if !matches!(status, Ok(200)) {
            failed += 1;
            eprintln!("a request to {node} failed after {:.1?}: {status:?}", monotonic().since(began));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (requests, failed)
}
