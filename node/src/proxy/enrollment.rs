//! Whether this host's proxy serves every app of the cluster.
//!
//! A file decides that, so that the proxy can give its ports back to an app without a quorum. The daemon creates it with
//! the host's first site, and `relupctl setup` creates or removes it.

use crate::cluster::Cluster;
use relupd_core::format::Format;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_sys::durable::{self, blocking};
use relupd_sys::failure::LogFailure as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tokio::sync::watch;
use tokio::time::sleep;

/// `relupctl setup` knows this name too.
const FILE: &str = "serves-every-app";

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Enrollment {
    file: PathBuf,
    /// `None` until it has been checked.
    is_enrolled: watch::Sender<Option<bool>>,
}

impl Enrollment {
    pub(super) fn new(directory: &Path) -> Self {
        Self { file: directory.join(FILE), is_enrolled: watch::Sender::new(None) }
    }

    /// Returns whether the proxy serves every app. `may_run` is false if its unit is disabled.
    pub(super) async fn check(&self, is_needed: bool, may_run: bool) -> bool {
        if is_needed && !self.file.exists() {
            let file = self.file.clone();
            blocking(move || create(&file))
                .await
                .ok_or_debug("cannot record that the proxy serves every app");
        }
        let is_enrolled = may_run && self.file.exists();
        self.is_enrolled.send_if_modified(|known| known.replace(is_enrolled) != *known);
        is_enrolled
    }

    pub(super) async fn end(&self) {
        let file = self.file.clone();
        blocking(move || durable::remove_if_exists(&file)).await.ok_or_warn("cannot free the proxy's ports");
    }

    /// Keeps this node's record in line with the file. Runs until the member stops.
    pub(super) async fn report(&self, cluster: &Cluster) {
        let node = cluster.me();
        let mut states = cluster.states();
        let mut checks = self.is_enrolled.subscribe();
        loop {
            let is_enrolled = *checks.borrow_and_update();
            let is_outdated = |state: &ClusterState| {
                state.format >= Format::OF_0_7
                    && state.present(node).is_ok_and(|own| is_enrolled == Some(!own.runs_proxy))
            };
            let outdated = async { states.wait_for(|state| is_outdated(state)).await.is_ok() };
            tokio::select! {
                _ = checks.changed() => continue,
                is_running = outdated => if !is_running { return },
            }
            let command = Command::SetRunsProxy { node, runs_proxy: is_enrolled == Some(true) };
            let _retried = cluster.propose(Actor::Agent(node), command).await;
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn create(file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    durable::replace(file, b"", 0o640)
}
