//! Checks that an upgraded VM connects to the running VMs that its predecessor was connected to. Otherwise it starts
//! without their data, and each further restart would discard another copy.

use crate::clock::Monotonic;
use crate::ids::{BootNonce, NodeId, RolloutId};
use crate::spec::{DistributionMode, GateAction};
use crate::state::ClusterState;
use crate::state::rollout::Rollout;
use crate::state::rollout::finding::Finding;
use crate::state::rollout::kind::RolloutKind;
use crate::state::rollout::purpose::Purpose;
use crate::words::Names as _;
use std::collections::BTreeSet;
use std::time::Duration;

/// Several attempts to connect fit into this time. So does noticing that a peer has hung or lost power.
const CONNECTS_WITHIN: Duration = Duration::from_secs(30);

/// The result for one VM boot. There is none while the VM still has time to connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejoin {
    pub rollout: RolloutId,
    pub boot: BootNonce,
    /// `None` if the VM has connected, or cannot say.
    pub finding: Option<Finding>,
}

impl Rollout {
    /// What a VM that stays unconnected does to this rollout.
    #[must_use]
    pub fn rejoin_gate(&self) -> GateAction {
        let is_managed =
            matches!(self.spec.distribution.mode, DistributionMode::Tls | DistributionMode::Both);
        if !self.watches_peers || !is_managed {
            return GateAction::Ignore;
        }
        let is_last = self.plan.purpose == Purpose::CatchUp || self.plan.kind() == RolloutKind::RestartOne;
        match self.spec.upgrade.peers_gate() {
            // No other instance follows, so a halt would protect nothing.
            GateAction::Fail if is_last => GateAction::Warn,
            action => action,
        }
    }
}

#[derive(Debug, Default)]
pub struct RejoinWatch {
    /// The last known connections before this rollout ordered the node to upgrade. Without them, the VM is expected to
    /// connect to all peers.
    before: Option<(RolloutId, BTreeSet<NodeId>)>,
    /// The VM that is being watched, and since when.
    watched: Option<(RolloutId, BootNonce, Monotonic)>,
    result: Option<Rejoin>,
}

impl RejoinWatch {
    /// Takes the connections of a VM that the rollout has not changed, or `None` if it did not respond.
    pub fn remember(&mut self, rollout: RolloutId, connected: Option<BTreeSet<NodeId>>) {
        if let Some(connected) = connected {
            self.before = Some((rollout, connected));
        }
    }

    /// Takes the connections of the upgraded VM, or `None` if it did not respond. `running` holds the other nodes whose VM
    /// could accept a connection now.
    pub fn judge(
        &mut self,
        (state, rollout): (&ClusterState, &Rollout),
        boot: &BootNonce,
        connected: Option<&BTreeSet<NodeId>>,
        running: &BTreeSet<NodeId>,
        now: Monotonic,
    ) -> Option<Rejoin> {
        self.watched.take_if(|(id, known, _)| *id != rollout.id || known != boot);
        if self.watched.is_none() {
            self.result = None;
        }
        let (.., since) = self.watched.get_or_insert_with(|| (rollout.id, boot.clone(), now));
        // A connection that is lost later is not the restart's doing.
        if self.result.as_ref().is_some_and(|result| result.finding.is_none()) {
            return self.result.clone();
        }
        let mut missing = running.clone();
        if let Some((_, before)) = self.before.as_ref().filter(|(id, _)| *id == rollout.id) {
            missing.retain(|node| before.contains(node));
        }
        missing.retain(|node| connected.is_none_or(|connected| !connected.contains(node)));
        let is_due = now.since(*since) >= CONNECTS_WITHIN.min(rollout.spec.upgrade.progress_deadline / 2);
        if !missing.is_empty() && !is_due {
            return None;
        }
        let mut peers = Vec::from_iter(missing.into_iter().map(|node| state.of(node)));
        peers.sort();
        let finding = (connected.is_some() && !peers.is_empty()).then_some(Finding::Unconnected { peers });
        self.result = Some(Rejoin { rollout: rollout.id, boot: boot.clone(), finding });
        self.result.clone()
    }
}
