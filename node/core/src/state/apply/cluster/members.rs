//! Applies commands for nodes, tokens, certificates, operators and the format.

use crate::format::Format;
use crate::ids::{Digest, NodeId, RaftId, TokenId};
use crate::spec::template;
use crate::state::app::App;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::command::{Admission, Applied};
use crate::state::event::EventDetail;
use crate::state::migrate::first;
use crate::state::migrate::rules::Change;
use crate::state::node::{Certificate, HostAddresses, Membership, NodeRecord, OperatorRecord, TokenRecord};
use crate::state::rejection::{BadToken, Rejection};
use crate::state::{ClusterState, Outcome};
use jiff::SignedDuration;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// How long revoked certificates stay on the list after they expire, because clocks may differ between hosts.
const REVOKED_FOR: SignedDuration = SignedDuration::from_hours(30 * 24);

impl ClusterState {
    pub(in crate::state) fn issue_token(&mut self, context: Context<'_>, token: &TokenRecord) -> Outcome {
        let now = context.at;
        let tokens = &mut Arc::make_mut(&mut self.authority).tokens;
        tokens.retain(|_, token| token.expires_at > now);
        tokens.insert(token.id, token.clone());
        let made = EventDetail::TokenMade { token: token.id, expires_at: token.expires_at };
        self.add_event(context, About::CLUSTER, made);
        DONE
    }

    /// Admits a node if its token is unexpired and unused. The proposer has verified the secret.
    pub(in crate::state) fn admit_node(
        &mut self,
        context: Context<'_>,
        token: TokenId,
        node: &Admission,
    ) -> Outcome {
        let reject = |state: &Self, reason: BadToken| {
            Err(Rejection::Token { token, reason: state.fact_or_text(reason, first::bad_token) })
        };
        let Some(record) = self.authority.tokens.get(&token) else {
            return reject(self, BadToken::Unknown);
        };
        if record.expires_at <= context.at {
            return reject(self, BadToken::Expired);
        }
        if let Some(by) = record.used_by {
            let again = self.nodes.get(&by).is_some_and(|known| by == node.id && known.key == node.key);
            return if again { self.admit_again(node) } else { reject(self, BadToken::Used) };
        }
        // Ids are never reused, not even after a removal.
        if self.nodes.contains_key(&node.id) {
            return reject(self, BadToken::KnownHost);
        }
        self.refuse_taken(&node.name, None)?;
        self.refuse_older(node.id, node.reads)?;
        let raft_id = RaftId(self.next.raft_id);
        self.next.raft_id += 1;
        if let Some(record) = Arc::make_mut(&mut self.authority).tokens.get_mut(&token) {
            record.used_by = Some(node.id);
        }
        let record = node.clone().record(raft_id, context.at);
        self.nodes.insert(node.id, Arc::new(record));
        self.place_apps();
        self.add_event(
            context,
            About::node(node.id),
            EventDetail::NodeJoined { name: node.name.clone(), address: node.address },
        );
        Ok(Applied::Admitted { raft_id })
    }

    /// Records another certificate for a joining node that missed the response and retries with the same token and key.
    fn admit_again(&mut self, node: &Admission) -> Outcome {
        let raft_id = self.present(node.id)?.raft_id;
        if let Some(record) = self.nodes.get_mut(&node.id).map(Arc::make_mut) {
            record.certificates.push(node.certificate.clone());
        }
        Ok(Applied::Admitted { raft_id })
    }

