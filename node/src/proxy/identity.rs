//! Keeps the certificate that this host's proxy shows to its peers, and tells the cluster about its CA.

use crate::cluster::Cluster;
use relupd_core::failover;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::{Message, causes, message};
use relupd_net::identity::ProxyAuthority;
use relupd_sys::clock::wall;
use relupd_sys::durable::{self, blocking, if_found};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const RENEWAL_CHECK: Duration = Duration::from_mins(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A file that is damaged counts as missing. Peers learn of its replacement within seconds.
pub(super) fn read(file: &Path) -> Result<Option<ProxyAuthority>, Message> {
    let text =
        if_found(fs::read(file)).map_err(|error| message!("cannot read {}: {error}", file.display()))?;
    let Some(text) = text else { return Ok(None) };
    let authority: Option<ProxyAuthority> = serde_json::from_slice(&text).ok();
    if authority.is_none() {
        // The parser's error could quote a key.
        tracing::warn!(path = %file.display(), "the proxy's certificate for failover is damaged; ignoring it");
    }
    Ok(authority)
}

/// Does nothing until requests pass between hosts. `issued` gets the proxy's certificate and key.
pub(super) async fn keep(file: &Path, cluster: &Cluster, issued: &watch::Sender<Option<String>>) {
    let node = cluster.me();
    let mut states = cluster.states();
    let is_needed =
        |state: &Arc<ClusterState>| state.apps.values().any(|app| failover::is_forwarded(state, app));
    while states.wait_for(is_needed).await.is_ok() {
        let path = file.to_owned();
        let authority = match blocking(move || renew(&path)).await {
            Ok(authority) => authority,
            Err(error) => {
                tracing::warn!(
                    error = error.line(),
                    "cannot renew the proxy's certificate for failover; retrying"
                );
                sleep(RETRY_INTERVAL).await;
                continue;
            }
        };
        issued.send_replace(Some(authority.issued));
        let certificate = authority.certificate;
        let differs = states.wait_for(|state| {
            state.present(node).is_ok_and(|own| own.proxy_authority.as_ref() != Some(&certificate))
        });
        if timeout(RENEWAL_CHECK, differs).await.is_ok() {
            let _retried =
                cluster.propose(Actor::Agent(node), Command::SetProxyAuthority { node, certificate }).await;
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn renew(file: &Path) -> Result<ProxyAuthority, Message> {
    let stored = read(file)?;
    let renewed = match stored.clone() {
        Some(stored) => stored.renewed(wall()),
        None => ProxyAuthority::create(wall()),
    };
    let renewed = renewed.map_err(|error| causes(&error))?;
    if stored.as_ref() != Some(&renewed) {
        let text = serde_json::to_vec(&renewed).expect("it contains only strings and numbers");
        durable::replace(file, &text, 0o600)
            .map_err(|error| message!("cannot write {}: {error}", file.display()))?;
    }
    Ok(renewed)
}
