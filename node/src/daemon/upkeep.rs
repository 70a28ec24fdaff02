//! A member's routine maintenance: it reports its settings, renews its certificate halfway through its lifetime, signs
//! other nodes' renewals, seals the CA's key for new voters and secrets for new nodes, ends expired drains, and applies
//! revocations.

use crate::cluster::signer::CertificateSigner;
use crate::cluster::{Cluster, SecretKeeper};
use crate::config::Settings;
use relupd_core::format::Format;
use relupd_core::ids::NodeId;
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Command;
use relupd_net::identity::{IdentityDirectory, NodeIdentity, PrivateKey, Revocations};
use relupd_net::transport::{Credentials, FailureLog};
use relupd_raft::ProposeError;
use relupd_sys::clock::{monotonic, wall};
use relupd_sys::program::program;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Certificates are valid for 30 days and renewed after 15, so an hourly check is enough.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(3600);

/// New voters get the CA's key within this time.
const SEALING_INTERVAL: Duration = Duration::from_secs(10);

/// The delay after a proposal fails for lack of a quorum.
const RETRY: Duration = Duration::from_secs(1);

/// Keyed by operation and node.
type Failures = FailureLog<(&'static str, NodeId)>;

pub(crate) struct Upkeep {
    pub(crate) cluster: Cluster,
    pub(crate) signer: CertificateSigner,
    pub(crate) secrets: SecretKeeper,
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) directory: Arc<IdentityDirectory>,
    pub(crate) identity: NodeIdentity,
    pub(crate) settings: Arc<Settings>,
}

impl Upkeep {
    /// Runs until the member has stopped.
    pub(crate) async fn run(self) {
        let identity = Mutex::new(self.identity.clone());
        // The key of a requested renewal stays in memory until its certificate arrives. After a restart the
        // node requests a new one.
        let pending = Mutex::new(None);
        tokio::join!(
            self.describe(),
            self.follow_state(&identity, &pending),
            self.request_renewals(&pending)
        );
    }

