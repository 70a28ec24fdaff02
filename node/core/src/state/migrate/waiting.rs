//! What a daemon may do in a cluster whose format is too old to manage apps in.

use crate::format::Format;
use crate::state::ClusterState;
use crate::state::command::Command;
use crate::state::migrate::rules::Change;
use crate::state::node::NodeRecord;
use crate::state::rejection::Rejection;

impl ClusterState {
    /// Whether this daemon manages apps in the cluster's format. Until then, it leaves them and the proxy alone.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.format >= Format::OLDEST_LIVE
    }

    /// Fails unless the cluster [is live](Self::is_live).
    pub fn require_live(&self) -> Result<(), Rejection> {
        if self.is_live() {
            return Ok(());
        }
        Err(Rejection::FormatNotRaised { needs: Format::OLDEST_LIVE, format: self.format })
    }

    /// The nodes that keep the cluster from becoming live, because they have not reported that they read its format.
    pub fn nodes_blocking_raise(&self) -> impl Iterator<Item = &NodeRecord> {
        self.present_nodes().filter(|node| node.reads < Format::OLDEST_LIVE)
    }

    /// The command that makes the cluster live, once it is needed and every node reads its format.
    ///
    /// Propose it as [`Actor::Local`](crate::state::actor::Actor::Local): a leader of the previous release accepts a raise
    /// only from a person.
    #[must_use]
    pub fn automatic_raise(&self) -> Option<Command> {
        let has_arrived = !self.nodes.is_empty();
        (has_arrived && !self.is_live() && self.nodes_blocking_raise().next().is_none())
            .then_some(Command::RaiseFormat { to: Format::OLDEST_LIVE })
    }

    /// Returns the command as it may enter the log, or rejects it if some node could not read it.
    pub fn proposable(&self, mut command: Command) -> Result<Command, Rejection> {
        if !command.leads_to_raise() {
            self.require_live()?;
        }
        self.refuse_newer(&command)?;
        if let Command::RemoveNode { unavailable, .. } = &mut command
            && !self.format.has(Change::QuorumGuard)
        {
            *unavailable = None;
        }
        Ok(command)
    }
}

impl Command {
    /// Whether a cluster needs this command to reach the raise: to remove a dead node, to keep its keys on its voters, and
    /// to keep its nodes' certificates valid.
    fn leads_to_raise(&self) -> bool {
        match self {
            Self::Fenced { command, .. } => command.leads_to_raise(),
            Self::RaiseFormat { to } => *to == Format::OLDEST_LIVE,
            Self::DescribeNode { .. }
            | Self::RemoveNode { .. }
            | Self::SealAuthorityKey { .. }
            | Self::SealSecrets { .. }
            | Self::RequestCertificate { .. }
            | Self::RenewCertificate { .. } => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::RaftId;
    use crate::samples::{admission, app, genesis, node};
    use jiff::Timestamp;
    use std::collections::BTreeSet;
    use std::sync::Arc;

    /// A cluster with one node for each of `reads`.
    fn cluster(format: u16, reads: &[u16]) -> ClusterState {
        let nodes = (1..).zip(reads).map(|(number, reads)| {
            let record = admission(number).record(RaftId(number), Timestamp::UNIX_EPOCH);
            (record.id, Arc::new(NodeRecord { reads: Format(*reads), ..record }))
        });
        ClusterState { format: Format(format), nodes: nodes.collect(), ..genesis() }
    }

    #[test]
    fn an_old_cluster_is_raised_to_the_previous_releases_format_once_every_node_reads_it() {
        let raise = Some(Command::RaiseFormat { to: Format::OLDEST_LIVE });
        assert_eq!(cluster(1, &[16, 16]).automatic_raise(), raise);
        assert_eq!(cluster(11, &[16, 15]).automatic_raise(), raise);
        assert_eq!(cluster(15, &[16, 16]).automatic_raise(), None, "only an operator ends the fallback");
        assert_eq!(cluster(1, &[]).automatic_raise(), None, "the state has not arrived");

        let blocked = cluster(14, &[16, 14, 15]);
        assert_eq!(blocked.automatic_raise(), None);
        assert_eq!(Vec::from_iter(blocked.nodes_blocking_raise().map(|node| node.id)), [node(2)]);
    }

    #[test]
    fn an_old_cluster_takes_only_the_commands_that_lead_to_the_raise() {
        let state = cluster(12, &[16, 14]);
        let waiting = Err(Rejection::FormatNotRaised { needs: Format::OLDEST_LIVE, format: Format(12) });
        let stop = Command::SetRunning { app: app(), running: false };
        assert_eq!(state.proposable(state.fenced(stop.clone())), waiting);
        assert_eq!(state.proposable(stop.clone()), waiting);
        assert_eq!(state.proposable(Command::RaiseFormat { to: Format(14) }), waiting);

        let seal = state.fenced(Command::SealAuthorityKey { node: node(2), sealed: Vec::new() });
        assert_eq!(state.proposable(seal.clone()), Ok(seal));
        assert_eq!(cluster(15, &[16, 15]).proposable(stop.clone()), Ok(stop));
    }

    #[test]
    fn a_removal_has_no_field_that_its_format_lacks() {
        let removal = |unavailable| Command::RemoveNode { node: node(2), unavailable };
        let guarded = removal(Some(BTreeSet::new()));
        assert_eq!(cluster(11, &[16, 11]).proposable(guarded.clone()), Ok(removal(None)));
        assert_eq!(cluster(12, &[16, 12]).proposable(guarded.clone()), Ok(guarded));
    }
}
