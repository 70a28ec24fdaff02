//! Keeps an app's route and 503 page up to date. Steps that stop an instance or hand over traffic do not wait for this
//! loop: they update the route themselves.

use super::route::AppRoute;
use crate::store::Store;
use relupd_core::driver::Liveness;
use relupd_core::ids::Digest;
use relupd_core::route::{Action, Route};
use relupd_core::state::ClusterState;
use relupd_core::{Message, chain};
use relupd_host::traffic::Traffic;
use relupd_net::membership::Forwarding;
use relupd_release::manifest::{EntryKind, Manifest};
use relupd_sys::clock::monotonic;
use relupd_sys::failure::LogFailure as _;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// While clients wait, the app's health is checked this often instead of at its usual interval.
const HOLDING_INTERVAL: Duration = Duration::from_millis(250);

/// Covers what sends no notification, such as a crash of the old instance of an overlap.
const INTERVAL: Duration = Duration::from_secs(1);

/// The proxy keeps the page in memory.
const MAX_PAGE: u64 = 1 << 20;

/// Runs as long as the app's driver is open. `report` gets the reason why the proxy does not serve the app, if any,
/// and its use of peers.
pub(crate) async fn keep_route(
    route: Arc<AppRoute>,
    traffic: Weak<Traffic>,
    mut liveness: watch::Receiver<Liveness>,
    store: Store,
    report: impl Fn(Option<Message>, Forwarding),
) {
    let (mut states, mut health) = (route.cluster.states(), route.health.health());
    let (mut vm, mut started, mut page_of) = (Liveness::Unknown, monotonic(), None);
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        health.mark_unchanged();
        if *liveness.borrow_and_update() != vm {
            (vm, started) = (liveness.borrow().clone(), monotonic());
        }
        // Hold it only briefly: it keeps the link open, which the next driver has to open again.
        let Some(followed) = traffic.upgrade() else { return };
        let routed = followed.follow().await;
        drop(followed);

        // Failed checks count after the grace period, and checking faster would then fail a slow start sooner.
        let grace = state.apps.get(&route.app).map(|app| app.spec.health.start_grace).unwrap_or_default();
        let pause = match &routed {
            Ok(None) => None,
            Ok(Some(Route { action: Action::Forward, .. })) | Err(_) => Some(INTERVAL),
            Ok(Some(_)) if monotonic().since(started) + HOLDING_INTERVAL * 2 >= grace => Some(INTERVAL),
            Ok(Some(_)) => Some(HOLDING_INTERVAL),
        };
        let forwards_to = routed.iter().flatten().find_map(|routed| routed.failover.forwards_to);
        let password_problem = route.password_problem().await;
        let problem = match routed {
            Ok(routed) => routed.and_then(|_| route.proxy.problem_of(&route.app).or(password_problem)),
            Err(error) => route.proxy.problem_of(&route.app).or_else(|| Some(Message::of(&error))),
        };
        report(problem, route.proxy.forwarding(&route.app, forwards_to));
        page_of = if pause.is_some() { update_page(&route, &state, &store, page_of).await } else { None };
        tokio::select! {
            changed = liveness.changed() => if changed.is_err() { return },
            changed = health.changed() => if changed.is_err() { return },
            changed = states.changed() => if changed.is_err() { return },
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {
                if pause == Some(HOLDING_INTERVAL) {
                    route.health.prompt();
                }
            }
        }
    }
}

/// Gives the proxy the page of the release that this node has settled on. Returns whose page it has.
async fn update_page(
    route: &AppRoute,
    state: &ClusterState,
    store: &Store,
    has: Option<Digest>,
) -> Option<Digest> {
    let instance = state.apps.get(&route.app)?.instances.get(&route.cluster.me())?;
    let release = instance.settled.as_ref()?.manifest;
    if has == Some(release) {
        return has;
    }
    let what = "cannot read the 503 page";
    let page = match page_in(&store.manifest(release).await.ok_or_debug(what)?) {
        Some(page) => Some(store.read(page).await.ok_or_debug(what)?.to_vec()),
        None => None,
    };
    let written = route.proxy.set_page(&route.app, page).await;
    written.inspect_err(|error| tracing::debug!(error = chain(error), "cannot update the 503 page")).ok()?;
    Some(release)
}

/// The application that is named like the release comes first, since a dependency may have such a page too.
fn page_in(release: &Manifest) -> Option<Digest> {
    let own = format!("{}-", release.name());
    let pages = release.entries().iter().filter_map(|entry| {
        let (application, path) = entry.path.as_str().strip_prefix("lib/")?.split_once('/')?;
        match entry.kind {
            EntryKind::File { digest, size, .. } if path == "priv/static/503.html" && size <= MAX_PAGE => {
                Some((!application.starts_with(&own), digest))
            }
            _ => None,
        }
    });
    pages.min_by_key(|(is_foreign, _)| *is_foreign).map(|(_, digest)| digest)
}
