//! What this host tells the others about itself, for display.

use super::disk;
use crate::apps::problems::{AppTroubles, Troubles};
use crate::cluster::Cluster;
use relupd_core::driver::Running;
use relupd_core::state::ClusterState;
use relupd_core::state::app::Instance;
use relupd_net::membership::{AppGossip, Gossip, NodeFacts};
use relupd_sys::program::program;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often to look at the disks.
const DISK_INTERVAL: Duration = Duration::from_secs(30);

/// Between two looks at the disks and the state. Gossip tells nobody more often, and commits come much faster.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct HostFacts {
    pub(super) cluster: Cluster,
    pub(super) state_dir: PathBuf,
    pub(super) ailing: watch::Receiver<Troubles>,
    /// What removed releases have left.
    pub(super) remains: watch::Receiver<Option<String>>,
}

impl HostFacts {
    /// Publishes what runs on this node, and how it is. Runs until the member has stopped.
    pub(super) async fn publish(mut self, gossip: Arc<Gossip>) {
        let mut states = self.cluster.states();
        loop {
            let filling = disk::filling(&disk::places(&self.cluster, &self.state_dir));
            let filling = filling.map(|disk| {
                format!("a disk fills up: {disk}; free some space, as with `relupctl release rm`")
            });
            let notes = [filling, self.remains.borrow_and_update().clone()];
            let disk = notes.into_iter().flatten().reduce(|one, other| format!("{one}; {other}"));
            let facts = self.facts(&states.borrow_and_update().clone(), disk);
            gossip.publish(facts);
            tokio::time::sleep(PAUSE).await;
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                Ok(()) = self.ailing.changed() => {}
                Ok(()) = self.remains.changed() => {}
                () = tokio::time::sleep(DISK_INTERVAL) => {}
            }
        }
    }

    fn facts(&mut self, state: &ClusterState, disk: Option<String>) -> NodeFacts {
        let (me, ailing) = (self.cluster.me(), self.ailing.borrow_and_update());
        let apps = state.apps.iter().filter_map(|(name, app)| {
            let trouble = ailing.get(name).and_then(AppTroubles::text);
            Some((name.clone(), AppGossip { trouble, ..app_gossip(app.instances.get(&me)?) }))
        });
        NodeFacts { daemon_version: Some(program().version.clone()), apps: apps.collect(), disk }
    }
}

fn app_gossip(instance: &Instance) -> AppGossip {
    let version = instance.observed.as_ref().and_then(|observed| match &observed.running {
        Running::Up { version: pair, .. } => Some(pair.version.clone()),
        Running::Down | Running::Unknown { .. } => None,
    });
    AppGossip { version, healthy: instance.healthy, trouble: None }
}
