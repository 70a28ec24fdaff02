//! Applies the commands that replace keys and certificates.

use crate::ids::{Digest, NodeId};
use crate::state::app::listed::DomainChange;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::authority::rotation::KeyCommand;
use crate::state::authority::sealed::SealedItems;
use crate::state::command::Command;
use crate::state::event::EventDetail;
use crate::state::migrate::rules::Change;
use crate::state::node::Certificate;
use crate::state::rejection::Rejection;
use crate::state::secret::SecretVersion;
use crate::state::{ClusterState, Outcome};
use std::collections::BTreeMap;
use std::sync::Arc;

impl ClusterState {
    pub(in crate::state) fn change_keys(&mut self, context: Context<'_>, command: &KeyCommand) -> Outcome {
        match command {
            KeyCommand::Rotate => self.rotate(context),
            KeyCommand::SkipOperators => self.skip_operators(),
            KeyCommand::Replace { nodes, operators, pins } => {
                self.replace_authority(context, nodes, operators, pins)
            }
            KeyCommand::Rekey { node, sealing_key, replaces, sealed } => {
                self.rekey(*node, sealing_key, *replaces, sealed)
            }
            KeyCommand::Introduce(new) => self.introduce(context, new),
            KeyCommand::Advance => self.advance(context),
            KeyCommand::Confirm { node, number, step } => self.confirm_step(*node, *number, *step),
            KeyCommand::Reseal { version, value, keys } => self.reseal(*version, value, keys),
            KeyCommand::RenewOperator { name, certificate, key } => {
                self.renew_operator(context, name, certificate, *key)
            }
            KeyCommand::ConfirmOperator { name } => {
                self.stop_awaiting_operator(name);
                DONE
            }
        }
    }

    /// An intruder's commands may follow the start of an urgent rotation in the log.
    pub(in crate::state) fn refuse_newcomers(&self, command: &Command) -> Result<(), Rejection> {
        let admits = matches!(
            command,
            Command::IssueToken { .. }
                | Command::AdmitNode { .. }
                | Command::AddOperator { .. }
                | Command::ReplaceOperatorKey { .. }
        );
        if admits && self.authority.is_suspended() { Err(Rejection::AuthoritySuspended) } else { Ok(()) }
    }

    /// Called after each command that was applied.
    pub(in crate::state) fn count_epoch(&mut self, command: &Command) {
        let uses_keys = match command {
            Command::Keys(command) => !matches!(**command, KeyCommand::Confirm { .. }),
            Command::ChangeHttps { change, .. } => change.has_sealed_key(),
            Command::ChangeDomains { change, .. } => matches!(**change, DomainChange::CreateKey { .. }),
            Command::RenewCertificate { .. }
            | Command::SealAuthorityKey { .. }
            | Command::AddOperator { .. }
            | Command::ReplaceOperatorKey { .. }
            | Command::Certify { .. }
            | Command::SetSecret { .. }
            | Command::SetGeneratedSecret { .. }
            | Command::SealSecrets { .. }
            | Command::SetWebhook { .. } => true,
            _ => false,
        };
        if uses_keys && self.format.has(Change::Rotation) {
            Arc::make_mut(&mut self.authority).epoch += 1;
        }
    }

    /// Not fenced by the epoch, so that all nodes can do this at the same time.
    fn rekey(&mut self, node: NodeId, sealing_key: &[u8], replaces: Digest, sealed: &SealedItems) -> Outcome {
        self.present(node)?;
        if self.sealed_for(node).digest() != replaces {
            return Err(Rejection::KeysChanged);
        }
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            // A pending request is for a key that is as old as the sealing key.
            (record.sealing_key, record.renewal) = (sealing_key.to_vec(), None);
        }
        let authority = Arc::make_mut(&mut self.authority);
        authority.outdated.remove(&node);
        match (authority.sealed_keys.get_mut(&node), &sealed.authority_key) {
            (Some(old), Some(new)) => old.clone_from(new),
            (_, _) => self.withdraw_authority_key(node),
        }
        for (version, secret) in self.secrets_mut().filter(|(_, secret)| secret.keys.contains_key(&node)) {
            let secret = Arc::make_mut(secret);
            secret.keys.remove(&node);
            secret.keys.extend(sealed.secrets.get(version).map(|key| (node, key.clone())));
            secret.former_readers.extend((!secret.keys.contains_key(&node)).then_some(node));
        }
        for (name, app) in &mut self.apps {
            let identity =
                app.cluster.as_mut().and_then(|cluster| Arc::make_mut(cluster).identities.get_mut(&node));
            let Some(identity) = identity.map(Arc::make_mut) else { continue };
            match (&mut identity.credentials, sealed.credentials.get(name)) {
                (Some(old), Some(new)) => old.sealed.clone_from(new),
                (old, _) => *old = None,
            }
        }
        DONE
    }

    pub(in crate::state) fn withdraw_authority_key(&mut self, node: NodeId) {
        let authority = Arc::make_mut(&mut self.authority);
        if authority.sealed_keys.remove(&node).is_some() && self.format.has(Change::Rotation) {
            authority.former_holders.insert(node);
        }
    }

    fn reseal(&mut self, version: u64, value: &[u8], keys: &BTreeMap<NodeId, Vec<u8>>) -> Outcome {
        self.rotation_mut().ok_or(Rejection::KeysChanged)?.secrets.remove(&version);
        if let Some((_, secret)) = self.secrets_mut().find(|(found, _)| **found == version) {
            let secret = Arc::make_mut(secret);
            secret.former_readers.extend(secret.keys.keys().filter(|node| !keys.contains_key(node)));
            (secret.value, secret.keys) = (value.to_vec(), keys.clone());
        }
        DONE
    }

    fn secrets_mut(&mut self) -> impl Iterator<Item = (&u64, &mut Arc<SecretVersion>)> {
        let of_apps =
            self.apps.values_mut().map(|app| &mut app.secrets).chain(self.early_secrets.values_mut());
        of_apps.flat_map(BTreeMap::values_mut).flatten()
    }

    fn renew_operator(
        &mut self,
        context: Context<'_>,
        name: &str,
        certificate: &Certificate,
        key: Digest,
    ) -> Outcome {
        let operator = Arc::make_mut(&mut self.authority).operators.get_mut(name);
        let operator = operator.filter(|operator| operator.key.is_none_or(|known| known == key));
        let operator = operator.ok_or_else(|| Rejection::NoSuchOperator(name.to_owned()))?;
        (operator.certificate, operator.key) = (certificate.clone(), Some(key));
        self.add_event(context, About::CLUSTER, EventDetail::OperatorRenewed { name: name.to_owned() });
        DONE
    }

    pub(in crate::state) fn stop_awaiting_operator(&mut self, name: &str) {
        Arc::make_mut(&mut self.authority).locked_out.remove(name);
        if let Some(rotation) = self.rotation_mut() {
            rotation.operators.remove(name);
        }
    }
}
