//! Whole clusters in one process: real members, real state files, and links that can be cut.

mod by_hand;
mod faults;
mod over_quic;
mod promises;

use crate::logging::tracing_level;
use crate::*;
use arc_swap::ArcSwap;
use async_trait::async_trait;
use futures::future::BoxFuture;
use relupd_core::ids::{ClusterId, NodeId};
use slog::Level;
use std::collections::BTreeSet;
use std::path::PathBuf;
use tempfile::TempDir;

#[test]
fn raft_reports_elections_at_debug() {
    assert_eq!(tracing_level(Level::Info), tracing::Level::DEBUG);
    assert_eq!(tracing_level(Level::Warning), tracing::Level::DEBUG);
    assert_eq!(tracing_level(Level::Error), tracing::Level::ERROR);
}

/// A state machine that stores each number once, in the order in which it gets them.
#[derive(Clone, Default)]
pub(super) struct Ledger {
    numbers: Arc<Vec<u64>>,
}

/// A number that peers must not propose.
pub(super) const FORGED: u64 = 666;

pub(super) fn entry(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

impl StateMachine for Ledger {
    type View = Arc<Vec<u64>>;
    /// The position of the number in the list.
    type Outcome = usize;

    fn admit(peer: NodeId, entry: &[u8]) -> Result<(), MachineError> {
        if entry == FORGED.to_be_bytes() { Err(format!("not from {peer}").into()) } else { Ok(()) }
    }

    fn apply(&mut self, _index: u64, entry: &[u8]) -> Result<usize, MachineError> {
        let number = u64::from_be_bytes(entry.try_into().map_err(|_| "not a number")?);
        Ok(self.numbers.iter().position(|known| *known == number).unwrap_or_else(|| {
            Arc::make_mut(&mut self.numbers).push(number);
            self.numbers.len() - 1
        }))
    }

    fn snapshot(&self) -> Bytes {
        self.numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError> {
        let numbers = snapshot.chunks(8).map(|bytes| Ok(u64::from_be_bytes(bytes.try_into()?)));
        self.numbers = Arc::new(
            numbers.collect::<Result<_, std::array::TryFromSliceError>>().map_err(|_| "not numbers")?,
        );
        Ok(())
    }

    fn view(&self) -> Arc<Vec<u64>> {
        Arc::clone(&self.numbers)
    }
}

/// Longer than any operation takes. A test that waits this long has failed.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(60);

/// Five times faster than in production.
pub(super) fn fast() -> Options {
    Options {
        tick: Duration::from_millis(20),
        propose_timeout: TIME_LIMIT,
        read_timeout: TIME_LIMIT,
        snapshot_retry: Duration::from_millis(200),
        ..Options::default()
    }
}

pub(super) struct Cluster {
    directory: TempDir,
    pub(super) network: MemoryNetwork,
    pub(super) options: Options,
    members: BTreeMap<RaftId, (Handle<Ledger>, Exit)>,
}

impl Cluster {
    /// A cluster of one voter.
    pub(super) fn bootstrap(options: Options) -> Self {
        let directory = TempDir::new().expect("a directory for the test");
        let mut cluster =
            Self { directory, network: MemoryNetwork::default(), options, members: BTreeMap::new() };
        let first = owner(1);
        let storage =
            Storage::bootstrap(&cluster.path(first.raft), first, Ledger::default().snapshot().to_vec());
        cluster.run(storage.expect("a new state file"));
        cluster
    }

    /// A cluster of this many voters, with ids from 1.
    pub(super) async fn of(voters: u64, options: Options) -> Self {
        let mut cluster = Self::bootstrap(options);
        for id in 2..=voters {
            cluster.join(RaftId(id)).await;
        }
        if voters > 1 {
            let change = MembershipChange {
                voters: (2..=voters).map(RaftId).collect(),
                ..MembershipChange::default()
            };
            cluster.handle(RaftId(1)).change_membership(change).await.expect("learners become voters");
            let all: BTreeSet<_> = (1..=voters).map(RaftId).collect();
            for id in all.clone() {
                cluster
                    .until(id, |status| status.membership.voters == all && !status.membership.is_joint())
                    .await;
            }
        }
        cluster
    }

    /// Adds a member with an empty state file, as a learner.
    pub(super) async fn join(&mut self, id: RaftId) {
        let storage = Storage::join(&self.path(id), owner(id.0)).expect("a new state file");
        self.run(storage);
        let by = *self.members.keys().next().expect("a cluster has members");
        self.handle(by).change_membership(MembershipChange::add_learner(id)).await.expect("a learner joins");
        self.until(id, |status| status.membership.learners.contains(&id)).await;
    }

    pub(super) fn run(&mut self, storage: Storage) {
        let id = storage.owner().raft;
        let network = self.network.endpoint(id);
        let (handle, exit) = start(storage, Ledger::default(), network, self.options.clone(), rand::random())
            .expect("a member");
        self.network.plug(&handle);
        self.members.insert(id, (handle, exit));
    }

    pub(super) fn path(&self, id: RaftId) -> PathBuf {
        self.directory.path().join(format!("{id}.redb"))
    }

    pub(super) fn handle(&self, id: RaftId) -> Handle<Ledger> {
        self.members[&id].0.clone()
    }

    pub(super) fn ids(&self) -> Vec<RaftId> {
        self.members.keys().copied().collect()
    }

    /// Stops a member immediately: it sends nothing more and does not hand over.
    pub(super) async fn crash(&mut self, id: RaftId) {
        self.network.unplug(id);
        let (handle, exit) = self.members.remove(&id).expect("the member is running");
        drop(handle);
        within(exit.wait()).await.expect("no storage error");
    }

    pub(super) async fn stop(&mut self, id: RaftId) -> Result<(), MemberError> {
        let (handle, exit) = self.members.remove(&id).expect("the member is running");
        handle.shutdown();
        let ended = within(exit.wait()).await;
        self.network.unplug(id);
        ended
    }

    /// Restarts a stopped member from its file.
    pub(super) fn restart(&mut self, id: RaftId) {
        let Owner { cluster, node, raft: _ } = owner(id.0);
        self.run(Storage::open(&self.path(id), cluster, node).expect("the member's own file"));
    }

    /// Waits until all of these members agree on a leader among them.
    pub(super) async fn leader_among(&self, ids: &[RaftId]) -> RaftId {
        loop {
            let leader = self.until(ids[0], |status| status.leader.is_some_and(|id| ids.contains(&id))).await;
            let leader = leader.leader.expect("just seen");
            let mut agreed = true;
            for id in ids {
                let status = self.handle(*id).status();
                agreed &= status.borrow().leader == Some(leader);
            }
            if agreed {
                return leader;
            }
            tokio::time::sleep(self.options.tick).await;
        }
    }

    pub(super) async fn leader(&self) -> RaftId {
        self.leader_among(&self.ids()).await
    }

    pub(super) async fn until(&self, id: RaftId, wanted: impl FnMut(&MemberStatus) -> bool) -> MemberStatus {
        let mut status = self.handle(id).status();
        let reached = tokio::time::timeout(TIME_LIMIT, status.wait_for(wanted)).await;
        match reached {
            Ok(reached) => reached.expect("the member is running").clone(),
            Err(_) => panic!("member {id} is stuck at {:?}", self.handle(id).status().borrow()),
        }
    }

    /// Waits until a member's state consists of exactly these numbers, in this order.
    pub(super) async fn until_holds(&self, id: RaftId, numbers: &[u64]) {
        let mut views = self.handle(id).views();
        let reached =
            tokio::time::timeout(TIME_LIMIT, views.wait_for(|view| view.as_slice() == numbers)).await;
        if reached.is_err() {
            panic!("member {id} holds {:?} instead of {numbers:?}", self.handle(id).views().borrow());
        }
    }
}

pub(super) fn owner(id: u64) -> Owner {
    Owner { cluster: ClusterId::from_parts(1, 1), node: NodeId::from_parts(2, id.into()), raft: RaftId(id) }
}

pub(super) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIME_LIMIT, future).await.expect("it finishes in time")
}

