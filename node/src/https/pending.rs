//! Ends the back-off of a domain that has started to point at the cluster. Checking that costs no request to the CA.

use super::issuer::{Issuer, command};
use super::reachability;
use futures::future::join_all;
use jiff::Timestamp;
use relupd_core::https;
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_core::state::app::https::{HttpsChange, Request};
use relupd_sys::clock::wall;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(15);
const AT_ONCE: usize = 16;

/// A domain whose last order failed while it did not point at the cluster.
#[derive(PartialEq, Eq)]
struct PendingDomain {
    app: AppName,
    name: String,
    thumbprint: String,
    request: Request,
    retry_at: Timestamp,
}

/// Runs until it is dropped.
pub(super) async fn watch(issuer: &Issuer) {
    // A domain gets no second early attempt until its back-off would have ended. Otherwise, DNS answers that keep
    // changing would use up the CA's limit on failed validations.
    let mut shortened: BTreeMap<String, Timestamp> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        shortened.retain(|_, until| wall() < *until);
        let mut domains = pending(&issuer.cluster.state(), wall());
        domains.retain(|domain| !shortened.contains_key(&domain.name));
        for batch in domains.chunks(AT_ONCE) {
            let checks =
                batch.iter().map(|domain| reachability::is_reachable(&domain.name, &domain.thumbprint));
            for (domain, is_reachable) in batch.iter().zip(join_all(checks).await) {
                if is_reachable && end_back_off(issuer, domain).await {
                    shortened.insert(domain.name.clone(), domain.retry_at);
                }
            }
        }
    }
}

fn pending(state: &ClusterState, now: Timestamp) -> Vec<PendingDomain> {
    let mut all = Vec::new();
    for app in state.apps.values() {
        let Some(account) = &app.https.account else { continue };
        for domain in https::domains_of(app, now) {
            if let Some(request) = domain.request
                && let Some(retry_at) = domain.backs_off_until(now)
                && request.warning.as_deref().is_some_and(reachability::was_unreachable)
            {
                all.push(PendingDomain {
                    app: app.name().clone(),
                    name: domain.name.to_owned(),
                    thumbprint: account.thumbprint.clone(),
                    request: request.clone(),
                    retry_at,
                });
            }
        }
    }
    all
}

/// Returns whether it has. The count of failures stays, so another failure waits longer.
async fn end_back_off(issuer: &Issuer, domain: &PendingDomain) -> bool {
    let state = issuer.cluster.state();
    let Some(app) = state.apps.get(&domain.app) else { return false };
    // An attempt may have started during the check.
    if !pending(&state, wall()).contains(domain) {
        return false;
    }
    let mut request = Request { warning: None, ..domain.request.clone() };
    if let Some(failure) = &mut request.failure {
        failure.retry_at = wall();
    }
    tracing::info!(domain = domain.name, "the domain now points at the cluster; ordering its certificate");
    let change = HttpsChange::Fail { domain: domain.name.clone(), order: request.order.clone(), request };
    issuer.record(command(app, change)).await.is_ok()
}
