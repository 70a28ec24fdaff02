//! The replicated state. The same log must produce the same state on every node (S8), so this module may depend only on
//! the state and the entry. `node/tests/daemon/architecture.rs` checks that it has no side effects.

pub mod actor;
pub mod app;
mod apply;
pub mod authority;
pub mod command;
mod encoding;
pub mod event;
pub mod invariants;
mod legality;
mod migrate;
pub mod node;
pub mod proposer;
pub mod rejection;
pub mod release;
pub mod rollout;
pub mod secret;
pub mod webhook;

use crate::format::{FactOrText, Format};
use crate::ids::{
    AppName, ClusterId, CommandId, Digest, NodeId, PlanId, ReleaseName, ReleaseVersion, RolloutId,
};
use app::App;
use authority::Authority;
use command::Applied;
use event::Event;
use jiff::Timestamp;
use node::NodeRecord;
use rejection::Rejection;
use release::{ReleaseRecord, RemovedRelease, RevisionId};
use rollout::{Failure, Plan, Rollout};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The result of applying an entry.
pub type Outcome = Result<Applied, Rejection>;

/// Everything that the cluster agrees on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    pub cluster: ClusterId,
    /// The format that all nodes read and write.
    #[serde(default = "Format::first")]
    pub format: Format,
    pub authority: Arc<Authority>,
    /// Current and removed nodes. Behind an `Arc`, like all large parts: the state is cloned for every entry applied
    /// during a read, and an entry changes little of it.
    pub nodes: BTreeMap<NodeId, Arc<NodeRecord>>,
    pub releases: Arc<BTreeMap<ReleaseName, BTreeMap<ReleaseVersion, Arc<ReleaseRecord>>>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed: Arc<BTreeMap<ReleaseName, BTreeMap<ReleaseVersion, RemovedRelease>>>,
    /// Releases that no rollout may use, by manifest.
    pub quarantine: BTreeMap<Digest, Quarantine>,
    pub apps: BTreeMap<AppName, App>,
    /// The secrets of apps that have no spec yet, with one version each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub early_secrets: BTreeMap<AppName, secret::Secrets>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub webhooks: BTreeMap<String, Arc<webhook::Webhook>>,
    /// Empty without webhooks.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub alerts: Arc<BTreeSet<webhook::alert::Alert>>,
    /// The newest plans.
    pub plans: BTreeMap<PlanId, Arc<Plan>>,
    /// Running rollouts, and the newest ended ones.
    pub rollouts: BTreeMap<RolloutId, Arc<Rollout>>,
    /// Latest events, oldest first.
    pub events: VecDeque<Arc<Event>>,
    pub next: Counters,
    /// Outcomes of the latest commands, oldest first, so that a command that is sent twice is applied once.
    pub recent: VecDeque<(CommandId, Outcome)>,
}

/// A release that no rollout may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    pub name: ReleaseName,
    pub version: ReleaseVersion,
    /// The rollout in which it failed.
    pub rollout: RolloutId,
    pub reason: FactOrText<Failure>,
    pub since: Timestamp,
}

/// The next unused ids. They only increase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    pub raft_id: u64,
    pub plan: u64,
    pub rollout: u64,
    pub generation: u64,
    pub event: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lease: u64,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The initial state of a cluster: its first node and its CA.
#[derive(Clone, Debug)]
pub struct Genesis {
    pub cluster: ClusterId,
    /// PEM.
    pub certificate: String,
    /// The CA's key, sealed for the first node.
    pub sealed_key: Vec<u8>,
    /// Its `raft_id` is the first one in use.
    pub first: NodeRecord,
}

impl ClusterState {
    /// A cluster of one node, in the newest format: no older daemon has to read it.
    #[must_use]
    pub fn new(genesis: Genesis) -> Self {
        let Genesis { cluster, certificate, sealed_key, first } = genesis;
        let mut state = Self::awaited(cluster);
        state.format = Format::NEWEST;
        state.next.raft_id = first.raft_id.0 + 1;
        let authority = Arc::make_mut(&mut state.authority);
        authority.certificate = certificate;
        authority.sealed_keys.insert(first.id, sealed_key);
        state.nodes.insert(first.id, Arc::new(first));
        state
    }

