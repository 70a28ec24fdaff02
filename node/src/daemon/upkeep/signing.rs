//! What this node does for the others: it signs their certificates, seals keys and secrets for them, and, as the leader,
//! drives a CA rotation.

use super::context::Upkeep;
use crate::cluster::signer::IssueError;
use crate::cluster::{Sealed, SecretKeeper};
use relupd_core::chain;
use relupd_core::ids::{NodeId, RaftId};
use relupd_core::state::ClusterState;
use relupd_core::state::command::Command;
use relupd_core::state::rotation::{KeyCommand, NextMove};
use relupd_net::transport::FailureLog;
use relupd_sys::clock::{monotonic, wall};
use std::collections::BTreeSet;

/// Keyed by what failed.
pub(super) type Failures = FailureLog<String>;

/// What a command is for, and the command unless none is needed.
type Duty = (String, Result<Option<Command>, IssueError>);

impl Upkeep {
    /// Proposes at most one command, because it changes the epoch that the others would be fenced with.
    pub(super) async fn sign_and_seal(&self, state: &ClusterState, failures: &mut Failures) {
        let mut report = |what: String, error: String| {
            if failures.failed(what.clone(), &error, monotonic()) {
                tracing::warn!(error, "cannot {what}");
            }
        };
        let voters = self.cluster.raft_status().membership.voters.clone();
        let due = self.duties(state, &voters).find_map(|(what, command)| match command {
            Ok(command) => command.map(|command| (what, command)),
            Err(error) => {
                report(what, chain(&error));
                None
            }
        });
        if let Some((what, command)) = due
            && let Err(error) = self.propose(state.fenced(command)).await
        {
            report(what, error.to_string());
        }
    }

    fn duties<'a>(
        &'a self,
        state: &'a ClusterState,
        voters: &'a BTreeSet<RaftId>,
    ) -> impl Iterator<Item = Duty> {
        let leader = self.cluster.raft_status().leader;
        let leader = state.present_nodes().find(|node| Some(node.raft_id) == leader).map(|node| node.id);
        let holds = |node: &NodeId| state.authority.sealed_keys.contains_key(node);
        let leads = self.leads() && self.signer.can_sign(state);
        let signs = leads && !state.authority.is_suspended();

        // If the leader does not hold the key yet, any node that does seals it for the others.
        let seals = leads || (self.signer.can_sign(state) && leader.is_some_and(|leader| !holds(&leader)));
        let lacking =
            seals.then(|| state.signers(voters)).into_iter().flatten().filter(move |node| !holds(node));
        let keys = lacking.map(|node| {
            let sealed = self.signer.seal_for(state, node);
            let command =
                sealed.map(|sealed| sealed.map(|sealed| Command::SealAuthorityKey { node, sealed }));
            (format!("seal the CA's key for node {node}"), command)
        });
        let secrets = self.node.secrets.seal_missing(state, leader, voters).into_iter();
        let secrets = secrets.map(|(app, sealed)| {
            (format!("seal the secrets of app {app}"), Ok(Some(Command::SealSecrets { app, sealed })))
        });
        let renewals = state.present_nodes().filter(move |_| signs).filter_map(|node| {
            let issued = self.signer.sign_node(state, node.id, node.renewal.as_ref()?);
            let command = issued.map(|issued| {
                Some(Command::RenewCertificate { node: node.id, certificate: issued.record, der: issued.der })
            });
            Some((format!("renew the certificate of node {}", node.name), command))
        });
        let apps = state.apps.values().filter(move |app| signs && app.cluster.is_some());
        let apps = apps.map(|app| {
            (format!("issue certificates for the VMs of app {}", app.name()), self.signer.certify(state, app))
        });
        let next = state.next_move(self.cluster.me(), voters, wall()).filter(|_| leads);
        let rotation = next.into_iter().map(|next| {
            let command =
                self.rotate(state, voters, next).map(|command| command.map(Box::new).map(Command::Keys));
            ("continue the CA rotation".to_owned(), command)
        });
        keys.chain(secrets).chain(renewals).chain(apps).chain(rotation)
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
                    SecretKeeper::seal(state, &value, &state.keepers(found.app, voters))?;
                KeyCommand::Reseal { version, value, keys }
            }
            NextMove::Advance => KeyCommand::Advance,
        }))
    }
}
