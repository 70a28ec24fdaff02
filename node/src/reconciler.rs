//! The leader's loop: proposes the [`Reconciler`]'s decisions and passes the outcomes back to it.

use crate::cluster::Cluster;
use crate::releases::NodeReleases;
use crate::releases::availability::Availability;
use relupd_core::chain;
use relupd_core::ids::NodeId;
use relupd_core::rollout::UNREACHABLE_AFTER;
use relupd_core::rollout::reconciler::{Next, Reconciler, Waits};
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_core::state::release::ReleaseId;
use relupd_core::state::{ClusterState, Outcome};
use relupd_sys::clock::monotonic;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;
use tracing::{Instrument, Span, field};

/// Runs until the member stops, and is idle unless this node is the leader. `waits` receives what each rollout is
/// waiting for.
pub async fn run(cluster: Cluster, releases: Arc<NodeReleases>, waits: watch::Sender<Waits>) {
    let mut leadership = cluster.leadership();
    loop {
        if leadership.wait_for(|leadership| leadership.is_self).await.is_err() {
            return;
        }
        lead(&cluster, &releases, &waits).await;
        waits.send_replace(Waits::new());
    }
}

async fn lead(cluster: &Cluster, releases: &NodeReleases, waits: &watch::Sender<Waits>) {
    let (mut states, mut leadership) = (cluster.states(), cluster.leadership());
    let mut reconciler = Reconciler::default();
    let mut awaited = BTreeSet::new();
    tracing::info!("this node is the leader");
    while leadership.borrow_and_update().is_self {
        let state = states.borrow_and_update().clone();
        let now = monotonic();
        let turn = reconciler.turn(&state, &cluster.silence(&state, now), now);
        waits.send_if_modified(|old| {
            let is_new = old != reconciler.waits();
            if is_new {
                old.clone_from(reconciler.waits());
            }
            is_new
        });
        if let Next::Propose(command) = turn {
            // The reconciler's only plans are catch-ups.
            if let Command::SavePlan { app, to, .. } = &command {
                let release = to.release();
                if !Box::pin(has_files(cluster, releases, &release)).await {
                    if awaited.insert(release.manifest) {
                        tracing::warn!(%app, %release, "cannot catch up: no reachable node has the release's files");
                    }
                    reconciler.postpone_catch_up(app.clone(), monotonic());
                    continue;
                }
                awaited.remove(&release.manifest);
            }
            let span = span_of(&command, &state, cluster.me());
            let outcome = propose(cluster, command).instrument(span).await;
            reconciler.answer(outcome.as_ref(), monotonic());
            continue;
        }
        let pause = reconciler.due().map(|due| due.since(monotonic())).unwrap_or_default();
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

async fn has_files(cluster: &Cluster, releases: &NodeReleases, release: &ReleaseId) -> bool {
    let silence = cluster.silence(&cluster.state(), monotonic());
    let is_silent = |node: NodeId| silence.get(&node).is_none_or(|silent| *silent >= UNREACHABLE_AFTER);
    releases.availability(release, is_silent).await == Availability::Available
}

/// Log lines about a rollout carry its id, its sequence number and the leader.
fn span_of(command: &Command, state: &ClusterState, leader: NodeId) -> Span {
    match command {
        Command::Decide { rollout, sequence, .. } => {
            let app = state.rollout(*rollout).ok().map(|rollout| field::display(&rollout.spec.name));
            tracing::info_span!("rollout", %rollout, app, node = %leader, revision = sequence)
        }
        Command::StartRollout { plan } => {
            let app = state.plans.get(plan).map(|plan| field::display(&plan.app));
            tracing::info_span!("catch_up", app, node = %leader)
        }
        Command::SavePlan { app, .. } => tracing::info_span!("catch_up", %app, node = %leader),
        _ => Span::none(),
    }
}

async fn propose(cluster: &Cluster, command: Command) -> Option<Outcome> {
    let begins = matches!(command, Command::StartRollout { .. });
    let (rollout, decisions) = match &command {
        Command::Decide { rollout, decisions, .. } => (rollout.to_string(), format!("{decisions:?}")),
        _ => Default::default(),
    };
    match cluster.propose(Actor::Reconciler(cluster.me()), command).await {
        Ok(outcome) => {
            match &outcome {
                Ok(_) if begins => tracing::info!("catching a node up to the current version"),
                // The benchmarks parse this line for their timings.
                Ok(_) => tracing::debug!(rollout, decisions, "decided"),
                // The next iteration uses the new state.
                Err(rejection) => tracing::debug!(%rejection, "decision rejected: the state has changed"),
            }
            Some(outcome)
        }
        Err(error) => {
            tracing::warn!(error = chain(&error), "cannot commit a rollout decision");
            None
        }
    }
}
