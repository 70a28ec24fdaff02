//! A running cluster member: starts each service, provides handles to them, and stops them in order. It also keeps the
//! node's metrics up to date.

use super::addresses::{PeerAddresses, follow};
use super::context::DaemonContext;
use super::host_facts::HostFacts;
use super::removal::watch_removal;
use super::search::NodeFinder;
use super::upkeep::{OwnIdentity, Rejoiner, Upkeep};
use crate::api::control::MemberHandles;
use crate::apps::address_change::{OutdatedApps, restart_outdated_apps};
use crate::apps::cleanup::ReleaseCleaner;
use crate::apps::context::HostContext;
use crate::apps::libraries::HostLibraries;
use crate::apps::metering::meter_apps;
use crate::apps::open::OpenDrivers;
use crate::apps::plan_placement::PlanPlacement;
use crate::apps::preflight::LocalResponder;
use crate::apps::problems::HostProblems;
use crate::apps::runs::run_schedules;
use crate::apps::settings::NodeSettings;
use crate::apps::spares::fetch_for_spares;
use crate::apps::tasks::run_tasks;
use crate::cluster::signer::{CertificateSigner, IssueError};
use crate::cluster::{Cluster, QuorumContact, Replicated, SecretKeeper, keep_contact, raft_members};
use crate::config::Settings;
use crate::gates::MonitorContext;
use crate::history::EventHistory;
use crate::https::{self, issuer::Issuer, loops::find_loops};
use crate::notify::Notifier;
use crate::preflight::{PreflightServer, QuicPeers};
use crate::proxy::host::HostProxy;
use crate::query::QueryRouter;
use crate::releases::NodeReleases;
use crate::sites::leader::watch_sites;
use crate::sites::lists::ListPoller;
use crate::sites::meter::SharedMeter;
use crate::store::StoreError;
use crate::store::server::StoreServer;
use crate::telemetry::Metrics;
use crate::trail::AccessLog;
use crate::upgrade::Upgrades;
use crate::upgrade::peers::{UpgradeClient, UpgradeHandler};
use crate::{agent, reconciler, scheduler};
use relupd_core::ids::NodeId;
use relupd_core::rollout::reconciler::Waits;
use relupd_core::state::ClusterState;
use relupd_core::{Message, chain};
use relupd_host::service::child::rotate_logs;
use relupd_host::service::systemd::SystemBus;
use relupd_net::identity::{DirectoryError, InvalidMembership, KeyError, NodeIdentity, random};
use relupd_net::membership::{
    GenerationError, Gossip, GossipError, GossipSettings, GossipView, NodeFacts, quic_link, raise_generation,
};
use relupd_net::peers::Peers;
use relupd_net::transport::join::{JoinFailure, KnownPeer};
use relupd_net::transport::{BindError, CredentialsError, Protocol, Transport};
use relupd_raft::quic::QuicNetwork;
use relupd_raft::voter_keeper::keep_voters;
use relupd_raft::voters::VoterSettings;
use relupd_raft::{self, Exit, Options, RaftNetwork, RaftRole, Storage, StorageError};
use relupd_sys::clock::wall;
use relupd_sys::program::{is_unit, program};
use relupd_sys::supervisor::{Supervisor, may_return};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The interval between updates of the metrics. Raft's values change with every heartbeat, more often than metrics need.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct RunningMember {
    /// The parts that the API uses.
    pub(super) handles: Arc<MemberHandles>,
    consensus: relupd_raft::Handle<Replicated>,
    pub(super) transport: Transport,
    gossip: Arc<Gossip>,
    pub(super) addresses: PeerAddresses,
    pub(super) rejoiner: Rejoiner,
    /// Cancelled when this node was removed from the cluster.
    pub(super) removed: CancellationToken,
    /// Apps that still use this host's previous address.
    pub(super) outdated_apps: watch::Receiver<OutdatedApps>,
    /// A note for each domain whose visitors get a redirect loop.
    pub(super) redirect_loops: watch::Receiver<Vec<Message>>,
    network: Arc<QuicNetwork>,
    tasks: Supervisor,
    ended: CancellationToken,
}

