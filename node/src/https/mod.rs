//! The leader's loop for automatic certificates. `relupd_core::https` decides what is due, and
//! `docs/internals/proxy.md` describes the steps of an order.

mod acme;
mod blocks;
mod cdn;
mod chain;
mod dns_command;
mod dns_record;
pub(crate) mod issuer;
pub(crate) mod listed;
pub(crate) mod loops;
pub(crate) mod pem;
mod pending;
pub(crate) mod reachability;
mod transport;
pub(crate) mod trust;

use futures::FutureExt as _;
use issuer::Issuer;
use relupd_core::https::{self, Duty};
use relupd_core::ids::AppName;
use relupd_core::state::ClusterState;
use relupd_sys::clock::{monotonic, wall};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// A slow domain delays no other.
const AT_ONCE: usize = 4;

/// Each exchange with a CA takes at least this long, so that many domains stay below its limits on requests.
const PACE: Duration = Duration::from_secs(1);

/// The wait after a result that could not be recorded, and so has no back-off in the state.
const PAUSE: Duration = Duration::from_secs(15);

const INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the member stops. It sleeps unless this node leads a cluster that has automatic certificates.
pub(crate) async fn run(issuer: Issuer) {
    let (mut states, mut leadership) = (issuer.cluster.states(), issuer.cluster.leadership());
    let issuer = Arc::new(issuer);
    while states.wait_for(|state| is_needed(state)).await.is_ok()
        && leadership.wait_for(|leadership| leadership.is_self).await.is_ok()
    {
        tokio::select! {
            () = lead(&issuer) => {}
            () = pending::watch(&issuer) => {}
            () = listed::certify(&issuer) => {}
            _ = leadership.wait_for(|leadership| !leadership.is_self) => {}
        }
    }
}

fn is_needed(state: &ClusterState) -> bool {
    state.apps.values().any(|app| app.proxy().is_some_and(|proxy| proxy.https.is_some()))
}

async fn lead(issuer: &Arc<Issuer>) {
    let (mut states, mut tasks) = (issuer.cluster.states(), JoinSet::new());
    let (mut busy, mut paused) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        if !is_needed(&state) {
            return;
        }
        paused.retain(|_, since| monotonic().since(*since) < PAUSE);
        for (name, app) in &state.apps {
            for duty in https::duties(app, wall()) {
                let subject = (name.clone(), duty.domain().map(str::to_owned));
                if busy.len() < AT_ONCE && !paused.contains_key(&subject) && busy.insert(subject.clone()) {
                    tasks.spawn(
                        perform(Arc::clone(issuer), name.clone(), duty).map(|is_done| (subject, is_done)),
                    );
                }
            }
        }
        tokio::select! {
            Some(Ok((subject, is_done))) = tasks.join_next() => {
                busy.remove(&subject);
                paused.extend((!is_done).then(|| (subject, monotonic())));
            }
            Ok(()) = states.changed() => {}
            () = sleep(INTERVAL) => {}
        }
    }
}

/// Returns whether its result is in the state.
async fn perform(issuer: Arc<Issuer>, app: AppName, duty: Duty) -> bool {
    let pace = if matches!(duty, Duty::Order(_) | Duty::Ask(_)) { PACE } else { Duration::ZERO };
    let performing = AssertUnwindSafe(Box::pin(issuer.perform(&app, &duty))).catch_unwind();
    let (performed, ()) = tokio::join!(performing, sleep(pace));
    match &performed {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::warn!(%app, error = error.line(), "cannot work on a certificate; retrying")
        }
        // The panic stays here, so that one domain cannot keep the others from their certificates.
        Err(_) => tracing::error!(%app, "the work on a certificate panicked; retrying"),
    }
    matches!(performed, Ok(Ok(())))
}
