//! Checks that an app's VMs have connected to each other. Health checks pass even if a firewall keeps them apart.

use crate::connection::{Session, answer};
use relupd_core::spec::AppSpec;
use relupd_core::{Message, message};
use relupd_proto::api::v1;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A VM dials a missing peer at least every two seconds.
const PATIENCE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn warning(session: &Session, spec: &AppSpec) -> Option<Message> {
    if !spec.may_use_tls() {
        return None;
    }
    let app = spec.name.to_string();
    let mut apart = Vec::new();
    let polling = async {
        loop {
            let list = answer(session.apps().list_peers(v1::ListPeersRequest { app: app.clone() }).await);
            let Some(list) = session.format.ok_or_warn(list, "cannot check that the VMs are connected")
            else {
                return;
            };
            apart = list
                .peers
                .into_iter()
                .filter(|peer| !peer.misses.is_empty())
                .map(|peer| peer.node_name)
                .collect();
            if apart.is_empty() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let _or_still_apart = timeout(PATIENCE, polling).await;
    (!apart.is_empty()).then(|| {
        message!(
            "warning: the VMs of app {app} on {} are not all connected to each other", apart.join(", ");
            hint: "see `relupctl app peers {app}`; if a firewall blocks them, `relupctl setup` prints the commands that open it"
        )
    })
}
