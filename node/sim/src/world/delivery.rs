//! Carries messages, requests and replies over the network, and handles the other outputs of a daemon. The receiving
//! daemon decides which peers it accepts.

use super::World;
use super::event::{Departure, RequestOrigin, SimEvent};
use crate::daemon::DaemonOutput;
use crate::promises::{ContactAttempt, must_be_refused};
use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::Message;
use relupd_core::ids::{AppName, NodeId, RaftId};
use relupd_net::identity::PeerIdentity;
use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

/// After this time a lost request counts as failed, like a QUIC stream that idles out.
const NO_ANSWER: Duration = Duration::from_secs(3);

impl World {
    pub(super) fn is_busy(&self, place: usize) -> bool {
        self.nodes[place].busy_until > self.now
    }

    /// Keeps an event until the node is free. An `Idle` event is scheduled as long as any event waits.
    pub(super) fn enqueue(&mut self, place: usize, event: SimEvent) {
        let node = &mut self.nodes[place];
        let (is_first, free_at) = (node.inbox.is_empty(), node.busy_until);
        node.inbox.push_back(event);
        if is_first {
            self.at(free_at, SimEvent::Idle(place));
        }
    }

    /// Handles the waiting events in order, until the node is busy again.
    pub(super) fn process_inbox(&mut self, place: usize) {
        while !self.is_busy(place) {
            let Some(event) = self.nodes[place].inbox.pop_front() else { return };
            self.handle(event);
        }
        if !self.nodes[place].inbox.is_empty() {
            let free_at = self.nodes[place].busy_until;
            self.at(free_at, SimEvent::Idle(place));
        }
    }

    pub(super) fn deliver(&mut self, to: usize, from: usize, message: Box<Message>, left: Departure) {
        let (kind, index) = (message.get_msg_type() as u64, message.index);
        let (peer, address) = (self.nodes[from].identity.clone(), self.nodes[from].address);
        if !self.nodes[from].is_unsent(left) && self.receive(to, &peer, address, message) {
            self.trace.mix(kind ^ (to as u64) << 8 ^ (from as u64) << 16 ^ index << 24);
        }
        // Even if this message was not accepted, earlier ones may have waited for it.
        if self.nodes[to].daemon.is_some() && !self.has_more_messages(to) {
            self.run_node(to);
        }
    }

    /// Passes a message on if the daemon accepts its sender (S10). Returns whether it did.
    pub(super) fn receive(
        &mut self,
        to: usize,
        peer: &PeerIdentity,
        address: SocketAddr,
        message: Box<Message>,
    ) -> bool {
        let now = self.now;
        let node = &mut self.nodes[to];
        let Some(daemon) = &mut node.daemon else { return false };
        let claimed = RaftId(message.from);
        let heard = daemon.accepts_claim(peer, claimed, address) == Some(claimed);
        if heard {
            let local = daemon.monotonic(&node.clock, now);
            daemon.receive(message, local);
        }
        self.record_contact(to, peer, heard, false);
        heard
    }

    /// Answers a request if the daemon accepts its sender (S10).
    pub(super) fn answer_request(&mut self, to: usize, peer: &PeerIdentity, request: Bytes) -> Option<Bytes> {
        let now = self.now;
        let node = &mut self.nodes[to];
        let daemon = node.daemon.as_mut()?;
        let PeerIdentity::Node { node: sender, .. } = *peer else { return None };
        let local = daemon.monotonic(&node.clock, now);
        let reply = daemon.accepts(peer).map(|_| daemon.serve(sender, request, local));
        self.record_contact(to, peer, reply.is_some(), reply.is_some());
        reply
    }

    /// Reports to the witness how a daemon treated a peer (S10).
    fn record_contact(&mut self, place: usize, peer: &PeerIdentity, heard: bool, answered: bool) {
        let node = &self.nodes[place];
        let (Some(daemon), None) = (&node.daemon, &self.settings.shared) else { return };
        if let PeerIdentity::Node { node: from, .. } = *peer {
            let state = daemon.state();
            // A simulated host that is not in this daemon's state yet may have been admitted since.
            let is_unknown =
                || !state.nodes.contains_key(&from) && !self.nodes.iter().any(|node| node.identity == *peer);
            let refused = must_be_refused(peer, state) || is_unknown();
            self.witness.contact(ContactAttempt { from, to: node.id, refused, heard, answered });
        }
    }

    pub(super) fn serve(&mut self, to: usize, from: usize, request: Bytes, origin: RequestOrigin) {
        let peer = self.nodes[from].identity.clone();
        let Some(reply) = self.answer_request(to, &peer, request) else {
            self.after(NO_ANSWER, SimEvent::Reply { to: from, from: to, origin, reply: None });
            return;
        };
        self.run_node(to);
        let copies = self.network.send(to, from);
        if copies == [None, None] {
            self.after(NO_ANSWER, SimEvent::Reply { to: from, from: to, origin, reply: None });
        }
        for latency in copies.into_iter().flatten() {
            let reply = Some(reply.clone());
            self.after(latency, SimEvent::Reply { to: from, from: to, origin, reply });
        }
    }

