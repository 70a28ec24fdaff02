//! A daemon without raft and gossip. Commands are applied to a state in memory; its release store is real.
//! Also has client helpers.

use super::world::{World, node};
use async_trait::async_trait;
use bytes::Bytes;
use relupd::api::control::{ControlError, ControlPlane, MemberHandles};
use relupd::api::{bind_unix, serve_unix};
use relupd::cluster::signer::CertificateSigner;
use relupd::cluster::{Cluster, Consensus, SecretKeeper};
use relupd::config::{self, Overrides};
use relupd::history::EventHistory;
use relupd::preflight::{NoAnswer, PreflightAnswer, PreflightPeers, PreflightQuestion};
use relupd::query::{AppHost, AppQuery, HostError, QueryRouter};
use relupd::releases::NodeReleases;
use relupd::telemetry::Metrics;
use relupd::trail::AccessLog;
use relupd::upgrade::Upgrades;
use relupd::upgrade::peers::UpgradeClient;
use relupd_core::driver::{CheckResult, CheckStatus, PlannedCheck};
use relupd_core::format::Format;
use relupd_core::ids::{AppName, ClusterId, NodeId, RaftId, RolloutId};
use relupd_core::state::actor::Actor;
use relupd_core::state::command::{Command, Entry};
use relupd_core::state::{ClusterState, Outcome};
use relupd_host::service::systemd::SystemBus;
use relupd_net::identity::{CertificateAuthority, NodeIdentity, Serial, pem, random};
use relupd_net::membership::{GossipPeer, GossipView, NodeAddresses, NodeFacts, PeerLiveness};
use relupd_net::peers::Peers;
use relupd_proto::api::v1;
use relupd_proto::peer::v1::AppAnswer;
use relupd_raft::{
    Leadership, MemberStatus, ProposeError, RaftMembership, RaftRole, ReadError, TransferError,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response};
use v1::app_service_client::AppServiceClient;
use v1::cluster_service_client::ClusterServiceClient;
use v1::plan_service_client::PlanServiceClient;
use v1::rollout_service_client::RolloutServiceClient;

/// Applies commands to a state in memory.
pub(crate) struct MemoryCluster {
    pub(crate) world: Mutex<World>,
    pub(crate) states: watch::Sender<Arc<ClusterState>>,
    pub(crate) quorum: AtomicBool,
    commands: AtomicU64,
}

impl MemoryCluster {
    fn new(world: World) -> Self {
        let states = watch::Sender::new(Arc::new(world.state.clone()));
        let (quorum, commands) = (AtomicBool::new(true), AtomicU64::new(0));
        Self { world: Mutex::new(world), states, quorum, commands }
    }

    pub(crate) async fn change(&self, command: Command) {
        let mut world = self.world.lock().await;
        world.apply(command).unwrap();
        self.states.send_replace(Arc::new(world.state.clone()));
    }

    /// Lets the reconciler and the agents do what is due, one change at a time.
    pub(crate) async fn run(&self, rollout: RolloutId) {
        let mut world = self.world.lock().await;
        while world.tick(rollout) {
            self.states.send_replace(Arc::new(world.state.clone()));
        }
    }
}

const NO_QUORUM_AFTER: Duration = Duration::from_secs(5);

#[async_trait]
impl Consensus for MemoryCluster {
    async fn propose(&self, entry: Bytes) -> Result<Outcome, ProposeError> {
        if !self.quorum.load(Ordering::Relaxed) {
            return Err(ProposeError::NoQuorum { after: NO_QUORUM_AFTER });
        }
        self.commands.fetch_add(1, Ordering::Relaxed);
        let entry = Entry::decode(&entry, Format::NEWEST).unwrap();
        let mut world = self.world.lock().await;
        let outcome = world.state.apply(&entry);
        self.states.send_replace(Arc::new(world.state.clone()));
        Ok(outcome)
    }

    async fn read_barrier(&self) -> Result<(), ReadError> {
        if self.quorum.load(Ordering::Relaxed) {
            Ok(())
        } else {
            Err(ReadError::NoQuorum { after: NO_QUORUM_AFTER })
        }
    }

    async fn transfer_leadership(&self, _: RaftId) -> Result<(), TransferError> {
        Ok(())
    }

    fn states(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.states.subscribe()
    }

