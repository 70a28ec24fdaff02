//! What a node has to sign or seal for the others.

use super::rotation::NextMove;
use crate::ids::{NodeId, RaftId};
use crate::state::ClusterState;
use crate::state::app::App;
use crate::state::node::NodeRecord;
use jiff::Timestamp;
use std::collections::BTreeSet;

#[derive(Debug)]
pub enum Duty<'a> {
    /// Seal the CA's key for this node.
    SealKey(NodeId),
    /// Seal what [`ClusterState::unsealed`] lists.
    SealSecrets,
    /// Sign this node's request.
    Renew(&'a NodeRecord, &'a [u8]),
    /// Issue certificates for the app's VMs.
    Certify(&'a App),
    Rotate(NextMove),
}

impl ClusterState {
    /// The duties of `me`, most urgent first.
    pub fn duties<'a>(
        &'a self,
        me: NodeId,
        leader: Option<NodeId>,
        voters: &BTreeSet<RaftId>,
        now: Timestamp,
    ) -> impl Iterator<Item = Duty<'a>> + use<'a> {
        let holds = move |node: &NodeId| self.authority.sealed_keys.contains_key(node);
        let leads = leader == Some(me) && holds(&me);
        let signs = leads && !self.authority.is_suspended();
        // If the leader does not hold the key yet, any node that does seals it for the others.
        let seals = leads || (holds(&me) && leader.is_some_and(|leader| !holds(&leader)));

        let keys = seals.then(|| self.signers(voters)).into_iter().flatten().filter(move |node| !holds(node));
        let secrets = (!self.unsealed(me, leader, voters).is_empty()).then_some(Duty::SealSecrets);
        let renewals = signs.then(|| self.present_nodes()).into_iter().flatten();
        let certifies = signs && self.is_live();
        let apps =
            self.apps.values().filter(move |app| certifies && self.uncertified(app, now).next().is_some());
        let rotation = (leads && self.is_live()).then(|| self.next_move(me, voters, now)).flatten();
        keys.map(Duty::SealKey)
            .chain(secrets)
            .chain(renewals.filter_map(|node| Some(Duty::Renew(node, node.renewal.as_ref()?))))
            .chain(apps.map(Duty::Certify))
            .chain(rotation.map(Duty::Rotate))
    }

    /// The nodes whose VM of this app needs a certificate, and may get one.
    pub fn uncertified<'a>(&'a self, app: &'a App, now: Timestamp) -> impl Iterator<Item = &'a NodeRecord> {
        let due = app.to_certify(now).filter(|node| self.authority.may_seal_for(*node));
        due.filter_map(|node| self.present(node).ok())
    }

    /// The member with this raft id.
    #[must_use]
    pub fn node_of(&self, raft: RaftId) -> Option<NodeId> {
        self.present_nodes().find(|node| node.raft_id == raft).map(|node| node.id)
    }
}
