//! Checks where listed names point, and asks the CA whether their certificates should be renewed early.

use super::changes::{command, until_changed, version};
use crate::https::acme::Ca;
use crate::https::issuer::Issuer;
use crate::https::reachability;
use futures::future::join_all;
use relupd_core::https::schedule::{self, Advice};
use relupd_core::ids::{AppName, Digest};
use relupd_core::listed::checks::CheckSchedule;
use relupd_core::listed::orders;
use relupd_core::state::app::App;
use relupd_core::state::app::listed::DomainChange;
use relupd_sys::clock::{monotonic, wall};
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const LONGEST_PAUSE: Duration = Duration::from_secs(15);
const SHORTEST_PAUSE: Duration = Duration::from_millis(250);

/// Runs until it is dropped.
pub(super) async fn run(issuer: &Issuer) {
    let mut schedules: BTreeMap<AppName, CheckSchedule> = BTreeMap::new();
    loop {
        let state = issuer.cluster.state();
        schedules.retain(|app, _| state.apps.contains_key(app));
        let mut pause = LONGEST_PAUSE;
        for (name, app) in state.apps.iter().filter(|(_, app)| !app.listed.names.is_empty()) {
            let due = schedules.entry(name.clone()).or_default().take_due(app, monotonic(), wall());
            pause = pause.min(due.pause);
            record_dns(issuer, app, &due.names).await;
            join_all(due.names.iter().map(|name| follow_advice(issuer, app, name))).await;
        }
        let seen = version(&state);
        drop(state);
        sleep(SHORTEST_PAUSE).await;
        until_changed(&issuer.cluster, seen, pause.saturating_sub(SHORTEST_PAUSE)).await;
    }
}

/// Checks these names, and records the results that are new. Returns whether all of them reach the cluster.
pub(super) async fn record_dns(issuer: &Issuer, app: &App, names: &[String]) -> bool {
    let Some(account) = &app.https.account else { return false };
    let checks = names.iter().map(|name| {
        // The redirect to HTTPS already applies to a name that has a certificate, so a renewal cannot start a loop.
        let is_new = app.listed.names[name].valid_certificate(wall()).is_none();
        reachability::dns_state(name, &account.thumbprint, is_new)
    });
    let mut found = BTreeMap::from_iter(names.iter().cloned().zip(join_all(checks).await));
    let are_ready = found.values().all(|dns| dns.is_ready());
    found.retain(|name, dns| app.listed.names[name].dns != *dns);
    if !found.is_empty() {
        let recorded = issuer.record(command(app.name(), DomainChange::Checked { names: found })).await;
        recorded.ok_or_debug("cannot record where listed domains point");
    }
    are_ready
}

/// Does nothing for a name without a certificate, or for one that is due anyway.
async fn follow_advice(issuer: &Issuer, app: &App, name: &str) -> Option<()> {
    let directory = &orders::acme(app)?.directory;
    let certificate = app.listed.names.get(name)?.certificate.as_ref()?;
    if certificate.renew_at <= wall() || certificate.ca != Digest::of(directory.as_bytes()) {
        return None;
    }
    let chain = app.listed.chain(name)?;
    let Advice::Window { window, .. } = Ca::anonymous(directory).await.ok()?.advice(&chain).await else {
        return None;
    };
    let renew_at = schedule::within(&window, &chain, chain.not_before);
    if window.is_empty() || renew_at == certificate.renew_at {
        return None;
    }
    let change = DomainChange::Schedule { name: name.to_owned(), renew_at };
    issuer.record(command(app.name(), change)).await.ok_or_debug("cannot record the time of a renewal")
}
