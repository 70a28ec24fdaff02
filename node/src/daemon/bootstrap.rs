//! Starts this host as a cluster member: by creating a cluster, joining one, restoring a backup, or resuming after a
//! restart.

use super::context::{DaemonContext, binding, state_file};
use super::member::{RunningMember, StartError};
use super::recovery::{self, RecoveryRequest, Restorable};
use crate::cluster::signer::{IssueError, issued};
use crate::cluster::unix_ms;
use relupd_core::format::Format;
use relupd_core::ids::{ClusterId, Digest, NodeId, RaftId};
use relupd_core::state::actor::Actor;
use relupd_core::state::command::Admission;
use relupd_core::state::{ClusterState, Genesis};
use relupd_core::{AnyError, Message};
use relupd_net::identity::{
    Candidate, CertificateAuthority, JoinToken, NodeIdentity, Serial, Stored, pem, random,
};
use relupd_net::transport::Binding;
use relupd_net::transport::join::{JoinDetails, join};
use relupd_raft::{Owner, Storage, StorageError};
use relupd_sys::clock::wall;
use relupd_sys::fail_point;
use relupd_sys::program::program;
use std::time::Duration;

/// The raft id of a cluster's first node.
pub(super) const FIRST_RAFT_ID: RaftId = RaftId(1);

/// How long joining waits for the cluster's state. It arrives within a heartbeat or two of the leader,
/// unless the network between them is broken.
pub(crate) const STATE_TIMEOUT: Duration = Duration::from_secs(30);

/// Generates an id, a key and a sealing secret for this host.
pub(crate) fn new_candidate(name: &str) -> Result<Candidate, relupd_net::identity::KeyError> {
    Ok(Candidate {
        node: NodeId::from_parts(unix_ms(), u128::from_be_bytes(random())),
        name: name.to_owned(),
        key: relupd_net::identity::PrivateKey::generate()?,
        sealing: relupd_net::identity::SealingSecret::from_bytes(random()),
    })
}

impl DaemonContext {
    /// Creates a cluster with this host as its only node.
    pub(crate) async fn init(&self) -> Result<RunningMember, StartError> {
        self.binding().check()?;
        let now = wall();
        let cluster = ClusterId::from_parts(unix_ms(), u128::from_be_bytes(random()));
        let authority = CertificateAuthority::create(cluster, Serial::from_random(random()), now)
            .map_err(IssueError::from)?;
        let me = self.candidate.node;
        let request = self.candidate.key.signing_request()?;
        let der = authority
            .sign_node(&request, me, Serial::from_random(random()), now)
            .map_err(IssueError::from)?;
        let sealed = self.candidate.sealing.public().seal(&authority.key()).map_err(IssueError::from)?;
        let first = Admission {
            id: me,
            name: self.candidate.name.clone(),
            address: self.settings.listen,
            labels: self.settings.labels.clone(),
            sealing_key: self.candidate.sealing.public().as_bytes().to_vec(),
            key: Digest::of(self.candidate.key.public_key()),
            certificate: issued(&der)?.record,
            daemon_version: program().version.clone(),
            reads: Format::NEWEST,
        };
        let mut state = ClusterState::new(Genesis {
            cluster,
            certificate: pem::encode(authority.certificate()),
            sealed_key: sealed,
            first: first.record(FIRST_RAFT_ID, now),
        });
        state.format = fail_point::format().unwrap_or(state.format);
        let identity =
            self.candidate.clone().admitted(cluster, der, vec![authority.certificate().clone()])?;
        let owner = Owner { cluster, node: me, raft: FIRST_RAFT_ID };
        self.abandon_attempt()?;
        let storage = Storage::bootstrap(&state_file(&self.settings), owner, state.encode())?;
        self.directory.store(&identity)?;
        RunningMember::start(self, identity, storage, Vec::new()).await
    }