    /// Handles a reply; `None` means that none will arrive.
    pub(super) fn receive_reply(
        &mut self,
        to: usize,
        from: usize,
        origin: RequestOrigin,
        reply: Option<Bytes>,
    ) {
        let now = self.now;
        let peer = self.nodes[from].identity.clone();
        let node = &mut self.nodes[to];
        let Some(daemon) = node.daemon.as_mut().filter(|daemon| daemon.boot() == origin.boot) else { return };
        let heard = reply.is_some() && daemon.accepts(&peer).is_some();
        let local = daemon.monotonic(&node.clock, now);
        daemon.replied(origin.call, origin.number, reply.filter(|_| heard), local);
        self.record_contact(to, &peer, heard, false);
        self.run_node(to);
    }

    /// The member's host, if the daemon knows its address and accepts it (S10).
    fn route(&mut self, place: usize, member: RaftId) -> Option<usize> {
        let to = self.place_of(member)?;
        let (peer, address) = (self.nodes[to].identity.clone(), self.nodes[to].address);
        let daemon = self.nodes[place].daemon.as_mut()?;
        let can_send = daemon.knows_address(member, address) && daemon.accepts(&peer).is_some();
        self.record_contact(place, &peer, false, can_send);
        can_send.then_some(to)
    }

    /// Whether no other daemon is connected in both directions.
    pub(super) fn is_isolated(&self, place: usize) -> bool {
        let connects = |other: &usize| {
            let reaches = self.network.reaches(place, *other) && self.network.reaches(*other, place);
            *other != place && self.nodes[*other].daemon.is_some() && reaches
        };
        !(0..self.nodes.len()).any(|other| connects(&other))
    }

    /// Whether the next event is a message to the same node at the same time. A member takes all messages in
    /// its inbox together, and writes them with one commit.
    pub(super) fn has_more_messages(&self, place: usize) -> bool {
        let waits = |event: &SimEvent| matches!(event, SimEvent::Message { .. });
        self.nodes[place].inbox.front().is_some_and(waits)
            || self.queue.peek().is_some_and(|Reverse(due)| {
                due.at <= self.now && matches!(due.event, SimEvent::Message { to, .. } if to == place)
            })
    }

    pub(super) fn handle_output(&mut self, place: usize, output: DaemonOutput) {
        match output {
            DaemonOutput::Message { message, after } => {
                let Some(to) = self.route(place, RaftId(message.to)) else { return };
                if self.network.loses_snapshot(to, &message) {
                    self.trace.log(self.now, place, || format!("its snapshot to n{} is lost", to + 1));
                    return;
                }
                if let Some(bytes) = &mut self.raft_bytes {
                    *bytes += u64::from(message.compute_size());
                }
                let [Some(latency), duplicate] = self.network.send(place, to) else { return };
                let left = Departure { boot: self.nodes[place].boot(), at: self.now + after };
                let duplicate = duplicate.map(|latency| (latency, message.clone()));
                for (latency, message) in [(latency, message)].into_iter().chain(duplicate) {
                    self.after(after + latency, SimEvent::Message { to, from: place, message, left });
                }
            }
            DaemonOutput::Forward { to, request, call, number } => {
                let boot = self.nodes[place].daemon.as_ref().map_or(0, |daemon| daemon.boot());
                let origin = RequestOrigin { call, number, boot };
                let route = self.route(place, to);
                let copies = route.map_or([None, None], |to| self.network.send(place, to));
                if copies == [None, None] {
                    self.after(NO_ANSWER, SimEvent::Reply { to: place, from: place, origin, reply: None });
                }
                for (to, latency) in route.into_iter().flat_map(|to| copies.map(|copy| (to, copy))) {
                    let Some(latency) = latency else { continue };
                    let request = request.clone();
                    self.after(latency, SimEvent::Request { to, from: place, request, origin });
                }
            }
            DaemonOutput::Broken(violation) => self.witness.fail(violation.promise, violation.detail),
            DaemonOutput::Operator { client, answer } => self.operator_answered(client, answer),
            DaemonOutput::OperatorRead { client, holds } => self.operator_read(place, client, holds),
            DaemonOutput::Begins { operation, effect } => self.witness.begins(operation, &effect),
            DaemonOutput::Declined { app } => self.witness.declined(self.nodes[place].id, &app),
            DaemonOutput::RunsTask { app, task } => {
                self.witness.begins_task(&app, task, self.other_task_of(place, &app));
            }
            DaemonOutput::StartsRun { app, run } => {
                let is_running = |id| self.nodes.iter().any(|node| node.files.tasks.is_running(id, self.now));
                self.witness.starts_run(&app, &run, is_running);
            }
            DaemonOutput::Reports(report) => self.witness.reports(&report),
            DaemonOutput::Answered { command, outcome } => self.witness.answered(command, &outcome),
            DaemonOutput::Read { applied, newest } => {
                let node = self.nodes[place].id;
                self.witness.read(node, applied, newest);
            }
        }
    }

    /// Another host that is running a task of the app. Hosts that have left the cluster are exempt.
    fn other_task_of(&self, place: usize, app: &AppName) -> Option<NodeId> {
        let state = self.newest_state();
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != place).map(|(_, node)| node);
        let mut members = others.filter(|node| state.present(node.id).is_ok());
        members.find(|node| node.files.tasks.running(app, self.now).is_some()).map(|node| node.id)
    }
}
