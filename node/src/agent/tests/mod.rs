//! Tests agents on fake hosts, with the real state and rollout logic. The whole cluster runs in one process, and its
//! agents can be killed and restarted.

mod rollouts;

use super::context::{AgentContext, OpenedApp};
use crate::agent;
use crate::health::{Health, Verdict};
use async_trait::async_trait;
use jiff::Timestamp;
use relupd_core::agent::ContextError;
use relupd_core::driver::{DriverError, Liveness};
use relupd_core::ids::{CommandId, NodeId, ReleaseVersion, RolloutId, SettingsId};
use relupd_core::rollout::plan::{self, Goal};
use relupd_core::rollout::{View, step};
use relupd_core::samples::{self, app, node, version};
use relupd_core::spec::{AppSpec, DriverKind};
use relupd_core::state::actor::Actor;
use relupd_core::state::command::{Applied, Command, Entry};
use relupd_core::state::release::ReleaseId;
use relupd_core::state::rollout::{Elapsed, Phase, Rollout};
use relupd_core::state::{ClusterState, Outcome};
use relupd_host::driver::Backend as _;
use relupd_host::driver::backend::{SettingsSource, StagedRelease};
use relupd_host::driver::fake::{FakeHost, FakeStep};
use relupd_host::settings::start::{HostSnapshot, StartSettings};
use relupd_sys::clock::{Monotonic, monotonic};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::task::JoinHandle;

/// Longer than any step in these tests, even on a busy machine.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// An app with short intervals, because these tests run in real time.
fn spec() -> AppSpec {
    let mut spec = samples::spec();
    spec.driver = DriverKind::Fake;
    spec.health.interval = Duration::from_millis(5);
    spec.upgrade.bake = Duration::from_millis(20);
    spec
}

struct Cluster {
    shared: Arc<Shared>,
    folder: TempDir,
    hosts: BTreeMap<NodeId, FakeHost>,
    /// Each agent's task, and a receiver that ends once its workers have stopped too.
    agents: BTreeMap<NodeId, (JoinHandle<()>, oneshot::Receiver<()>)>,
    leader: JoinHandle<()>,
}

impl Cluster {
    /// A cluster of this many nodes, with nothing installed.
    async fn new(nodes: u64, spec: AppSpec) -> Self {
        let shared = Arc::new(Shared {
            state: watch::Sender::new(Arc::new(samples::genesis())),
            commands: Mutex::new(0),
            quorum: watch::Sender::new(true),
            reads: watch::Sender::new((true, 0)),
            contact_age: AtomicU64::new(0),
            unhealthy: watch::Sender::new(BTreeSet::new()),
            forbidden: watch::Sender::new(BTreeSet::new()),
        });
        let leader = tokio::spawn(lead(Arc::clone(&shared)));
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = Self { shared, folder, hosts: BTreeMap::new(), agents: BTreeMap::new(), leader };
        for number in 2..=nodes {
            cluster.join(number).await;
        }
        cluster.push("0.1.0", &[]).await;
        cluster.push("0.2.0", &["0.1.0"]).await;
        cluster.apply(Command::ApplyApp { spec }).await;
        for number in 1..=nodes {
            cluster.hosts.insert(node(number), FakeHost::default());
            cluster.start_agent(number);
        }
        cluster
    }

    /// A cluster of this many nodes, all healthy with 0.1.0 as the permanent version.
    async fn settled(nodes: u64, spec: AppSpec) -> Self {
        let cluster = Self::new(nodes, spec).await;
        let rollout = cluster.start("0.1.0").await;
        assert_eq!(cluster.end_of(rollout).await, Phase::Completed);
        cluster.observed().await;
        cluster
    }

    /// Like `settled`, but the bake time of `spec` applies only afterwards.
    async fn settled_without_bake(nodes: u64, spec: AppSpec) -> Self {
        let mut quick = spec.clone();
        quick.upgrade.bake = Duration::ZERO;
        let cluster = Self::settled(nodes, quick).await;
        cluster.apply(Command::ApplyApp { spec }).await;
        cluster
    }

