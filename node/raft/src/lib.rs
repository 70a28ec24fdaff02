//! Consensus: a raft member that replicates any deterministic state machine.
//!
//! [`start`] turns a [`Storage`], a [`StateMachine`] and a [`RaftNetwork`] into a running member. One thread owns all
//! three. Other code uses the [`Handle`], and the daemon watches the [`Exit`].
//!
//! raft-rs is synchronous and its writes block. On its own thread it needs no locks, one loop orders disk writes and
//! network sends, and a slow disk does not stall the async runtime.
//!
//! Invariants: nothing is acknowledged until it is synced locally and on a majority; every later view contains what was
//! acknowledged; a member stops if its state file fails.

mod error;
mod handle;
mod logging;
pub(crate) mod machine;
mod member;
mod membership;
pub(crate) mod network;
pub(crate) mod options;
mod proposer;
pub mod quic;
mod recovery;
mod request;
mod status;
#[cfg(any(test, feature = "testing"))]
pub mod stepped;
mod storage;
#[cfg(test)]
mod tests;
pub mod voter_keeper;
pub mod voters;

pub use error::{
    ForwardError, MemberError, MemberStartError, ProposeError, ReadError, ReceiveError, StorageError,
    TransferError,
};
pub use handle::{Exit, Handle};
pub use membership::{MembershipChange, RaftMembership};
pub use recovery::{Recovery, RecoveryError};
pub use status::{Leadership, MemberStatus, PeerStatus, RaftRole};
pub use storage::{Batch, Content, Disk, Owner, RedbDisk, Storage, Truncated};

use bytes::Bytes;
pub use machine::{MachineError, StateMachine};
use member::{MemberInput, Outbox, Published, RaftMember};
pub use network::RaftNetwork;
pub use options::Options;
use proposer::HandleInner;
use protobuf::Message as _;
use relupd_core::ids::RaftId;
use relupd_sys::clock::{Monotonic, monotonic};
use relupd_sys::fail_point;
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Starts the member that owns this state file. `start_id` is a random number that is unique to this start.
pub fn start<S: StateMachine>(
    storage: Storage,
    machine: S,
    network: Arc<dyn RaftNetwork>,
    options: Options,
    start_id: u64,
) -> Result<(Handle<S>, Exit), MemberStartError> {
    let (id, tick) = (storage.owner().raft, options.tick);
    let outbox = to_network(Arc::clone(&network));
    let (member, published) = new_member(storage, machine, outbox, options.clone(), start_id)?;
    let (inbox, inputs) = mpsc::channel();
    let (ended, exit) = oneshot::channel();
    std::thread::Builder::new()
        .name("consensus".to_owned())
        .spawn(move || {
            // The `Exit` may have been dropped. Users of the handle see its channels close.
            let _ = ended.send(run(member, &inputs, tick));
        })
        .map_err(MemberStartError::Thread)?;
    let handle = Handle::new(HandleInner {
        id,
        options,
        inbox,
        network,
        views: published.views,
        status: published.status,
        leadership: published.leadership,
    });
    Ok((handle, Exit(exit)))
}

/// The receiving ends of what a member publishes.
struct Subscriptions<V> {
    views: watch::Receiver<V>,
    status: watch::Receiver<MemberStatus>,
    leadership: watch::Receiver<Leadership>,
}

/// Creates a member from its state file. The caller drives it.
fn new_member<S: StateMachine>(
    storage: Storage,
    mut machine: S,
    outbox: Outbox,
    options: Options,
    start_id: u64,
) -> Result<(RaftMember<S>, Subscriptions<S::View>), MemberStartError> {
    let snapshot = storage.last_snapshot();
    if !snapshot.is_empty() {
        machine.restore(snapshot.get_data()).map_err(MemberStartError::Restore)?;
    }
    let (views, views_seen) = watch::channel(machine.view());
    let (status, status_seen) = watch::channel(MemberStatus {
        id: storage.owner().raft,
        role: RaftRole::Follower,
        term: 0,
        leader: None,
        commit: 0,
        applied: snapshot.get_metadata().index,
        membership: RaftMembership::from(snapshot.get_metadata().get_conf_state()).into(),
        peers: BTreeMap::new(),
    });
    let leaderless = Leadership { term: 0, leader: None, is_self: false };
    let (leadership, leadership_seen) = watch::channel(leaderless);
    let published = Published { views, status, leadership };
    let member = RaftMember::new(storage, machine, outbox, published, options, start_id)?;
    Ok((member, Subscriptions { views: views_seen, status: status_seen, leadership: leadership_seen }))
}

fn to_network(network: Arc<dyn RaftNetwork>) -> Outbox {
    Box::new(move |message| match message.write_to_bytes() {
        Ok(bytes) => network.send(RaftId(message.to), Bytes::from(bytes)),
        Err(error) => tracing::error!(%error, "cannot encode a raft message"),
    })
}

/// Inputs handled before raft writes: enough for all waiting proposals to share one sync, but not enough to delay
/// heartbeats.
const MAX_BATCH: usize = 1024;

/// The member's thread. Runs until shutdown is requested, every handle is dropped, or the state file fails.
fn run<S: StateMachine>(
    mut member: RaftMember<S>,
    inbox: &Receiver<MemberInput<S::Outcome>>,
    tick: Duration,
) -> Result<(), MemberError> {
    member.begin(monotonic())?;
    let mut next_tick = monotonic() + tick;
    loop {
        fail_point::panic_in("consensus");
        member.publish_status();
        let is_resting = member.is_resting();
        let deferred = member.deferrable_ticks();
        let due = next_tick + tick * deferred;
        let due = member.notices_due().map_or(due, |notices| notices.min(due));
        let due = if is_resting { member.leader_expires().max(next_tick) } else { due };
        let input = inbox.recv_timeout(due.since(monotonic()));
        let now = monotonic();
        if is_resting {
            member.wake(now.since(next_tick), now)?;
        } else {
            for _ in 0..deferred {
                if now >= next_tick {
                    next_tick = next_tick + tick;
                    member.tick(now)?;
                }
            }
        }
        match input {
            Ok(input) => take_batch(&mut member, inbox, input, now),
            Err(RecvTimeoutError::Timeout) => {}
            // Without a handle, no more messages can arrive.
            Err(RecvTimeoutError::Disconnected) => return member.finish(),
        }
        let now = monotonic();
        if now >= next_tick {
            next_tick = now + tick;
            member.tick(now)?;
        }
        member.process_ready(now)?;
        if member.may_stop(now) {
            return member.finish();
        }
    }
}

fn take_batch<S: StateMachine>(
    member: &mut RaftMember<S>,
    inbox: &Receiver<MemberInput<S::Outcome>>,
    first: MemberInput<S::Outcome>,
    now: Monotonic,
) {
    member.handle_input(first, now);
    for _ in 1..MAX_BATCH {
        let Ok(input) = inbox.try_recv() else { break };
        member.handle_input(input, now);
    }
}