    /// The commit that a revision's release was built from.
    #[must_use]
    pub fn commit_of(&self, revision: &RevisionId) -> Option<&release::Commit> {
        self.release(&revision.name, &revision.version).ok()?.origin.as_ref()?.commit.as_ref()
    }

    /// The state of a node that has not received one from the leader yet.
    #[must_use]
    pub fn awaited(cluster: ClusterId) -> Self {
        Self {
            cluster,
            format: Format::FIRST,
            authority: Arc::default(),
            nodes: BTreeMap::new(),
            releases: Arc::default(),
            removed: Arc::default(),
            quarantine: BTreeMap::new(),
            apps: BTreeMap::new(),
            early_secrets: BTreeMap::new(),
            webhooks: BTreeMap::new(),
            alerts: Arc::default(),
            plans: BTreeMap::new(),
            rollouts: BTreeMap::new(),
            events: VecDeque::new(),
            next: Counters { raft_id: 1, plan: 1, rollout: 1, generation: 1, event: 1, lease: 0 },
            recent: VecDeque::new(),
        }
    }

    /// A member of the cluster. Fails if the node never joined or was removed.
    pub fn present(&self, node: NodeId) -> Result<&NodeRecord, Rejection> {
        self.nodes
            .get(&node)
            .map(Arc::as_ref)
            .filter(|record| record.is_present())
            .ok_or(Rejection::NoSuchNode(node))
    }

    pub fn present_nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values().map(Arc::as_ref).filter(|record| record.is_present())
    }

    pub fn app(&self, name: &AppName) -> Result<&App, Rejection> {
        self.apps.get(name).ok_or_else(|| Rejection::NoSuchApp(name.clone()))
    }

    pub fn release(&self, name: &ReleaseName, version: &ReleaseVersion) -> Result<&ReleaseRecord, Rejection> {
        self.releases
            .get(name)
            .and_then(|versions| versions.get(version).map(Arc::as_ref))
            .ok_or_else(|| Rejection::NoSuchRelease { name: name.clone(), version: version.clone() })
    }

    #[must_use]
    pub fn removed_release(&self, name: &ReleaseName, version: &ReleaseVersion) -> Option<&RemovedRelease> {
        self.removed.get(name)?.get(version)
    }

    pub fn rollout(&self, id: RolloutId) -> Result<&Rollout, Rejection> {
        self.rollouts.get(&id).map(Arc::as_ref).ok_or(Rejection::NoSuchRollout(id))
    }

    fn rollout_mut(&mut self, id: RolloutId) -> Result<&mut Rollout, Rejection> {
        self.rollouts.get_mut(&id).map(Arc::make_mut).ok_or(Rejection::NoSuchRollout(id))
    }

    /// The revisions that successive rollbacks would return to.
    pub fn earlier_revisions<'a>(&self, app: &'a App) -> impl Iterator<Item = &'a RevisionId> {
        let current = app.current.as_ref();
        let revisions = app.history.iter().rev().map(|past| &past.revision);
        revisions.skip_while(move |revision| Some(*revision) != current).skip(1).filter(move |revision| {
            let known = self
                .release(&revision.name, &revision.version)
                .is_ok_and(|record| revision.is_of(&record.id));
            let is_other = current.is_some_and(|current| !app.is_same(revision, current));
            known && is_other && self.refuse_quarantined(&revision.release()).is_ok()
        })
    }

    /// The app's nodes that are in progress, across all of its rollouts (S2).
    #[must_use]
    pub fn in_flight(&self, app: &App) -> Vec<NodeId> {
        let if_in_flight = |node: &NodeId, instance: &app::Instance| {
            let assignment = instance.assignment.as_ref()?;
            let step = &self.rollouts.get(&assignment.rollout)?.nodes.get(node)?.step;
            step.is_in_flight().then_some(*node)
        };
        app.instances.iter().filter_map(|(node, instance)| if_in_flight(node, instance)).collect()
    }

    pub fn refuse_quarantined(&self, release: &release::ReleaseId) -> Result<(), Rejection> {
        match self.quarantine.get(&release.manifest) {
            None => Ok(()),
            Some(quarantine) => Err(Rejection::Quarantined {
                version: release.version.clone(),
                digest: release.manifest,
                reason: Box::new(quarantine.reason.clone()),
            }),
        }
    }
}