/// Why this host did not start as a member.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub(crate) enum StartError {
    #[error("cannot listen")]
    #[diagnostic(forward(0))]
    Bind(#[from] BindError),
    #[error("cannot use the state directory")]
    #[diagnostic(forward(0))]
    Directory(#[from] DirectoryError),
    #[error("cannot use the state file")]
    #[diagnostic(forward(0))]
    Storage(#[from] StorageError),
    #[error("cannot start consensus")]
    #[diagnostic(forward(0))]
    Consensus(#[from] relupd_raft::MemberStartError),
    #[error("cannot use the release store")]
    #[diagnostic(forward(0))]
    Store(#[from] StoreError),
    #[error("cannot join")]
    #[diagnostic(forward(0))]
    Join(#[from] JoinFailure),
    #[error("cannot create the cluster's certificates")]
    #[diagnostic(forward(0))]
    Issue(#[from] IssueError),
    #[error("cannot use this host's key")]
    #[diagnostic(forward(0))]
    Key(#[from] KeyError),
    #[error("cannot use this host's certificate")]
    Identity(#[from] InvalidMembership),
    #[error("cannot use this host's certificate for TLS")]
    Credentials(#[from] CredentialsError),
    #[error("cannot start gossip")]
    Gossip(#[from] GossipError),
    #[error("cannot start gossip")]
    #[diagnostic(forward(0))]
    Generation(#[from] GenerationError),
    #[error("consensus stopped while this host was joining")]
    #[diagnostic(help("see the daemon's log"))]
    Stopped,
}

impl RunningMember {
    pub(crate) async fn start(
        daemon: &DaemonContext,
        identity: NodeIdentity,
        storage: Storage,
        peers: Vec<KnownPeer>,
    ) -> Result<Self, StartError> {
        let settings = &daemon.settings;
        let own = OwnIdentity::new(identity.clone(), Arc::clone(&daemon.directory))?;
        let transport = Transport::bind(&daemon.binding(), Arc::clone(&own.credentials), &identity.sealing)?;
        let addresses = PeerAddresses::new(&peers);
        let network = QuicNetwork::new(transport.clone(), addresses.book());
        let machine = Replicated::new(ClusterState::awaited(identity.cluster));
        let start_id = u64::from_be_bytes(random());
        let options = options(settings);
        let (consensus, exit) = relupd_raft::start(
            storage,
            machine,
            Arc::clone(&network) as Arc<dyn RaftNetwork>,
            options,
            start_id,
        )?;
        network.attach(&consensus);
        let cluster = Cluster::new(identity.node, Arc::new(consensus.clone()), daemon.metrics.clone());
        addresses.learn(&cluster.state());
        let peers = Peers::new(transport.clone(), addresses.peer_list());
        let stores = Arc::new(peers.clone());
        let bus = SystemBus::default();
        let releases = NodeReleases::open(settings, cluster.clone(), stores.clone(), bus.clone(), is_unit());
        let releases = Arc::new(releases.await?);
        let upgrades = Arc::new(Upgrades::new(
            settings.upgrade.clone(),
            &settings.state_dir,
            cluster.clone(),
            releases.store().clone(),
            stores,
        ));
        let upgrade_peers = UpgradeClient::new(peers.clone());
        let signer = CertificateSigner::new(cluster.clone(), own.keyring.clone());
        let secrets = SecretKeeper::new(identity.node, own.keyring.clone());
        let gossip =
            Arc::new(start_gossip(settings, &identity, &transport, &addresses, cluster.clone()).await?);
        transport.register(Protocol::Store, Arc::new(StoreServer::new(releases.store().clone())));
        let open = OpenDrivers::default();
        let placement = PlanPlacement::new(cluster.clone(), Arc::clone(&releases), open.clone());
        let node =
            NodeSettings { node: Arc::clone(settings), cluster: cluster.clone(), secrets: secrets.clone() };
        let proxy = HostProxy::open(settings, is_unit());
        let responder = LocalResponder {
            node: node.clone(),
            open: open.clone(),
            placement: placement.clone(),
            proxy: proxy.clone(),
        };
        let preflight = PreflightServer::new(Arc::new(responder));
        transport.register(Protocol::Preflight, Arc::new(preflight.clone()));
        let preflight_peers = QuicPeers::new(identity.node, preflight, peers.clone());
        transport.register(Protocol::Upgrade, Arc::new(UpgradeHandler(Arc::clone(&upgrades))));
        transport.register_join_handler(Arc::new(signer.clone()));

        let access = AccessLog::open(&settings.state_dir).await;
        let ended = CancellationToken::new();
        let (waits, waits_seen) = watch::channel(Waits::new());
        let contact = QuorumContact::new();
        let tasks = Supervisor::default();
        // Whatever concerns apps or the proxy waits until an old cluster has been raised.
        let live = tasks.after(cluster.clone().until_live());
        tasks.spawn_finite("consensus", watch_exit(exit, ended.clone(), daemon.failed.clone()));
        tasks.spawn_essential("peer addresses", follow(cluster.states(), addresses.clone()));
        let removed = CancellationToken::new();
        let finder = NodeFinder {
            cluster: cluster.clone(),
            id: identity.cluster,
            transport: transport.clone(),
            addresses: addresses.clone(),
            binding: daemon.binding(),
            gossip: Arc::clone(&gossip),
            removed: removed.clone(),
        };
        tasks.spawn_restarting("search for moved nodes", finder, NodeFinder::run);
        tasks.spawn_restarting(
            "removal watcher",
            (cluster.clone(), transport.clone(), removed.clone()),
            |(cluster, transport, removed)| may_return(watch_removal(cluster, transport, removed)),
        );
        let (troubles, app_problems) = watch::channel(HostProblems::new());
        let (inspected, libraries) = watch::channel(HostLibraries::new());
        let (told, remains) = watch::channel(None);
        let cleaner = ReleaseCleaner {
            settings: Arc::clone(settings),
            cluster: cluster.clone(),
            releases: Arc::clone(&releases),
            open: open.clone(),
            told,
        };
        live.spawn_restarting("release cleanup", cleaner, ReleaseCleaner::run);
        let facts = HostFacts {
            cluster: cluster.clone(),
            settings: Arc::clone(settings),
            app_problems,
            libraries,
            proxy: proxy.states(),
            proxy_itself: proxy.gossip(),
            remains,
        };
        tasks.spawn_restarting("host facts", (facts, Arc::clone(&gossip)), |(facts, gossip)| {
            facts.publish(gossip)
        });
        tasks.spawn_restarting("log rotation", settings.state_dir.join("apps"), rotate_logs);
        let history = EventHistory::new(&settings.state_dir);
        tasks.spawn_restarting("event history", (history.clone(), cluster.clone()), |(history, cluster)| {
            history.keep(cluster.states())
        });
        tasks.spawn_restarting("access records", access.clone(), AccessLog::keep);
        tasks.spawn_essential(
            "voters",
            keep_voters(consensus.clone(), raft_members, voter_settings(settings)),
        );
        live.spawn_restarting(
            "reconciler",
            (cluster.clone(), Arc::clone(&releases), waits),
            |(cluster, releases, waits)| reconciler::run(cluster, releases, waits),
        );
        live.spawn_restarting("scheduler", (cluster.clone(), gossip.views()), |(cluster, gossip)| {
            scheduler::run(cluster, gossip)
        });
        live.spawn_restarting(
            "spare releases",
            (cluster.clone(), Arc::clone(&releases)),
            |(cluster, releases)| fetch_for_spares(cluster, releases),
        );
        let notifier = Notifier { cluster: cluster.clone(), signer: signer.clone(), gossip: gossip.views() };
        live.spawn_restarting("notifier", notifier, Notifier::run);
        let (loops, redirect_loops) = watch::channel(Vec::new());
        // A proxy with its own address serves no HTTPS, and so never redirects to it.
        if settings.proxy_listen.is_none() {
            live.spawn_restarting("redirect loops", (cluster.clone(), loops), |(cluster, loops)| {
                find_loops(cluster, loops)
            });
        }
        tasks.spawn_essential("quorum contact", keep_contact(cluster.clone(), contact.clone()));
        let rejoiner = Rejoiner {
            cluster: cluster.clone(),
            signer: signer.clone(),
            identity: Arc::clone(&own),
            addresses: addresses.clone(),
            binding: daemon.binding(),
        };
        tasks.spawn_restarting("rejoining", rejoiner.clone(), Rejoiner::run);
        let upkeep = Upkeep {
            cluster: cluster.clone(),
            signer: signer.clone(),
            identity: own,
            node: node.clone(),
            open: open.clone(),
        };
        tasks.spawn_restarting("upkeep", upkeep, Upkeep::run);
        live.spawn_restarting("plan cleanup", placement, PlanPlacement::clean_up);
        let meter = SharedMeter::default();
        proxy.start(&live, &cluster, &secrets, &bus, &meter);
        let (outdated, outdated_apps) = watch::channel(OutdatedApps::new());
        live.spawn_restarting(
            "address change",
            (cluster.clone(), settings.listen.ip(), open.clone(), outdated),
            |(cluster, address, open, outdated)| restart_outdated_apps(cluster, address, open, outdated),
        );

        let monitoring = MonitorContext {
            proxy,
            meter,
            settings: Arc::clone(settings),
            cluster: cluster.clone(),
            releases: Arc::clone(&releases),
            peers: peers.clone(),
            gossip: gossip.views(),
            metrics: daemon.metrics.clone(),
        };
        let host = HostContext::new(node, monitoring, bus, contact, open, troubles, inspected);
        let host = Arc::new(host.until_removed(removed.clone()));
        let queries = QueryRouter::new(cluster.me(), host.clone(), peers, access.clone());
        transport.register(Protocol::Apps, Arc::new(queries.clone()));
        live.spawn_restarting("rollout tasks", Arc::clone(&host), run_tasks);
        live.spawn_restarting("scheduled runs", Arc::clone(&host), run_schedules);
        live.spawn_restarting("metering", (Arc::clone(&host), daemon.metrics.clone()), |(host, metrics)| {
            meter_apps(host, metrics)
        });
        live.spawn_restarting(
            "site watcher",
            (cluster.clone(), queries.clone(), gossip.views()),
            |(cluster, queries, gossip)| watch_sites(cluster, queries, gossip),
        );
        live.spawn_restarting(
            "HTTPS certificates",
            (cluster.clone(), secrets.clone(), queries.clone(), gossip.views()),
            |(cluster, secrets, queries, gossip)| https::run(Issuer::new(cluster, secrets, queries, gossip)),
        );
        let poller = ListPoller { cluster: cluster.clone(), hosts: queries.clone(), gossip: gossip.views() };
        live.spawn_restarting("domain lists", poller, ListPoller::run);
        live.spawn_essential("agents", agent::run(host));
        let handles = MemberHandles {
            cluster,
            signer,
            secrets,
            releases,
            upgrades,
            upgrade_peers,
            preflight_peers: Arc::new(preflight_peers),
            history,
            access,
            queries,
            proxy_listen: settings.proxy_listen,
            gossip: gossip.views(),
            waits: waits_seen,
        };
        Ok(Self {
            handles: Arc::new(handles),
            consensus,
            transport,
            gossip,
            addresses,
            rejoiner,
            removed,
            outdated_apps,
            redirect_loops,
            network,
            tasks,
            ended,
        })
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.handles.cluster
    }

    /// Probes this address, and adopts it if another node authenticates there.
    pub(crate) async fn find(&self, address: SocketAddr) -> Option<NodeId> {
        let node = self.transport.node_at(address).await.filter(|node| *node != self.cluster().me())?;
        self.addresses.found(&self.cluster().state(), node, address);
        Some(node)
    }

    /// This node's address in the replicated state.
    pub(crate) fn stated_address(&self) -> Option<IpAddr> {
        self.cluster().state().present(self.cluster().me()).ok().map(|own| own.address.ip())
    }

    pub(crate) fn gossip_view(&self) -> Arc<GossipView> {
        self.gossip.views().borrow().clone()
    }

    /// Waits for one iteration of the consensus loop, which shows that it is not stuck. Fails if the member has
    /// stopped.
    pub(super) async fn pulse(&self) -> Result<(), relupd_raft::ReadError> {
        self.consensus.pulse().await
    }

    /// Stops the member. A leader transfers leadership first. Apps keep running.
    pub(crate) async fn shutdown(&self) {
        self.consensus.shutdown();
        self.ended.cancelled().await;
        self.tasks.stop().await;
        self.handles.access.flush().await;
        self.transport.shutdown().await;
        self.network.shutdown().await;
    }
}

async fn watch_exit(exit: Exit, ended: CancellationToken, failed: CancellationToken) {
    if let Err(error) = exit.wait().await {
        let error = chain(&error);
        tracing::error!(error, "consensus failed; stopping the daemon, but apps keep running");
        failed.cancel();
    }
    ended.cancel();
}

async fn start_gossip(
    settings: &Settings,
    identity: &NodeIdentity,
    transport: &Transport,
    addresses: &PeerAddresses,
    cluster: Cluster,
) -> Result<Gossip, StartError> {
    let generation = raise_generation(&settings.state_dir.join("gossip-generation"), wall())?;
    let own =
        GossipSettings { cluster: identity.cluster, me: identity.node, address: settings.listen, generation };
    let facts = NodeFacts { daemon_version: Some(program().version.clone()), ..NodeFacts::default() };
    let link = quic_link(transport.clone(), addresses.peer_list());
    Ok(Gossip::start(own, link, facts, addresses.peer_list(), move || cluster.leader()).await?)
}

fn options(settings: &Settings) -> Options {
    let ticks = |count: u32| usize::try_from(count).unwrap_or(usize::MAX);
    Options {
        tick: settings.raft.tick,
        heartbeat_ticks: ticks(settings.raft.heartbeat_ticks),
        election_ticks: ticks(settings.raft.election_ticks),
        ..Options::default()
    }
}

fn voter_settings(settings: &Settings) -> VoterSettings {
    VoterSettings {
        replace_after: settings.raft.voter_replace_after,
        max_voters: usize::try_from(settings.raft.max_voters).unwrap_or(usize::MAX),
    }
}

/// Keeps the metrics that describe the current state up to date. Events are counted where they happen.
pub(super) async fn keep_metrics(member: Arc<RunningMember>, metrics: Metrics) {
    loop {
        record(&member, &metrics);
        tokio::time::sleep(METRICS_INTERVAL).await;
    }
}

fn record(member: &RunningMember, metrics: &Metrics) {
    let status = member.cluster().raft_status();
    metrics.raft_term.set(gauge(status.term));
    metrics.raft_is_leader.set(i64::from(status.role == RaftRole::Leader));
    metrics.raft_commit_index.set(gauge(status.commit));
    metrics.raft_applied_index.set(gauge(status.applied));
    let alive = member.gossip_view().alive().count();
    metrics.gossip_live_nodes.set(i64::try_from(alive).unwrap_or(i64::MAX));
    let (state, gossip) = (member.cluster().state(), member.gossip_view());
    metrics.count_rollouts(&state);
    let is_alive = |node| gossip.is_alive(node);
    metrics.count_instances(&state, is_alive);
    metrics.cluster.record(&state, member.cluster().me(), is_alive);
    metrics.cluster.record_instances(&state, member.cluster().me(), &gossip);
}

fn gauge(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