    /// The first node leads. Of two nodes only the first votes.
    fn status(&self) -> watch::Receiver<MemberStatus> {
        let ids: Vec<RaftId> = self.states.borrow().present_nodes().map(|node| node.raft_id).collect();
        let (voters, learners) = ids.split_at(if ids.len() < 3 { 1 } else { ids.len() });
        let membership = RaftMembership {
            voters: voters.iter().copied().collect(),
            learners: learners.iter().copied().collect(),
            ..RaftMembership::default()
        };
        let applied = self.commands.load(Ordering::Relaxed);
        let status = MemberStatus {
            id: RaftId(1),
            role: RaftRole::Leader,
            term: 2,
            leader: Some(RaftId(1)),
            commit: applied,
            applied,
            membership: Arc::new(membership),
            peers: BTreeMap::new(),
        };
        watch::channel(status).1
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        watch::channel(Leadership { term: 2, leader: Some(RaftId(1)), is_self: true }).1
    }
}

/// The first node answers, the others are unreachable.
struct FirstNode;

#[async_trait]
impl PreflightPeers for FirstNode {
    async fn ask(&self, asked: NodeId, _: &PreflightQuestion) -> PreflightAnswer {
        if asked != node(1) {
            return Err(NoAnswer("no response within 2s".into()));
        }
        let known = PlannedCheck::new("P8 space".into(), CheckStatus::Known(CheckResult::Passed));
        Ok(vec![known, PlannedCheck::new("P1 placed".into(), CheckStatus::Fetching)])
    }
}

/// The daemon of the first node.
pub(crate) struct FakeDaemon {
    member: Arc<MemberHandles>,
    pub(crate) in_cluster: AtomicBool,
}

#[async_trait]
impl ControlPlane for FakeDaemon {
    fn me(&self) -> NodeId {
        node(1)
    }

    fn host_name(&self) -> String {
        "n1".to_owned()
    }

    fn member(&self) -> Option<Arc<MemberHandles>> {
        self.in_cluster.load(Ordering::Relaxed).then(|| Arc::clone(&self.member))
    }

    async fn find_node(&self, _: SocketAddr) -> Result<NodeId, ControlError> {
        Ok(self.me())
    }

    async fn init_cluster(&self) -> Result<ClusterId, ControlError> {
        self.in_cluster.store(true, Ordering::Relaxed);
        Ok(self.member.cluster.state().cluster)
    }

    async fn join_cluster(&self, token: &str) -> Result<ClusterId, ControlError> {
        if token != "good" {
            return Err(ControlError::Invalid("this is not a join token".into()));
        }
        self.init_cluster().await
    }

    async fn recover(&self, _: Actor, _: &BTreeSet<NodeId>) -> Result<(), ControlError> {
        Ok(())
    }

    async fn backup(&self) -> Result<Bytes, ControlError> {
        Ok(Bytes::from_static(b"a secret"))
    }

    async fn restore(&self, _: Actor, _: &[u8], _: Option<Vec<String>>) -> Result<ClusterId, ControlError> {
        Err(ControlError::Invalid("this is not a backup".into()))
    }
}

/// A daemon that is not listening yet.
pub(crate) struct Parts {
    pub(crate) cluster: Arc<MemoryCluster>,
    pub(crate) daemon: Arc<FakeDaemon>,
    pub(crate) identity: NodeIdentity,
    pub(crate) directory: TempDir,
}

pub(crate) fn authority(cluster: ClusterId) -> CertificateAuthority {
    CertificateAuthority::create(cluster, Serial::from_random(random()), relupd_sys::clock::wall()).unwrap()
}

impl Parts {
    pub(crate) async fn new(mut world: World, ca: &CertificateAuthority) -> Self {
        Arc::make_mut(&mut world.state.authority).certificate = pem::encode(ca.certificate());
        let (identity, transport) = crate::peers::start(ca, world.state.cluster, 1);
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("relupd.toml");
        std::fs::write(&path, "listen = \"127.0.0.1:7400\"\n").unwrap();
        let (state, run) = (directory.path().join("state"), directory.path().join("run"));
        let overrides = Overrides { state_dir: Some(state), run_dir: Some(run) };
        let settings = Arc::new(config::load(&path, &overrides).unwrap());

        let member = GossipPeer {
            address: SocketAddr::from(([127, 0, 0, 1], 7400)),
            liveness: PeerLiveness::Alive,
            facts: NodeFacts { daemon_version: Some("0.1.0".to_owned()), ..NodeFacts::default() },
        };
        let members = world.state.present_nodes().map(|record| (record.id, member.clone())).collect();
        let memory = Arc::new(MemoryCluster::new(world));
        let cluster = Cluster::new(node(1), memory.clone(), Metrics::new());
        // No other node has an address, so each is unknown.
        let peers = Peers::new(transport, watch::channel(Arc::new(NodeAddresses::new())).1);
        let stores = Arc::new(peers.clone());
        let bus = SystemBus::default();
        let releases = NodeReleases::open(&settings, cluster.clone(), stores.clone(), bus, false);
        let releases = Arc::new(releases.await.unwrap());
        let upgrades = Upgrades::new(
            settings.upgrade.clone(),
            &settings.state_dir,
            cluster.clone(),
            releases.store().clone(),
            stores,
        );
        let access = AccessLog::open(&settings.state_dir).await;
        let member = MemberHandles {
            signer: CertificateSigner::new(cluster.clone(), identity.sealing.clone().into()),
            secrets: SecretKeeper::new(node(1), identity.sealing.clone().into()),
            releases,
            upgrades: Arc::new(upgrades),
            history: EventHistory::new(&settings.state_dir),
            proxy_listen: None,
            queries: QueryRouter::new(node(1), Arc::new(NoApps), peers.clone(), access.clone()),
            access,
            upgrade_peers: UpgradeClient::new(peers),
            preflight_peers: Arc::new(FirstNode),
            gossip: watch::channel(Arc::new(GossipView { members })).1,
            waits: watch::channel(BTreeMap::new()).1,
            cluster,
        };
        let daemon = FakeDaemon { member: Arc::new(member), in_cluster: AtomicBool::new(true) };
        Self { cluster: memory, daemon: Arc::new(daemon), identity, directory }
    }
}