    /// Joins the token's cluster, and waits until its state has arrived.
    pub(crate) async fn join(&self, token: &JoinToken) -> Result<RunningMember, StartError> {
        let details = JoinDetails {
            address: self.settings.listen,
            labels: self.settings.labels.clone(),
            software_version: program().version.clone(),
            reads: Format::NEWEST,
        };
        let (identity, admitted) = join(token, &self.candidate, &details, &self.binding()).await?;
        let owner = Owner { cluster: admitted.cluster, node: identity.node, raft: admitted.raft };
        // Write the state file first: a host that crashes in between is still a candidate, and can join again.
        self.abandon_attempt()?;
        let storage = Storage::join(&state_file(&self.settings), owner)?;
        self.directory.store(&identity)?;
        let member = RunningMember::start(self, identity, storage, admitted.peers).await?;
        let me = self.candidate.node;
        let mut states = member.cluster().states();
        let arrived = states.wait_for(|state| state.nodes.contains_key(&me));
        match tokio::time::timeout(STATE_TIMEOUT, arrived).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err(StartError::Stopped),
            // The host is a member anyway. The state arrives when the leader reaches it.
            Err(_) => tracing::warn!("joined, but the cluster's state has not arrived yet"),
        }
        Ok(member)
    }

    /// Writes a backup's identity and state to disk, and declares all other nodes lost. The daemon must restart to
    /// continue as that member, and revokes the `revoked` operators before it accepts a request.
    pub(crate) fn restore(
        &self,
        from: &Restorable,
        revoked: Vec<String>,
        actor: Actor,
    ) -> Result<(), AnyError> {
        let path = state_file(&self.settings);
        let (cluster, node) = (from.identity.cluster, from.identity.node);
        let unwritten = |error: StorageError| Message::of(&error).context("cannot write the state file");
        self.abandon_attempt()?;
        // A restore that was interrupted before it stored the identity leaves a state file behind.
        Storage::abandon(&path, node).map_err(unwritten)?;
        let owner = Owner { cluster, node, raft: from.raft };
        drop(Storage::bootstrap(&path, owner, from.state.encode()).map_err(unwritten)?);
        let lost = from.state.present_nodes().map(|other| other.id).filter(|other| *other != node).collect();
        recovery::request(&self.settings.state_dir, &RecoveryRequest { cluster, lost, revoked, actor })?;
        Ok(self.directory.take_over(&from.identity)?)
    }

    /// Starts as the member that this host was before the restart.
    pub(crate) async fn resume(&self, identity: NodeIdentity) -> Result<RunningMember, StartError> {
        let storage = Storage::open(&state_file(&self.settings), identity.cluster, identity.node)?;
        RunningMember::start(self, identity, storage, Vec::new()).await
    }

    /// Removes the state file of an attempt that was interrupted before it stored the identity. The file already has an
    /// owner, so a new attempt could not use it.
    fn abandon_attempt(&self) -> Result<(), StartError> {
        match self.directory.load(&self.settings.node_name)? {
            Stored::Empty | Stored::Candidate(_) => {
                Ok(Storage::abandon(&state_file(&self.settings), self.candidate.node)?)
            }
            // The file holds this member's raft votes and acknowledged entries.
            Stored::Member(_) => Ok(()),
        }
    }

    pub(crate) fn binding(&self) -> Binding {
        binding(&self.settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{self, Overrides};
    use crate::telemetry::Metrics;
    use relupd_net::identity::IdentityDirectory;
    use std::net::Ipv4Addr;
    use std::path::Path;
    use std::sync::Arc;
    use tokio_util::sync::CancellationToken;

    fn daemon_context(directory: &Path) -> DaemonContext {
        let port = relupd_sys::test_ports::free_port(&[Ipv4Addr::LOCALHOST]).unwrap();
        let path = directory.join("relupd.toml");
        std::fs::write(&path, format!("listen = \"127.0.0.1:{port}\"\n")).unwrap();
        let (state, run) = (directory.join("state"), directory.join("run"));
        let overrides = Overrides { state_dir: Some(state.clone()), run_dir: Some(run) };
        let settings = config::load(&path, &overrides).unwrap();
        let identities = IdentityDirectory::open(&state).unwrap();
        let candidate = new_candidate(&settings.node_name).unwrap();
        identities.store_candidate(&candidate).unwrap();
        DaemonContext {
            settings: Arc::new(settings),
            directory: Arc::new(identities),
            candidate,
            failed: CancellationToken::new(),
            restart: CancellationToken::new(),
            metrics: Metrics::new(),
        }
    }

    fn leave_a_state_file(daemon: &DaemonContext, node: NodeId) {
        let owner = Owner { cluster: ClusterId::from_parts(1, 2), node, raft: FIRST_RAFT_ID };
        drop(Storage::bootstrap(&state_file(&daemon.settings), owner, Vec::new()).unwrap());
    }

    #[tokio::test]
    async fn an_interrupted_init_can_be_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let daemon = daemon_context(directory.path());
        leave_a_state_file(&daemon, daemon.candidate.node);
        let member = daemon.init().await.unwrap();
        assert_eq!(member.cluster().me(), daemon.candidate.node);
        member.shutdown().await;
        drop(member);
        // A second init does not undo a completed one.
        let again = daemon.init().await.err().expect("it is a member");
        assert!(matches!(again, StartError::Storage(_)), "{again}");
    }

    #[tokio::test]
    async fn the_state_file_of_another_node_is_never_removed() {
        let directory = tempfile::tempdir().unwrap();
        let daemon = daemon_context(directory.path());
        leave_a_state_file(&daemon, NodeId::from_parts(7, 7));
        let refused = daemon.init().await.err().expect("it is not ours");
        assert!(matches!(refused, StartError::Storage(_)), "{refused}");
        assert!(state_file(&daemon.settings).exists());
    }
}