    async fn join(&self, number: u64) {
        let token = samples::token(number);
        let id = token.id;
        self.apply(Command::IssueToken { token }).await;
        self.apply(Command::AdmitNode { token: id, node: samples::admission(number) }).await;
    }

    async fn push(&self, text: &str, hot: &[&str]) {
        self.apply(Command::RegisterRelease { release: samples::pushed(text, hot), replaces: false }).await;
    }

    async fn apply(&self, command: Command) -> Applied {
        self.shared.apply(Actor::Operator("test".to_owned()), command).await.unwrap()
    }

    /// Waits until every node has reported what it observes.
    async fn observed(&self) {
        self.until("every node has been observed", |state| {
            let app = &state.apps[&app()];
            app.instances.values().all(|instance| {
                instance.observed.is_some() && (instance.settled.is_none() || instance.healthy == Some(true))
            })
        })
        .await;
    }

    /// Plans and starts a rollout, once every node has reported what it observes.
    async fn start(&self, text: &str) -> RolloutId {
        self.observed().await;
        loop {
            let state = Arc::clone(&self.shared.state.borrow());
            let draft = plan::draft(&state, &app(), &Goal::Version(version(text))).unwrap();
            let Applied::Plan(plan) = self.apply(draft.into_command()).await else { panic!("no plan") };
            let started =
                self.shared.apply(Actor::Operator("test".to_owned()), Command::StartRollout { plan });
            // Plan again if a new observation made the plan stale.
            if let Ok(Applied::Rollout(rollout)) = started.await {
                return rollout;
            }
        }
    }

    async fn until(&self, what: &str, holds: impl Fn(&ClusterState) -> bool) {
        let mut state = self.shared.state.subscribe();
        let ended = tokio::time::timeout(TIME_LIMIT, state.wait_for(|state| holds(state))).await.is_ok();
        assert!(ended, "timed out waiting for: {what}; {:#?}", self.shared.state.borrow().rollouts);
    }

    async fn end_of(&self, rollout: RolloutId) -> Phase {
        self.until("terminal", |state| state.rollouts[&rollout].phase.is_terminal()).await;
        self.rollout(rollout).phase
    }

    fn rollout(&self, id: RolloutId) -> Rollout {
        Rollout::clone(&self.shared.state.borrow().rollouts[&id])
    }

    fn host(&self, number: u64) -> &FakeHost {
        &self.hosts[&node(number)]
    }

