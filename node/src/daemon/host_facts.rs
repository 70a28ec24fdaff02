//! Gossips this host's status to the other nodes, for display.

use super::{disk, load, reboot};
use crate::apps::libraries::HostLibraries;
use crate::apps::problems::{AppProblems, HostProblems};
use crate::cluster::Cluster;
use crate::config::Settings;
use relupd_core::Message;
use relupd_core::ids::AppName;
use relupd_core::serving::ProxyState;
use relupd_core::state::ClusterState;
use relupd_host::limits::memory;
use relupd_net::membership::{AppGossip, Gossip, Libraries, NodeFacts, ProxyGossip};
use relupd_sys::clock::monotonic;
use relupd_sys::durable::blocking;
use relupd_sys::program::{glibc, program};
use relupd_sys::supervisor::restarted_tasks;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often to check the free disk space and the load.
const INTERVAL: Duration = Duration::from_secs(30);

/// The minimum time between updates. Gossip does not send them more often, and commits arrive much faster.
const PAUSE: Duration = Duration::from_millis(100);

/// Limits the size of a gossip message.
const MAX_LISTED_TASKS: usize = 16;

#[derive(Clone)]
pub(super) struct HostFacts {
    pub(super) cluster: Cluster,
    pub(super) settings: Arc<Settings>,
    pub(super) app_problems: watch::Receiver<HostProblems>,
    pub(super) libraries: watch::Receiver<HostLibraries>,
    pub(super) proxy: watch::Receiver<BTreeMap<AppName, ProxyState>>,
    pub(super) proxy_itself: watch::Receiver<Option<ProxyGossip>>,
    /// A note about the leftovers of removed releases.
    pub(super) remains: watch::Receiver<Option<String>>,
}

impl HostFacts {
    /// Publishes the facts about this host, and the state of its apps. Runs until the member has stopped.
    pub(super) async fn publish(mut self, gossip: Arc<Gossip>) {
        let mut states = self.cluster.states();
        let mut restarted = restarted_tasks();
        let mut load = None;
        let mut load_due = monotonic();
        loop {
            // It changes all the time, and every change is gossiped.
            if monotonic() >= load_due {
                load = blocking(load::measure).await;
                load_due = monotonic() + INTERVAL;
            }
            let places = disk::places(&self.cluster, &self.settings);
            let (disks, memory, needs_reboot) =
                blocking(move || (disk::measure(&places), memory::total(), reboot::is_needed())).await;
            let fullest_disk = disk::fullest(&disks);
            let filling = fullest_disk.as_ref().and_then(disk::warning);
            let is_low_on_space = filling.is_some();
            let notes = [filling, self.remains.borrow_and_update().clone()];
            let disk = notes.into_iter().flatten().reduce(|one, other| format!("{one}; {other}"));
            let apps = self.apps(&states.borrow_and_update().clone());
            let listed = restarted.borrow_and_update().clone();
            gossip.publish(NodeFacts {
                daemon_version: Some(program().version.clone()),
                apps,
                disk,
                is_low_on_space,
                fullest_disk,
                glibc: glibc().map(str::to_owned),
                memory,
                needs_reboot,
                load,
                proxy: self.proxy_itself.borrow_and_update().clone(),
                restarted_tasks: listed.into_iter().take(MAX_LISTED_TASKS).collect(),
            });
            tokio::time::sleep(PAUSE).await;
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                Ok(()) = self.app_problems.changed() => {}
                Ok(()) = self.libraries.changed() => {}
                Ok(()) = self.proxy.changed() => {}
                Ok(()) = self.proxy_itself.changed() => {}
                Ok(()) = self.remains.changed() => {}
                Ok(()) = restarted.changed() => {}
                () = tokio::time::sleep(INTERVAL) => {}
            }
        }
    }

    fn apps(&mut self, state: &ClusterState) -> BTreeMap<AppName, AppGossip> {
        let (me, problems) = (self.cluster.me(), self.app_problems.borrow_and_update());
        let libraries = self.libraries.borrow_and_update();
        let proxy = self.proxy.borrow_and_update();
        let here = state.apps.iter().filter(|(_, app)| app.instances.contains_key(&me));
        let apps = here.map(|(name, _)| {
            let problems = problems.get(name).cloned().unwrap_or_default();
            (name.clone(), app_gossip(&problems, libraries.get(name), proxy.get(name)))
        });
        apps.collect()
    }
}

fn app_gossip(
    problems: &AppProblems,
    libraries: Option<&Libraries>,
    proxy: Option<&ProxyState>,
) -> AppGossip {
    AppGossip {
        trouble: problems.text(),
        is_crash_looping: problems.is_crash_loop(),
        libraries: libraries.cloned(),
        forwarding: problems.forwarding.clone(),
        limit_problem: problems.limit.as_ref().map(Message::line),
        missing_peers: problems.missing_peers.clone(),
        mnesia: problems.mnesia.clone(),
        state: problems.state(),
        proxy: proxy.cloned(),
        cause: problems.cause(),
        is_starting: problems.is_starting(),
        stuck: problems.stuck.clone(),
        near_limit: problems.near_limit.as_ref().map(Message::line),
    }
}