    pub(in crate::state) fn describe_node(
        &mut self,
        node: NodeId,
        address: SocketAddr,
        labels: &BTreeMap<String, String>,
        daemon_version: &str,
        reads: Format,
    ) -> Outcome {
        self.present(node)?;
        self.refuse_older(node, reads)?;
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            record.address = address;
            record.labels = record.labels_from(labels);
            daemon_version.clone_into(&mut record.daemon_version);
            record.reads = reads;
        }
        self.place_apps();
        DONE
    }

    pub(in crate::state) fn request_certificate(&mut self, node: NodeId, request: &[u8]) -> Outcome {
        self.present(node)?;
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            record.renewal = Some(request.to_vec());
        }
        DONE
    }

    pub(in crate::state) fn renew_certificate(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        certificate: &Certificate,
        der: &[u8],
    ) -> Outcome {
        self.present(node)?;
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            record.certificates.retain(|old| old.not_after > context.at);
            record.certificates.push(certificate.clone());
            record.renewal = None;
            record.renewed = Some(der.to_vec());
        }
        self.add_event(
            context,
            About::node(node),
            EventDetail::CertificateRenewed { not_after: certificate.not_after },
        );
        DONE
    }

    pub(in crate::state) fn remove_node(&mut self, context: Context<'_>, node: NodeId) -> Outcome {
        let name = self.present(node)?.name.clone();
        if self.present_nodes().count() == 1 {
            return Err(Rejection::LastNode(node));
        }
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            record.membership = Membership::Removed { at: context.at };
            let certificates = record.certificates.clone();
            self.revoke(context, certificates);
        }
        self.withdraw_authority_key(node);
        Arc::make_mut(&mut self.authority).outdated.remove(&node);
        self.note_lost_data(node);
        self.unplace_node(node);
        self.place_apps();
        self.end_tasks_on(context, node);
        self.end_removed_apps_on(context, node);
        self.leave_rollouts(node);
        self.add_event(context, About::node(node), EventDetail::NodeRemoved { name });
        DONE
    }

    pub(in crate::state) fn set_host_addresses(
        &mut self,
        node: NodeId,
        addresses: &HostAddresses,
    ) -> Outcome {
        self.present(node)?;
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            record.host = Some(addresses.clone());
        }
        DONE
    }

    pub(in crate::state) fn rename_node(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        name: &str,
    ) -> Outcome {
        let former = self.present(node)?.name.clone();
        if former == name {
            return DONE;
        }
        self.refuse_taken(name, Some(node))?;
        // Its release root depends on the node's name.
        let is_named = |app: &&App| {
            let is_there = app.instances.get(&node).is_some_and(|instance| !instance.is_empty());
            is_there && template::names_node(&app.spec.root)
        };
        if let Some(app) = self.apps.values().find(is_named) {
            return Err(Rejection::RootNamesNode(app.name().clone()));
        }
        if let Some(record) = self.nodes.get_mut(&node).map(Arc::make_mut) {
            record.name = name.to_owned();
        }
        self.add_event(
            context,
            About::node(node),
            EventDetail::NodeRenamed { former, name: name.to_owned() },
        );
        DONE
    }

    /// Refuses a name that another node has. From format 11 on, names are case-insensitive, as in DNS.
    fn refuse_taken(&self, name: &str, by: Option<NodeId>) -> Result<(), Rejection> {
        let is_one = |other: &str| match self.format.has(Change::AnyCase) {
            true => other.eq_ignore_ascii_case(name),
            false => other == name,
        };
        if self.present_nodes().any(|present| Some(present.id) != by && is_one(&present.name)) {
            return Err(Rejection::NodeNameTaken { name: name.to_owned() });
        }
        Ok(())
    }

    /// Revokes the certificates. Also drops those that expired long ago.
    fn revoke(&mut self, context: Context<'_>, certificates: Vec<Certificate>) {
        let revoked = certificates.into_iter().map(|certificate| (certificate.serial, certificate.not_after));
        let refused = &mut Arc::make_mut(&mut self.authority).revoked;
        refused.extend(revoked);
        refused.retain(|_, not_after| context.at.duration_since(*not_after) < REVOKED_FOR);
    }

    pub(in crate::state) fn seal_authority_key(&mut self, node: NodeId, sealed: &[u8]) -> Outcome {
        self.present(node)?;
        Arc::make_mut(&mut self.authority).sealed_keys.insert(node, sealed.to_vec());
        DONE
    }

    pub(in crate::state) fn add_operator(
        &mut self,
        context: Context<'_>,
        operator: &OperatorRecord,
    ) -> Outcome {
        if self.authority.operators.contains_key(&operator.name) {
            return Err(Rejection::OperatorExists(operator.name.clone()));
        }
        Arc::make_mut(&mut self.authority).operators.insert(operator.name.clone(), operator.clone());
        self.add_event(context, About::CLUSTER, EventDetail::OperatorAdded { name: operator.name.clone() });
        DONE
    }

    pub(in crate::state) fn replace_operator_key(
        &mut self,
        context: Context<'_>,
        name: &str,
        certificate: &Certificate,
        key: Digest,
    ) -> Outcome {
        let Some(operator) = Arc::make_mut(&mut self.authority).operators.get_mut(name) else {
            return Err(Rejection::NoSuchOperator(name.to_owned()));
        };
        operator.key = Some(key);
        let old = std::mem::replace(&mut operator.certificate, certificate.clone());
        self.revoke(context, vec![old]);
        // The new identity has every CA that the cluster trusts.
        self.stop_awaiting_operator(name);
        self.add_event(context, About::CLUSTER, EventDetail::OperatorRenewed { name: name.to_owned() });
        DONE
    }

    pub(in crate::state) fn revoke_operator(&mut self, context: Context<'_>, name: &str) -> Outcome {
        let Some(operator) = Arc::make_mut(&mut self.authority).operators.remove(name) else {
            return Err(Rejection::NoSuchOperator(name.to_owned()));
        };
        self.revoke(context, vec![operator.certificate]);
        self.stop_awaiting_operator(name);
        self.add_event(context, About::CLUSTER, EventDetail::OperatorRevoked { name: name.to_owned() });
        DONE
    }

    pub(in crate::state) fn set_console_right(
        &mut self,
        context: Context<'_>,
        name: &str,
        console: bool,
    ) -> Outcome {
        let Some(operator) = Arc::make_mut(&mut self.authority).operators.get_mut(name) else {
            return Err(Rejection::NoSuchOperator(name.to_owned()));
        };
        if std::mem::replace(&mut operator.console, console) != console {
            self.add_event(
                context,
                About::CLUSTER,
                EventDetail::ConsoleRight { name: name.to_owned(), console },
            );
        }
        DONE
    }

    pub(in crate::state) fn raise_format(&mut self, context: Context<'_>, to: Format) -> Outcome {
        self.refuse_raising(to)?;
        self.add_event(context, About::CLUSTER, EventDetail::FormatRaised { from: self.format, to });
        self.migrate(to, context.at);
        self.format = to;
        DONE
    }

    /// Refuses a raise unless `to` is newer and every node reads it. Also checked before the command enters the log, because
    /// daemons that cannot read the format stop at that entry.
    pub(crate) fn refuse_raising(&self, to: Format) -> Result<(), Rejection> {
        if to <= self.format {
            return Err(Rejection::FormatRaised { format: self.format });
        }
        let behind = |record: &&NodeRecord| record.reads < to;
        let nodes: Vec<NodeId> = self.present_nodes().filter(behind).map(|record| record.id).collect();
        if !nodes.is_empty() {
            return Err(Rejection::FormatUnsupported { to, nodes });
        }
        Ok(())
    }

    /// Refuses a daemon that cannot read the log.
    pub(in crate::state) fn refuse_older(&self, node: NodeId, reads: Format) -> Result<(), Rejection> {
        if reads < self.format {
            return Err(Rejection::DaemonTooOld { node, reads, format: self.format });
        }
        Ok(())
    }

    /// The newest format that every node reads, if it is newer than the current one.
    #[must_use]
    pub fn next_format(&self) -> Option<Format> {
        let common = self.present_nodes().map(|record| record.reads).min()?;
        (common > self.format).then_some(common)
    }
}
