//! Finds redirect loops on domains that already have a certificate. A CDN's settings can change at any time, and neither
//! a health check nor the count of failed requests shows a loop. Each node checks, because any of them may report the status.

use super::reachability;
use crate::cluster::Cluster;
use futures::future::join_all;
use relupd_core::Message;
use relupd_core::https;
use relupd_core::spec::is_wildcard;
use relupd_core::state::ClusterState;
use relupd_sys::clock::wall;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(60);
const AT_ONCE: usize = 16;

/// Keeps a note for each loop in `found`. Runs until the member stops, and sleeps while no domain has a certificate.
pub(crate) async fn find_loops(cluster: Cluster, found: watch::Sender<Vec<Message>>) {
    let mut states = cluster.states();
    loop {
        let domains = redirected_domains(&cluster.state());
        let mut notes = Vec::new();
        for batch in domains.chunks(AT_ONCE) {
            let causes = join_all(batch.iter().map(|domain| reachability::cause_of_loop(domain))).await;
            notes.extend(
                causes.into_iter().flatten().map(|cause| cause.context("visitors get a redirect loop")),
            );
        }
        let earlier = found.send_replace(notes.clone());
        for note in notes.iter().filter(|note| !earlier.contains(note)) {
            tracing::warn!(problem = note.line(), "a site is not usable");
        }
        if !domains.is_empty() {
            sleep(INTERVAL).await;
        } else if states.wait_for(|state| !redirected_domains(state).is_empty()).await.is_err() {
            return;
        }
    }
}

/// The names for which the proxies redirect HTTP to HTTPS. A wildcard cannot be requested.
fn redirected_domains(state: &ClusterState) -> Vec<String> {
    let now = wall();
    let domains = state.apps.values().flat_map(|app| https::domains_of(app, now));
    let redirected = domains.filter(|domain| domain.is_valid(now) && !is_wildcard(domain.name));
    redirected.map(|domain| domain.name.to_owned()).collect()
}
