//! The limits that the daemon requests for an app.

use super::memory;
use crate::traffic::redirect::permit;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::spec::MemoryMax;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_sys::durable;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// For both slots together.
    pub memory: Option<MemoryMax>,
    pub denied_ports: BTreeSet<u16>,
    /// All apps together leave the host a reserve of memory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves_reserve: bool,
}

impl Limits {
    #[must_use]
    pub fn of(state: &ClusterState, name: &AppName, node: NodeId) -> Self {
        let Some(app) = state.apps.get(name) else { return Self::default() };
        // A stopped app may have been succeeded by one with the same ports.
        let neighbors =
            state.apps.values().filter(|other| other.running && other.instances.contains_key(&node));
        let taken = BTreeSet::from_iter(neighbors.flat_map(slot_ports));
        Self {
            memory: app.spec.memory_max,
            denied_ports: &taken - &slot_ports(app),
            leaves_reserve: app.spec.derived.is_some(),
        }
    }

    /// Returns the memory limit on this host, in bytes.
    #[must_use]
    pub fn memory_here(&self) -> Option<u64> {
        Some(self.memory?.on_host_with(memory::total()?))
    }

    /// Reads the app's limits. Reports no error, because root reads a file that could link to one the daemon must not see.
    #[must_use]
    pub fn read(app: &AppName) -> Option<Self> {
        serde_json::from_str(&permit::read(&file(app)).ok()??).ok()
    }

    pub fn write(&self, app: &AppName) -> io::Result<()> {
        durable::replace(&file(app), &serde_json::to_vec(self)?, 0o600)
    }
}

/// Returns the path of the app's limits file. relupd-limits@.service names this file too.
fn file(app: &AppName) -> PathBuf {
    format!("/var/lib/relupd/{app}.limits").into()
}

/// Returns the ports of the app's slots: those of the spec, and those of the revision that still runs.
fn slot_ports(app: &App) -> BTreeSet<u16> {
    let running = app.current.as_ref().and_then(|current| app.deployed_settings(current.settings));
    let specs = running.into_iter().chain([&app.spec]);
    specs.filter_map(|spec| spec.listen.as_ref()).flat_map(|listen| listen.ports).collect()
}