    /// Waits until a scripted fault has happened.
    async fn fault_struck(&self, number: u64, step: FakeStep) {
        let struck = async {
            while self.host(number).is_scripted(step).await {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIME_LIMIT, struck).await.expect("the fault was never triggered");
    }

    fn start_agent(&mut self, number: u64) {
        let host = self.hosts[&node(number)].clone();
        let (_in_use, dropped) = oneshot::channel();
        let context = FakeContext {
            node: node(number),
            shared: Arc::clone(&self.shared),
            host,
            folder: self.folder.path().join(number.to_string()),
            _in_use,
        };
        let agent = tokio::spawn(agent::run(Arc::new(context)));
        self.agents.insert(node(number), (agent, dropped));
    }

    /// Like `kill -9` of the node's daemon.
    async fn kill_agent(&mut self, number: u64) {
        let (agent, dropped) = self.agents.remove(&node(number)).unwrap();
        agent.abort();
        // An aborted worker runs on until it next yields, which may be a whole order later.
        assert!(tokio::time::timeout(TIME_LIMIT, dropped).await.is_ok(), "a worker outlived its agent");
    }

    fn quorum(&self, there: bool) {
        self.shared.quorum.send_replace(there);
    }

    fn reads(&self, there: bool) {
        self.shared.reads.send_modify(|(open, _)| *open = there);
    }

    async fn reads_refused(&self, times: u32) {
        let mut reads = self.shared.reads.subscribe();
        let refused = tokio::time::timeout(TIME_LIMIT, reads.wait_for(|(_, refused)| *refused >= times));
        assert!(refused.await.is_ok(), "too few reads were attempted");
    }

    fn contact_lost_for(&self, age: Duration) {
        let age = u64::try_from(age.as_millis()).unwrap();
        self.shared.contact_age.store(age, Ordering::SeqCst);
    }

    /// Makes the app fail to open for agents that start on this node later.
    fn forbid(&self, number: u64) {
        self.shared.forbidden.send_if_modified(|forbidden| forbidden.insert(node(number)));
    }

    fn sicken(&self, number: u64, text: &str) {
        self.shared.unhealthy.send_modify(|unhealthy| {
            unhealthy.insert((node(number), version(text)));
        });
    }

    /// The running version and the permanent version of a node.
    async fn versions(&self, number: u64) -> (Option<String>, Option<String>) {
        let running = self.host(number).running().await.map(|(version, _)| version.to_string());
        (running, self.host(number).permanent().await.map(|version| version.to_string()))
    }

    /// The number of times that each installation, commit and rollback was executed.
    async fn steps(&self, number: u64) -> BTreeMap<String, u32> {
        let mut effects = self.host(number).effects().await;
        effects.retain(|name, _| name.starts_with("shop-g"));
        effects
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.leader.abort();
        for (agent, _) in self.agents.values() {
            agent.abort();
        }
    }
}

async fn lead(shared: Arc<Shared>) {
    let (mut states, mut quorum) = (shared.state.subscribe(), shared.quorum.subscribe());
    loop {
        let state = states.borrow_and_update().clone();
        let leads = *quorum.borrow_and_update();
        let rolling = state.rollouts.values().filter(|rollout| leads && !rollout.phase.is_terminal());
        for rollout in rolling {
            let silence = state.nodes.keys().map(|node| (*node, Duration::ZERO)).collect();
            let stalled = BTreeMap::new();
            let view = View::new(&state, rollout, &silence, Elapsed::default(), &stalled).unwrap();
            let decisions = step(&view).decisions;
            if !decisions.is_empty() {
                let command = Command::Decide { rollout: rollout.id, sequence: rollout.sequence, decisions };
                let _ = shared.apply(Actor::Reconciler(node(1)), command).await;
            }
        }
        tokio::select! {
            _ = states.changed() => {}
            _ = quorum.changed() => {}
        }
    }
}

struct Shared {
    state: watch::Sender<Arc<ClusterState>>,
    commands: Mutex<u128>,
    /// Whether proposals and reads succeed.
    quorum: watch::Sender<bool>,
    /// Whether reads succeed, and how many were refused.
    reads: watch::Sender<(bool, u32)>,
    /// The time since the last contact, in milliseconds.
    contact_age: AtomicU64,
    /// Versions that fail their health check, by node.
    unhealthy: watch::Sender<BTreeSet<(NodeId, ReleaseVersion)>>,
    /// Nodes on which the app fails to open.
    forbidden: watch::Sender<BTreeSet<NodeId>>,
}

impl Shared {
    async fn apply(&self, actor: Actor, command: Command) -> Outcome {
        let mut number = self.commands.lock().await;
        *number += 1;
        let id = CommandId::from_parts(0, *number);
        let mut state = ClusterState::clone(&self.state.borrow());
        let outcome = state.apply(&Entry { id, actor, at: Timestamp::UNIX_EPOCH, command });
        assert_eq!(state.violations(), vec![]);
        self.state.send_replace(Arc::new(state));
        outcome
    }
}

struct FakeContext {
    node: NodeId,
    shared: Arc<Shared>,
    host: FakeHost,
    folder: PathBuf,
    _in_use: oneshot::Sender<()>,
}

impl FakeContext {
    async fn quorum(&self) -> Result<(), ContextError> {
        if *self.shared.quorum.borrow() {
            return Ok(());
        }
        // A real daemon also takes a while to give up.
        tokio::time::sleep(Duration::from_millis(20)).await;
        Err(ContextError::NoQuorum { reason: "cut off".into() })
    }
}

impl SettingsSource for Shared {
    fn start_settings(&self, id: SettingsId) -> Result<StartSettings, DriverError> {
        let host = HostSnapshot { since: Timestamp::UNIX_EPOCH, is_first: true };
        let (environment, secrets) = (BTreeMap::new(), BTreeMap::new());
        Ok(StartSettings {
            id,
            environment,
            secrets,
            arguments: Vec::new(),
            user: None,
            host,
            network: Default::default(),
        })
    }