/// The part of a handle that does not depend on the state machine.
trait Port: Send + Sync {
    fn receive(&self, from: RaftId, message: &[u8]);
    fn serve(&self, request: Bytes) -> BoxFuture<'static, Bytes>;
}

impl<S: StateMachine> Port for Handle<S> {
    fn receive(&self, from: RaftId, message: &[u8]) {
        if let Err(error) = Handle::receive(self, from, message) {
            tracing::debug!(%error, "the in-memory network dropped a message");
        }
    }

    fn serve(&self, request: Bytes) -> BoxFuture<'static, Bytes> {
        let handle = self.clone();
        Box::pin(async move { handle.serve_forward(request).await })
    }
}

#[derive(Clone, Default)]
struct Wiring {
    ports: BTreeMap<RaftId, Arc<dyn Port>>,
    /// Cut links, from sender to receiver.
    cut: BTreeSet<(RaftId, RaftId)>,
}

/// Connects the members of one process, with links that can be cut.
#[derive(Clone, Default)]
pub(super) struct MemoryNetwork {
    wiring: Arc<ArcSwap<Wiring>>,
}

impl MemoryNetwork {
    #[must_use]
    pub(super) fn endpoint(&self, id: RaftId) -> Arc<dyn RaftNetwork> {
        Arc::new(Endpoint { id, network: self.clone() })
    }

