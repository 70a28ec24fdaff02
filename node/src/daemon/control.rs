//! The daemon's operations for the API: creating, joining or restoring a cluster, recovering from a lost quorum, and
//! access to the running member.

use super::bootstrap::FIRST_RAFT_ID;
use super::context::DaemonContext;
use super::member::{RunningMember, StartError};
use super::recovery::{self, Backup, RecoveryInput, RecoveryRequest};
use super::troubles;
use super::upkeep::RequestedBy;
use crate::api::control::{ControlError, ControlPlane, MemberHandles};
use async_trait::async_trait;
use backon::{BackoffBuilder as _, ExponentialBuilder};
use bytes::Bytes;
use relupd_core::ids::{ClusterId, Digest, NodeId};
use relupd_core::state::actor::Actor;
use relupd_core::{Message, causes, chain, message};
use relupd_net::identity::{JoinToken, Stored};
use relupd_sys::clock::wall;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio_util::sync::CancellationToken;

/// How long to wait for a quorum before this node may recover without one.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// Tokens are valid for at least an hour. After that, an operator must step in.
const LONGEST_JOIN: Duration = Duration::from_secs(3600);

/// The daemon behind the API.
pub(super) struct Control {
    enrollment: Arc<Enrollment>,
    member: watch::Receiver<Option<Arc<RunningMember>>>,
}

impl Control {
    pub(super) fn new(
        enrollment: Arc<Enrollment>,
        member: watch::Receiver<Option<Arc<RunningMember>>>,
    ) -> Self {
        Self { enrollment, member }
    }

    fn running_member(&self) -> Result<Arc<RunningMember>, ControlError> {
        match self.removed() {
            Some(how) => Err(ControlError::Unavailable(how)),
            None => self.member.borrow().clone().ok_or(ControlError::NotInitialized),
        }
    }
}

#[async_trait]
impl ControlPlane for Control {
    fn me(&self) -> NodeId {
        self.enrollment.daemon.candidate.node
    }

    fn host_name(&self) -> String {
        self.enrollment.daemon.candidate.name.clone()
    }

    fn member(&self) -> Option<Arc<MemberHandles>> {
        self.member.borrow().as_ref().map(|member| Arc::clone(&member.handles))
    }

    fn removed(&self) -> Option<Message> {
        let is_removed = self.member.borrow().as_ref().is_some_and(|member| member.removed.is_cancelled());
        is_removed.then(troubles::removed)
    }

    async fn troubles(&self) -> Vec<Message> {
        let Ok(member) = self.running_member() else { return Vec::new() };
        troubles::find(&member, &self.enrollment.daemon.settings).await
    }

    async fn find_node(&self, address: SocketAddr) -> Result<NodeId, ControlError> {
        self.running_member()?.find(address).await.ok_or_else(|| {
            ControlError::Unavailable(message!(
                "no node of this cluster responds at {address}";
                hint: "check `listen` on that host, and that UDP packets reach it"
            ))
        })
    }

    async fn presented_keys(&self, nodes: &BTreeSet<NodeId>) -> BTreeMap<NodeId, Digest> {
        let Ok(member) = self.running_member() else { return BTreeMap::new() };
        let state = member.cluster().state();
        let asked = state.present_nodes().filter(|node| nodes.contains(&node.id));
        let keys =
            asked.map(async |node| Some((node.id, member.transport.key_of(node.id, node.address).await?)));
        futures::future::join_all(keys).await.into_iter().flatten().collect()
    }

    async fn rejoin(&self, fingerprint: Option<Digest>) -> Result<bool, ControlError> {
        let member = self.running_member()?;
        let rejoiner = &member.rejoiner;
        let has_other_ca = match fingerprint {
            Some(fingerprint) => !rejoiner.trusts_only(fingerprint).await,
            None => false,
        };
        if !has_other_ca
            && !rejoiner.has_wrong_dates(RequestedBy::Operator).await
            && member.cluster().has_quorum(QUORUM_TIMEOUT).await
        {
            return Ok(false);
        }
        rejoiner
            .rejoin(fingerprint, RequestedBy::Operator)
            .await
            .map_err(|error| ControlError::Unavailable(Message::of(&*error)))?;
        Ok(true)
    }