    fn runs_with(&self, _settings: SettingsId) {}
}

#[async_trait]
impl AgentContext for FakeContext {
    fn node(&self) -> NodeId {
        self.node
    }

    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.shared.state.subscribe()
    }

    async fn propose(&self, command: Command) -> Result<Outcome, ContextError> {
        self.quorum().await?;
        Ok(self.shared.apply(Actor::Agent(self.node), command).await)
    }

    async fn read_barrier(&self) -> Result<(), ContextError> {
        let refused = self.shared.reads.send_if_modified(|(open, refused)| {
            *refused += u32::from(!*open);
            !*open
        });
        if refused {
            return Err(ContextError::NoQuorum { reason: "no reads".into() });
        }
        self.quorum().await
    }

    async fn fetch(
        &self,
        release: &ReleaseId,
        _parent: Option<PathBuf>,
    ) -> Result<StagedRelease, ContextError> {
        let (version, manifest) = (release.version.clone(), release.manifest);
        Ok(StagedRelease { version, manifest, tree: PathBuf::new(), whole: true })
    }

    fn contact_age(&self, _now: Monotonic) -> Duration {
        Duration::from_millis(self.shared.contact_age.load(Ordering::SeqCst))
    }

    fn open(&self, spec: &AppSpec) -> Result<OpenedApp, ContextError> {
        if self.shared.forbidden.borrow().contains(&self.node) {
            return Err(ContextError::Open { app: spec.name.clone(), reason: "forbidden here".into() });
        }
        let (sender, health) = watch::channel(Health::UNKNOWN);
        tokio::spawn(probe(self.node, self.host.clone(), Arc::clone(&self.shared), sender));
        let settings = Arc::clone(&self.shared) as Arc<dyn SettingsSource>;
        let driver = Arc::new(self.host.driver().into_driver(settings));
        let (differs, judgement) = (watch::channel(BTreeSet::new()).1, watch::channel(None).1);
        Ok(OpenedApp {
            driver,
            health,
            differs,
            activity: watch::Sender::default(),
            judgement,
            rejoin: watch::channel(None).1,
            permit: watch::channel(Default::default()).1,
        })
    }

    fn host_boot(&self) -> String {
        "boot".to_owned()
    }

    fn state_directory(&self) -> PathBuf {
        self.folder.clone()
    }
}

/// Reports the running version as healthy, unless the test has marked it unhealthy.
async fn probe(node: NodeId, host: FakeHost, shared: Arc<Shared>, sender: watch::Sender<Health>) {
    let liveness = host.liveness();
    let mut since: Option<(Liveness, Monotonic)> = None;
    while !sender.is_closed() {
        let current = liveness.borrow().clone();
        if since.as_ref().is_none_or(|(previous, _)| *previous != current) {
            since = Some((current, monotonic()));
        }
        // As in the real monitor, a verdict is never dated later than what it saw.
        let judged_at = monotonic();
        if let (Some((version, boot_nonce)), Some((_, since))) = (host.running().await, &since) {
            let unhealthy = shared.unhealthy.borrow().contains(&(node, version));
            let verdict = if unhealthy {
                Verdict::Unhealthy { check: "http".to_owned(), reason: "500".to_owned() }
            } else {
                Verdict::Healthy { since: *since }
            };
            sender.send_replace(Health {
                boot_nonce: Some(boot_nonce),
                judged_at,
                failing_since: None,
                is_unanswered: false,
                verdict,
            });
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