    /// Reports this node's settings to the cluster once, retrying until it succeeds.
    async fn describe(&self) {
        let me = self.cluster.me();
        let mut states = self.cluster.states();
        if states.wait_for(|state| state.nodes.contains_key(&me)).await.is_err() {
            return;
        }
        if let Some(record) = self.cluster.state().nodes.get(&me)
            && record.name != self.settings.node_name
        {
            let (node, host) = (&record.name, &self.settings.node_name);
            tracing::warn!(
                node,
                host,
                "the host was renamed, but the node keeps its name; see `relupctl status`"
            );
        }
        loop {
            // The local state may predate this node's last report.
            if self.cluster.read_barrier().await.is_err() {
                tokio::time::sleep(RETRY).await;
                continue;
            }
            let state = self.cluster.state();
            let Some(record) = state.nodes.get(&me) else { return };
            let version = program().version.as_str();
            let settings = &self.settings;
            if record.address == settings.listen
                && record.labels == settings.labels
                && record.daemon_version == version
                && record.reads == Format::NEWEST
            {
                return;
            }
            let command = Command::DescribeNode {
                node: me,
                address: settings.listen,
                labels: settings.labels.clone(),
                daemon_version: version.to_owned(),
                reads: Format::NEWEST,
            };
            if self.propose(command).await.is_ok() {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn follow_state(&self, identity: &Mutex<NodeIdentity>, pending: &Mutex<Option<PrivateKey>>) {
        let (mut states, mut leadership) = (self.cluster.states(), self.cluster.leadership());
        let mut failures = FailureLog::new(Duration::ZERO);
        loop {
            let state = states.borrow_and_update().clone();
            let leads = leadership.borrow_and_update().is_self;
            self.credentials.set_revocations(revocations(&state));
            self.adopt_renewal(&state, identity, pending).await;
            let can_sign = self.signer.can_sign(&state);
            if leads && can_sign {
                self.sign_renewals(&state, &mut failures).await;
                self.certify_apps(&state, &mut failures).await;
            }
            // If the leader does not hold the key yet, any node that does seals it for the others.
            let leader_has_it = self.leader_holds_key(&state);
            if can_sign && (leads || !leader_has_it) {
                self.seal_for_voters(&state, &mut failures).await;
            }
            self.seal_secrets(&state, &mut failures).await;
            if leads {
                self.end_drains(&state, &mut failures).await;
            }
            tokio::select! {
                // Voters can change while the state stays the same.
                () = tokio::time::sleep(SEALING_INTERVAL) => {}
                changed = states.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
            }
        }
    }

    fn leader(&self, state: &ClusterState) -> Option<NodeId> {
        let leader = self.cluster.raft_status().leader?;
        state.present_nodes().find(|node| node.raft_id == leader).map(|node| node.id)
    }

    fn leader_holds_key(&self, state: &ClusterState) -> bool {
        self.leader(state).is_none_or(|leader| state.authority.sealed_keys.contains_key(&leader))
    }

    async fn sign_renewals(&self, state: &ClusterState, failures: &mut Failures) {
        for node in state.present_nodes() {
            let Some(request) = &node.renewal else { continue };
            match self.signer.sign_node(state, node.id, request) {
                Ok(issued) => {
                    let (certificate, der) = (issued.record, issued.der);
                    let command = Command::RenewCertificate { node: node.id, certificate, der };
                    if let Err(error) = self.propose(command).await
                        && failures.failed(("renew", node.id), &error.to_string(), monotonic())
                    {
                        tracing::warn!(node = node.name, %error, "cannot propose a renewed certificate");
                    }
                }
                Err(error) => {
                    if failures.failed(("renew", node.id), &error.to_string(), monotonic()) {
                        tracing::error!(node = node.name, %error, "cannot renew the node's certificate");
                    }
                }
            }
        }
    }

    /// Every voter holds the CA's key, so that the cluster can sign certificates as long as it has a quorum. With a
    /// single voter the learners hold it too, because one of them may have to recover the cluster.
    async fn seal_for_voters(&self, state: &ClusterState, failures: &mut Failures) {
        let voters = self.cluster.raft_status().membership.voters.clone();
        let sole = voters.len() == 1;
        let lacking: Vec<NodeId> = state
            .present_nodes()
            .filter(|node| {
                (sole || voters.contains(&node.raft_id))
                    && !state.authority.sealed_keys.contains_key(&node.id)
            })
            .map(|node| node.id)
            .collect();
        for node in lacking {
            match self.signer.seal_for(state, node) {
                Ok(Some(sealed)) => {
                    if let Err(error) = self.propose(Command::SealAuthorityKey { node, sealed }).await
                        && failures.failed(("seal", node), &error.to_string(), monotonic())
                    {
                        tracing::warn!(%node, %error, "cannot propose the sealed CA key");
                    }
                }
                Ok(None) => {}
                Err(error) => {
                    if failures.failed(("seal", node), &error.to_string(), monotonic()) {
                        tracing::error!(%node, %error, "cannot seal the CA's key for the node");
                    }
                }
            }
        }
    }

    async fn seal_secrets(&self, state: &ClusterState, failures: &mut Failures) {
        let voters = self.cluster.raft_status().membership.voters.clone();
        for (app, sealed) in self.secrets.seal_missing(state, self.leader(state), &voters) {
            let me = self.cluster.me();
            if let Err(error) = self.propose(Command::SealSecrets { app: app.clone(), sealed }).await
                && failures.failed(("seal secrets", me), &error.to_string(), monotonic())
            {
                tracing::warn!(%app, %error, "cannot propose the app's sealed secrets");
            }
        }
    }

    async fn certify_apps(&self, state: &ClusterState, failures: &mut Failures) {
        for app in state.apps.values() {
            let done = match self.signer.certify(state, app) {
                Ok(Some(command)) => self.propose(command).await.map(drop).map_err(|error| error.to_string()),
                Ok(None) => Ok(()),
                Err(error) => Err(relupd_core::chain(&error)),
            };
            if let Err(error) = done
                && failures.failed(("certify", self.cluster.me()), &error, monotonic())
            {
                tracing::warn!(app = %app.name(), error, "cannot issue certificates for the app's VMs");
            }
        }
    }

    /// Undrains nodes whose drain has expired. A host that is still down catches up when it returns.
    async fn end_drains(&self, state: &ClusterState, failures: &mut Failures) {
        let now = wall();
        for node in state.present_nodes() {
            let due = node.drain.as_ref().and_then(|drain| drain.until).filter(|until| *until <= now);
            if due.is_some()
                && let Err(error) = self.propose(Command::UndrainNode { node: node.id, due }).await
                && failures.failed(("undrain", node.id), &error.to_string(), monotonic())
            {
                tracing::warn!(node = node.name, %error, "cannot end the node's drain");
            }
        }
    }

    async fn request_renewals(&self, pending: &Mutex<Option<PrivateKey>>) {
        loop {
            if self.credentials.validity().renewal_due(wall())
                && let Err(error) = self.request_renewal(pending).await
            {
                tracing::warn!(%error, "cannot request a new certificate");
            }
            tokio::time::sleep(CERTIFICATE_INTERVAL).await;
        }
    }

    /// Each certificate gets a new key.
    async fn request_renewal(
        &self,
        pending: &Mutex<Option<PrivateKey>>,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let key = PrivateKey::generate()?;
        let request = key.signing_request()?;
        *pending.lock().await = Some(key);
        self.propose(Command::RequestCertificate { node: self.cluster.me(), request }).await?;
        Ok(())
    }

    async fn adopt_renewal(
        &self,
        state: &ClusterState,
        identity: &Mutex<NodeIdentity>,
        pending: &Mutex<Option<PrivateKey>>,
    ) {
        let Some(der) = state.nodes.get(&self.cluster.me()).and_then(|node| node.renewed.clone()) else {
            return;
        };
        let mut identity = identity.lock().await;
        if identity.certificate.as_ref() == der {
            return;
        }
        let mut pending = pending.lock().await;
        let Some(key) = pending.clone() else { return };
        let renewed = match identity.renewed(key, der.into()) {
            Ok(renewed) => renewed,
            Err(error) => return tracing::debug!(%error, "ignored a renewed certificate for another key"),
        };
        // Store it first: after a restart, the node must not use a key whose certificate was replaced.
        if let Err(error) = self.directory.store(&renewed) {
            return tracing::error!(%error, "cannot store the renewed certificate");
        }
        match self.credentials.replace(&renewed) {
            Ok(()) => {
                tracing::info!(until = %self.credentials.validity().until, "renewed this node's certificate");
                *identity = renewed;
                *pending = None;
            }
            Err(error) => tracing::error!(%error, "cannot use the renewed certificate"),
        }
    }

    async fn propose(&self, command: Command) -> Result<(), ProposeError> {
        match self.cluster.propose(Actor::Agent(self.cluster.me()), command).await? {
            Ok(_) => {}
            Err(rejection) => tracing::warn!(%rejection, "the cluster rejected an update from this node"),
        }
        Ok(())
    }
}

/// The certificates and nodes that are refused according to this state.
#[must_use]
pub fn revocations(state: &ClusterState) -> Revocations {
    let removed = state.nodes.values().filter(|node| !node.is_present()).map(|node| node.id);
    Revocations {
        // A serial that does not parse cannot belong to one of the cluster's certificates.
        serials: state
            .authority
            .revoked
            .keys()
            .filter_map(|serial| serial.parse().ok())
            .collect::<BTreeSet<_>>(),
        nodes: removed.collect(),
    }
}