    pub(super) fn plug<S: StateMachine>(&self, handle: &Handle<S>) {
        let port: Arc<dyn Port> = Arc::new(handle.clone());
        self.rewire(|wiring| wiring.ports.extend([(handle.id(), Arc::clone(&port))]));
    }

    pub(super) fn unplug(&self, id: RaftId) {
        self.rewire(|wiring| drop(wiring.ports.remove(&id)));
    }

    pub(super) fn partition(&self, left: &[RaftId], right: &[RaftId]) {
        self.rewire(|wiring| {
            for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
                wiring.cut.extend([(a, b), (b, a)]);
            }
        });
    }

    pub(super) fn cut(&self, from: RaftId, to: RaftId) {
        self.rewire(|wiring| wiring.cut.extend([(from, to)]));
    }

    pub(super) fn heal(&self) {
        self.rewire(|wiring| wiring.cut.clear());
    }

    fn rewire(&self, change: impl Fn(&mut Wiring)) {
        self.wiring.rcu(|wiring| {
            let mut wiring = Wiring::clone(wiring);
            change(&mut wiring);
            wiring
        });
    }

    fn port(&self, from: RaftId, to: RaftId) -> Option<Arc<dyn Port>> {
        let wiring = self.wiring.load();
        if wiring.cut.contains(&(from, to)) { None } else { wiring.ports.get(&to).cloned() }
    }
}

struct Endpoint {
    id: RaftId,
    network: MemoryNetwork,
}

#[async_trait]
impl RaftNetwork for Endpoint {
    fn send(&self, to: RaftId, message: Bytes) {
        if let Some(port) = self.network.port(self.id, to) {
            port.receive(self.id, &message);
        }
    }

    async fn forward(&self, to: RaftId, request: Bytes) -> Result<Bytes, ForwardError> {
        let Some(port) = self.network.port(self.id, to) else {
            return Err(ForwardError::NotSent { to, reason: "the link is cut".to_owned() });
        };
        let reply = port.serve(request).await;
        match self.network.port(to, self.id) {
            Some(_) => Ok(reply),
            None => Err(ForwardError::NoAnswer { to, reason: "the link was cut".to_owned() }),
        }
    }
}