    async fn init_cluster(&self) -> Result<ClusterId, ControlError> {
        self.enrollment.enter(None).await
    }

    async fn join_cluster(&self, token: &str) -> Result<ClusterId, ControlError> {
        let token = token.parse().map_err(|error| ControlError::Invalid(Message::of(&error)))?;
        self.enrollment.enter(Some(token)).await
    }

    async fn recover(&self, actor: Actor, lost: &BTreeSet<NodeId>) -> Result<(), ControlError> {
        let _turn = self.enrollment.turn().await;
        let member = self.running_member()?;
        let cluster = member.cluster();
        let has_quorum = cluster.has_quorum(QUORUM_TIMEOUT).await;
        let (state, view) = (cluster.state(), member.gossip_view());
        let answers = |node: &NodeId| view.is_alive(*node);
        recovery::check(&RecoveryInput {
            me: self.me(),
            state: &state,
            membership: &cluster.raft_status().membership,
            has_quorum,
            answers: &answers,
            lost,
        })
        .map_err(ControlError::Invalid)?;
        let names = recovery::names(state.present_nodes().filter(|node| lost.contains(&node.id)));
        let request =
            RecoveryRequest { cluster: state.cluster, lost: lost.clone(), revoked: Vec::new(), actor };
        let daemon = &self.enrollment.daemon;
        recovery::request(&daemon.settings.state_dir, &request)
            .map_err(|error| ControlError::internal("save the recovery request", error))?;
        tracing::warn!(lost = names, "restarting to make this node the only voter");
        daemon.restart.cancel();
        Ok(())
    }

    async fn backup(&self) -> Result<Bytes, ControlError> {
        let member = self.running_member()?;
        // The backup should have a secret that was just set through another node, but must not depend on a quorum.
        let _or_stale = tokio::time::timeout(QUORUM_TIMEOUT, member.cluster().read_barrier()).await;
        let read = || {
            self.enrollment
                .daemon
                .directory
                .text()
                .map_err(|error| ControlError::internal("read the identity", error))
        };
        // The identity must open this state, even while the node replaces its sealing key.
        let (identity, state) = loop {
            let (before, state) = (read()?, member.cluster().state());
            if read()? == before {
                break (before, state);
            }
        };
        let me = state.present(self.me())?;
        recovery::check_key(&state, me.id, &BTreeSet::new()).map_err(ControlError::Invalid)?;
        recovery::check_secrets(&state, me.id).map_err(ControlError::Invalid)?;
        Ok(Backup::of(me.raft_id, identity, &state, wall()).to_bytes().into())
    }

    async fn restore(
        &self,
        actor: Actor,
        backup: &[u8],
        kept_operators: Option<Vec<String>>,
    ) -> Result<ClusterId, ControlError> {
        self.enrollment.restore(actor, backup, kept_operators).await
    }
}

/// Makes this host a member of a cluster. One attempt runs at a time.
pub(super) struct Enrollment {
    daemon: DaemonContext,
    member: watch::Sender<Option<Arc<RunningMember>>>,
    attempt: Mutex<()>,
}

impl Enrollment {
    pub(super) fn new(daemon: DaemonContext, member: watch::Sender<Option<Arc<RunningMember>>>) -> Self {
        Self { daemon, member, attempt: Mutex::default() }
    }

