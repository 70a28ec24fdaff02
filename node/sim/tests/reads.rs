//! Heartbeats and linearizable reads: a read costs a message to every voter and none to learners.

use raft::eraftpb::{Message, MessageType};
use relupd_core::format::Format;
use relupd_core::state::ClusterState;
use relupd_raft::Storage;
use relupd_raft::stepped::SteppedMember;
use relupd_sim::disk::SimulatedDisk;
use relupd_sim::genesis::{self, Shape, SimSettings, node_id};
use relupd_sim::machine::{Decoded, RecordedMachine};
use relupd_sys::clock::Monotonic;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const HOSTS: usize = 5;
const VOTERS: usize = 3;

struct Member {
    member: SteppedMember<RecordedMachine>,
    outbox: Receiver<Message>,
}

fn member(place: usize, settings: &SimSettings, shape: &Shape) -> Member {
    let disk = SimulatedDisk::default();
    let state = genesis::state(shape).encode();
    genesis::format(&disk, settings, place, shape, state.into()).expect("a new disk works");
    let storage =
        Storage::open_on(Box::new(disk.clone()), settings.cluster, node_id(place)).expect("its own disk");
    let (send, outbox) = channel();
    let send = Box::new(move |message| send.send(message).expect("the test listens"));
    let machine = RecordedMachine::new(
        ClusterState::awaited(settings.cluster),
        Format::NEWEST,
        None,
        Decoded::default(),
        channel().0,
        disk,
    );
    let options = settings.options.clone();
    let mut member = SteppedMember::new(storage, machine, send, options, place as u64).expect("a member");
    member.begin(Monotonic::default()).expect("it starts");
    Member { member, outbox }
}

/// Delivers messages until no member sends any more. Returns all of them.
fn settle(members: &mut [Member], now: Monotonic) -> Vec<Message> {
    let mut sent = Vec::new();
    loop {
        for one in members.iter_mut() {
            one.member.process_ready(now).expect("its disk works");
        }
        let messages: Vec<Message> = members.iter().flat_map(|one| one.outbox.try_iter()).collect();
        if messages.is_empty() {
            return sent;
        }
        for message in &messages {
            let to = usize::try_from(message.to - 1).expect("a place");
            members[to].member.receive(Box::new(message.clone()), now);
        }
        sent.extend(messages);
    }
}

#[test]
fn a_read_contacts_only_voters() {
    let mut shape = Shape::draw(1, false);
    (shape.hosts, shape.voters) = (HOSTS, VOTERS);
    let settings = genesis::settings(1, &shape);
    let mut members: Vec<_> = (0..HOSTS).map(|place| member(place, &settings, &shape)).collect();
    let ticks = settings.options.election_ticks;
    let now = lead(&mut members, &settings);

    let mut read = members[0].member.read(now);
    let sent = settle(&mut members, now);
    assert!(read.poll().is_some(), "the read is answered");
    let asked: Vec<u64> = sent
        .iter()
        .filter(|message| message.get_msg_type() == MessageType::MsgHeartbeat)
        .map(|message| message.to)
        .collect();
    assert_eq!(asked, [2, 3], "4 and 5 are learners");

    // The regular heartbeats still go to all members.
    for _ in 0..settings.options.heartbeat_ticks {
        members[0].member.tick(ticks, now).expect("its disk works");
    }
    let beats = settle(&mut members, now);
    let learners = beats.iter().filter(|message| message.to > 3);
    assert!(learners.count() >= HOSTS - VOTERS);
}

/// Seed 2335: a leader that had been paused served a read without confirming its quorum. The acknowledgement belonged
/// to an older read, which was repeated after its reply had been lost.
#[test]
fn an_old_acknowledgement_does_not_answer_a_newer_read() {
    let mut shape = Shape::draw(1, false);
    (shape.hosts, shape.voters) = (VOTERS, VOTERS);
    let settings = genesis::settings(1, &shape);
    let mut members: Vec<_> = (0..VOTERS).map(|place| member(place, &settings, &shape)).collect();
    let mut now = lead(&mut members, &settings);

    let _asked = members[1].member.read(now);
    let question = sent_by(&mut members[1], now);
    deliver(&mut members[0], &question, now);
    let beats = sent_by(&mut members[0], now);
    let acknowledgements: Vec<Vec<Message>> = [1, 2]
        .map(|place: usize| {
            let to = place as u64 + 1;
            let beats: Vec<Message> = beats.iter().filter(|beat| beat.to == to).cloned().collect();
            deliver(&mut members[place], &beats, now);
            sent_by(&mut members[place], now)
        })
        .into();
    deliver(&mut members[0], &acknowledgements[0], now);
    let answer = sent_by(&mut members[0], now);
    assert!(answer.iter().any(|message| message.get_msg_type() == MessageType::MsgReadIndexResp));

    // The answer is lost, the other acknowledgement is late, and the old read is repeated.
    now = now + Duration::from_millis(250);
    let mut newer = members[0].member.read(now);
    sent_by(&mut members[0], now);
    deliver(&mut members[0], &question, now);
    deliver(&mut members[0], &acknowledgements[1], now);
    sent_by(&mut members[0], now);
    assert!(newer.poll().is_none(), "the quorum has not been confirmed since");
}

/// With this many learners, each gets only some of the heartbeats.
#[test]
fn idle_learners_keep_their_leader() {
    let mut shape = Shape::draw(1, false);
    (shape.hosts, shape.voters) = (16, VOTERS);
    let settings = genesis::settings(1, &shape);
    let mut members: Vec<_> = (0..shape.hosts).map(|place| member(place, &settings, &shape)).collect();
    let mut now = lead(&mut members, &settings);
    for _ in 0..20 * settings.options.election_ticks {
        now = now + settings.options.tick;
        for one in &mut members {
            one.member.tick(settings.options.election_ticks, now).expect("its disk works");
        }
        settle(&mut members, now);
        assert!(members.iter().all(|one| one.member.leadership().leader.is_some()), "at {now:?}");
    }
}

/// Makes the first member the leader.
fn lead(members: &mut [Member], settings: &SimSettings) -> Monotonic {
    let ticks = settings.options.election_ticks;
    let mut now = Monotonic::default();
    while !members[0].member.leadership().is_self {
        now = now + Duration::from_millis(250);
        for (place, one) in members.iter_mut().enumerate() {
            let timeout = if place == 0 { ticks } else { 2 * ticks - 1 };
            one.member.tick(timeout, now).expect("its disk works");
        }
        settle(members, now);
    }
    now
}

fn deliver(member: &mut Member, messages: &[Message], now: Monotonic) {
    for message in messages {
        member.member.receive(Box::new(message.clone()), now);
    }
}

/// The messages that the member sends now.
fn sent_by(member: &mut Member, now: Monotonic) -> Vec<Message> {
    member.member.process_ready(now).expect("its disk works");
    member.outbox.try_iter().collect()
}
