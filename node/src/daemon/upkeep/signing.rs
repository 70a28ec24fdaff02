//! What this node does for the others: it signs their certificates, seals keys and secrets for them, and, as the leader,
//! drives a CA rotation.

use super::context::Upkeep;
use crate::cluster::signer::IssueError;
use crate::cluster::{Sealed, SecretKeeper};
use relupd_core::chain;
use relupd_core::ids::{NodeId, RaftId};
use relupd_core::state::ClusterState;
use relupd_core::state::authority::duties::Duty;
use relupd_core::state::authority::rotation::{KeyCommand, NextMove};
use relupd_core::state::command::Command;
use relupd_net::transport::FailureLog;
use relupd_sys::clock::{monotonic, wall};
use std::collections::BTreeSet;

/// Keyed by what failed.
pub(super) type Failures = FailureLog<String>;

impl Upkeep {
    /// Proposes at most one command, because it changes the epoch that the others would be fenced with.
    pub(super) async fn sign_and_seal(&self, state: &ClusterState, failures: &mut Failures) {
        let mut report = |duty: &Duty<'_>, error: String| {
            let what = describe(duty);
            if failures.failed(what.clone(), &error, monotonic()) {
                tracing::warn!(error, "cannot {what}");
            }
        };
        let status = self.cluster.raft_status();
        let (leader, voters) = (self.cluster.leader(), &status.membership.voters);
        for duty in Vec::from_iter(state.duties(self.cluster.me(), leader, voters, wall())) {
            match self.command_for(&duty, state, leader, voters) {
                Ok(None) => {}
                Ok(Some(command)) => {
                    if let Err(error) = self.propose(state.fenced(command)).await {
                        report(&duty, chain(&error));
                    }
                    return;
                }
                Err(error) => report(&duty, chain(&error)),
            }
        }
    }

    fn command_for(
        &self,
        duty: &Duty<'_>,
        state: &ClusterState,
        leader: Option<NodeId>,
        voters: &BTreeSet<RaftId>,
    ) -> Result<Option<Command>, IssueError> {
        Ok(match *duty {
            Duty::SealKey(node) => {
                self.signer.seal_for(state, node)?.map(|sealed| Command::SealAuthorityKey { node, sealed })
            }
            Duty::SealSecrets => {
                let first = self.node.secrets.seal_missing(state, leader, voters).pop_first();
                first.map(|(app, sealed)| Command::SealSecrets { app, sealed })
            }
            Duty::Renew(node, request) => {
                let issued = self.signer.sign_node(state, node.id, request)?;
                Some(Command::RenewCertificate { node: node.id, certificate: issued.record, der: issued.der })
            }
            Duty::Certify(app) => self.signer.certify(state, app)?,
            Duty::Rotate(next) => self.rotate(state, voters, next)?.map(Box::new).map(Command::Keys),
        })
    }

    fn rotate(
        &self,
        state: &ClusterState,
        voters: &BTreeSet<RaftId>,
        next: NextMove,
    ) -> Result<Option<KeyCommand>, IssueError> {
        Ok(Some(match next {
            NextMove::Introduce => KeyCommand::Introduce(
                self.signer.successor(state, &(&state.signers(voters) - &state.authority.outdated))?,
            ),
            NextMove::Reseal(version) => {
                let Some(found) = state.all_secrets().find(|found| found.version == version) else {
                    return Ok(None);
                };
                let value = self.node.secrets.open(found.secret)?;
                let Sealed { value, keys } =
                    SecretKeeper::seal(state, &value, &state.keepers(found.app, found.name, voters))?;
                KeyCommand::Reseal { version, value, keys }
            }
            NextMove::Advance => KeyCommand::Advance,
        }))
    }
}

fn describe(duty: &Duty<'_>) -> String {
    match duty {
        Duty::SealKey(node) => format!("seal the CA's key for node {node}"),
        Duty::SealSecrets => "seal secrets for other nodes".to_owned(),
        Duty::Renew(node, _) => format!("renew the certificate of node {}", node.name),
        Duty::Certify(app) => format!("issue certificates for the VMs of app {}", app.name()),
        Duty::Rotate(_) => "continue the CA rotation".to_owned(),
    }
}