    /// Waits for any attempt in progress, and blocks new ones until the guard is dropped.
    pub(super) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.attempt.lock().await
    }

    /// Joins the token's cluster, or creates one if there is no token. This runs to completion even if the caller
    /// disconnects, because a host that stopped halfway could neither continue nor start over.
    async fn enter(self: &Arc<Self>, token: Option<JoinToken>) -> Result<ClusterId, ControlError> {
        let this = Arc::clone(self);
        let entering = tokio::spawn(async move {
            let _turn = this.turn().await;
            if let Some(token) = &token
                && this.is_member_of(token.cluster)
            {
                return Ok(token.cluster);
            }
            this.refuse_member()?;
            let member = this.start(token.as_ref()).await.map_err(not_started)?;
            let cluster = member.cluster().state().cluster;
            let is_founder = member.cluster().raft_status().id == FIRST_RAFT_ID;
            this.member.send_replace(Some(Arc::new(member)));
            match token {
                Some(token) => Ok(token.cluster),
                None if is_founder => Ok(cluster),
                None => Err(ControlError::AlreadyMember(cluster)),
            }
        });
        entering.await.map_err(|panic| ControlError::internal("start as a member", causes(&panic)))?
    }

    async fn start(&self, token: Option<&JoinToken>) -> Result<RunningMember, StartError> {
        let daemon = &self.daemon;
        // An earlier attempt may have stored the identity and then failed, for example because a port was in use.
        if let Stored::Member(identity) = daemon.directory.load(&daemon.settings.node_name)?
            && token.is_none_or(|token| token.cluster == identity.cluster)
        {
            return daemon.resume(identity).await;
        }
        match token {
            None => daemon.init().await,
            Some(token) => daemon.join(token).await,
        }
    }

    /// Restores a backup's identity and state, then restarts the daemon.
    async fn restore(
        &self,
        actor: Actor,
        backup: &[u8],
        kept_operators: Option<Vec<String>>,
    ) -> Result<ClusterId, ControlError> {
        let _turn = self.turn().await;
        self.refuse_member()?;
        let daemon = &self.daemon;
        let mut from = Backup::read(backup, &daemon.settings.node_name, &daemon.directory)
            .map_err(ControlError::Invalid)?;
        recovery::check_key(&from.state, from.identity.node, &BTreeSet::new())
            .map_err(ControlError::Invalid)?;
        let revoked = from.operators_except(kept_operators.as_deref()).map_err(ControlError::Invalid)?;
        from.forget_hosts(&actor)?;
        daemon
            .restore(&from, revoked, actor)
            .map_err(|error| ControlError::internal("restore the backup", error))?;
        tracing::warn!(cluster = %from.identity.cluster, "restored from a backup; restarting");
        daemon.restart.cancel();
        Ok(from.identity.cluster)
    }

    /// Joining the same cluster again succeeds.
    fn is_member_of(&self, cluster: ClusterId) -> bool {
        let member = self.member.borrow();
        member.as_ref().is_some_and(|member| {
            !member.removed.is_cancelled() && member.cluster().state().cluster == cluster
        })
    }

    fn refuse_member(&self) -> Result<(), ControlError> {
        match &*self.member.borrow() {
            None => Ok(()),
            Some(member) if member.removed.is_cancelled() => {
                Err(ControlError::Unavailable(troubles::removed()))
            }
            Some(member) => Err(ControlError::AlreadyMember(member.cluster().state().cluster)),
        }
    }
}

fn not_started(error: StartError) -> ControlError {
    match error {
        StartError::Join(_) => ControlError::Invalid(Message::of(&error)),
        other => ControlError::internal("start as a member", other),
    }
}

/// Joins automatically with the systemd unit's token. Retries until the host is a member, the daemon stops, or the
/// token has presumably expired.
pub(super) async fn join_with_unit_token(control: Arc<Control>, token: String, ending: CancellationToken) {
    let pauses = ExponentialBuilder::new()
        .with_min_delay(Duration::from_millis(200))
        .with_max_delay(Duration::from_secs(30))
        .with_total_delay(Some(LONGEST_JOIN))
        .without_max_times()
        .build();
    let mut logged = String::new();
    for pause in pauses {
        match control.join_cluster(&token).await {
            Ok(cluster) => return tracing::info!(%cluster, "joined with the systemd unit's token"),
            Err(ControlError::AlreadyMember(_)) => return,
            // A rejected token is indistinguishable here from a cluster that is not reachable yet.
            Err(error) => {
                let error = chain(&error);
                if error != logged {
                    tracing::warn!(error, "cannot join yet; retrying");
                    logged = error;
                }
            }
        }
        if ending.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
            return;
        }
    }
    tracing::error!("cannot join; hint: create a new token and run `relupctl cluster join TOKEN`");
}
