//! Members without threads, for behavior that depends on the exact tick.

use super::*;
use raft::eraftpb::Message;

struct Members {
    all: Vec<RaftMember<Ledger>>,
    sent: Receiver<Message>,
    now: Monotonic,
}

impl Members {
    /// The members of this cluster, reopened. The first one is the leader.
    async fn of(cluster: &mut Cluster) -> Self {
        let (outbox, sent) = mpsc::channel();
        let mut members = Self { all: Vec::new(), sent, now: Monotonic::default() };
        for id in cluster.ids() {
            cluster.crash(id).await;
            let Owner { cluster: of, node, raft: _ } = owner(id.0);
            let storage = Storage::open(&cluster.path(id), of, node).expect("its own file");
            let outbox = outbox.clone();
            let outbox = Box::new(move |message| outbox.send(message).expect("the test listens"));
            let (mut member, _) =
                new_member(storage, Ledger::default(), outbox, Options::default(), 0).expect("a member");
            member.begin(members.now).expect("no storage error");
            members.all.push(member);
        }
        let timeout = Options::default().election_ticks;
        members.all[0].set_election_timeout(timeout);
        for _ in 0..timeout {
            members.tick_first();
            members.deliver();
        }
        members
    }

    fn tick_first(&mut self) {
        self.now = self.now + Options::default().tick;
        self.all[0].tick(self.now).expect("no storage error");
        self.all[0].process_ready(self.now).expect("no storage error");
    }

    fn deliver(&mut self) {
        while let Ok(message) = self.sent.try_recv() {
            let member = &mut self.all[message.to as usize - 1];
            member.handle_input(MemberInput::Message(Box::new(message)), self.now);
            member.process_ready(self.now).expect("no storage error");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_hands_over_at_whatever_tick_it_is_stopped() {
    for ticks in 0..Options::default().election_ticks {
        // With this election timeout the first member stays the leader, and so has the longest log.
        let mut cluster = Cluster::of(3, Options { election_ticks: 1000, ..fast() }).await;
        let mut members = Members::of(&mut cluster).await;
        for _ in 0..ticks {
            members.tick_first();
            members.deliver();
        }
        members.tick_first();
        let now = members.now;
        members.all[0].handle_input(MemberInput::Shutdown, now);
        members.all[0].process_ready(now).expect("no storage error");
        assert!(!members.all[0].may_stop(now), "no successor found after {ticks} ticks");
        members.deliver();
        assert!(members.all[0].may_stop(now), "no member has taken over after {ticks} ticks");
    }
}
