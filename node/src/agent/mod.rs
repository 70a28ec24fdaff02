//! The agent runs one worker for each app on this node. A worker gets its next action from the pure `decide`, records
//! it in the ledger, has the driver execute it, observes the result, and repeats. Stopping or killing the agent never
//! stops an app.

mod assets;
pub mod checks;
pub(crate) mod context;
mod executor;
pub mod ledger_file;
#[cfg(test)]
mod tests;
mod worker;

pub use relupd_core::agent::{ContextError, Trouble};

pub use context::{AgentContext, OpenedApp};
use relupd_core::ids::AppName;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::{AbortHandle, JoinSet};
use worker::Worker;

/// Keeps one worker running for each app on this node, until it is dropped or the state channel closes.
pub async fn run(context: Arc<dyn AgentContext>) {
    let mut state = context.state();
    let mut tasks = JoinSet::new();
    let mut workers: BTreeMap<AppName, AbortHandle> = BTreeMap::new();
    loop {
        let here: Vec<AppName> = {
            let state = state.borrow_and_update().as_seen_by(context.node());
            let placed = state.apps.values().filter(|app| app.instances.contains_key(&context.node()));
            placed.map(|app| app.name().clone()).collect()
        };
        workers.retain(|app, worker| {
            let keep = here.contains(app) && !worker.is_finished();
            if !keep {
                worker.abort();
            }
            keep
        });
        for app in here {
            workers
                .entry(app)
                .or_insert_with_key(|app| tasks.spawn(Worker::run(Arc::clone(&context), app.clone())));
        }
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            Some(ended) = tasks.join_next() => if let Err(error) = ended && error.is_panic() {
                tracing::error!(%error, "an app's worker panicked; restarting it");
            },
        }
    }
}
