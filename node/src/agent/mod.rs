//! The agent runs one worker for each app on this node. A worker gets its next action from the pure `decide`, records
//! it in the ledger, has the driver execute it, observes the result, and repeats. Stopping or killing the agent never
//! stops an app.

mod assets;
pub mod checks;
pub(crate) mod context;
pub(crate) mod created_files;
mod executor;
mod global_names;
pub mod ledger_file;
mod listeners;
#[cfg(test)]
mod tests;
mod worker;

pub use relupd_core::agent::{ContextError, Trouble};

pub use context::{AgentContext, OpenedApp};
use relupd_core::ids::AppName;
use relupd_sys::supervisor::fatal_on_panic;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use worker::Worker;

/// Keeps one worker running for each app on this node, until it is dropped or the state channel closes. A worker's
/// panic ends the daemon, and the next daemon continues from the ledger.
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
        // A worker that has panicked is finished too, but must not be started again.
        while let Some(ended) = tasks.try_join_next() {
            if has_panicked(&ended) {
                return;
            }
        }
        workers.retain(|app, worker| {
            let keep = here.contains(app) && !worker.is_finished();
            if !keep {
                worker.abort();
            }
            keep
        });
        for app in here {
            workers.entry(app).or_insert_with_key(|app| {
                let worker = Worker::run(Arc::clone(&context), app.clone());
                tasks.spawn(fatal_on_panic(&format!("agent of {app}"), worker))
            });
        }
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            Some(ended) = tasks.join_next() => if has_panicked(&ended) { return },
        }
    }
}

fn has_panicked(ended: &Result<(), JoinError>) -> bool {
    ended.as_ref().is_err_and(JoinError::is_panic)
}