/// The daemon behind a socket of its own. It stops when this is dropped.
pub(crate) struct Served {
    pub(crate) cluster: Arc<MemoryCluster>,
    pub(crate) daemon: Arc<FakeDaemon>,
    pub(crate) socket: PathBuf,
    _stop: DropGuard,
    _directory: TempDir,
}

impl Served {
    pub(crate) async fn start(world: World) -> Self {
        let ca = authority(world.state.cluster);
        let Parts { cluster, daemon, directory, .. } = Parts::new(world, &ca).await;
        let socket = directory.path().join("relupd.sock");
        let listener = bind_unix(&socket).unwrap();
        let stop = CancellationToken::new();
        tokio::spawn(serve_unix(listener, daemon.clone(), stop.clone()));
        Self { cluster, daemon, socket, _stop: stop.drop_guard(), _directory: directory }
    }
}

pub(crate) async fn connect(served: &Served) -> Channel {
    let address = format!("unix://{}", served.socket.display());
    Endpoint::from_shared(address).unwrap().connect().await.unwrap()
}

/// The gRPC code, the code for programs, and the message.
pub(crate) fn refusal<T>(result: Result<Response<T>, tonic::Status>) -> (Code, String, String) {
    let Err(status) = result else { panic!("the request was accepted") };
    let code = status.metadata().get("relupd-code").map(|code| code.to_str().unwrap().to_owned());
    (status.code(), code.unwrap_or_default(), status.message().to_owned())
}

pub(crate) async fn status(channel: &Channel) -> v1::ClusterStatus {
    let answer = ClusterServiceClient::new(channel.clone()).get_status(v1::GetStatusRequest::default()).await;
    answer.unwrap().into_inner().cluster.unwrap()
}

pub(crate) async fn plan(
    channel: &Channel,
    version: &str,
) -> Result<Response<v1::CreatePlanResponse>, tonic::Status> {
    let request =
        v1::CreatePlanRequest { app: "shop".to_owned(), version: version.to_owned(), ..Default::default() };
    PlanServiceClient::new(channel.clone()).create_plan(request).await
}

pub(crate) async fn plan_id(channel: &Channel, version: &str) -> String {
    plan(channel, version).await.unwrap().into_inner().plan.unwrap().id
}

pub(crate) async fn start(
    channel: &Channel,
    plan_id: &str,
) -> Result<Response<v1::StartRolloutResponse>, tonic::Status> {
    let request = v1::StartRolloutRequest { plan_id: plan_id.to_owned(), ..Default::default() };
    RolloutServiceClient::new(channel.clone()).start_rollout(request).await
}

pub(crate) async fn apply_spec(
    channel: &Channel,
    spec: &str,
) -> Result<Response<v1::ApplyAppResponse>, tonic::Status> {
    // The test itself has stored the first spec, under another name than the caller's.
    let consent = Some(v1::Consent { accepted: vec!["overwrites-spec".to_owned()] });
    let request = v1::ApplyAppRequest { spec: spec.to_owned(), consent };
    AppServiceClient::new(channel.clone()).apply_app(request).await
}

struct NoApps;

#[async_trait]
impl AppHost for NoApps {
    async fn audit(&self, _: Option<&AppName>) -> Result<AppAnswer, HostError> {
        Err("no host".into())
    }

    async fn answer(&self, _: &AppName, _: AppQuery) -> Result<AppAnswer, HostError> {
        Err("no app runs here".into())
    }
}
