//! Applies interventions to the simulated world, and ends faults.

use super::World;
use super::event::{FaultEnd, SimEvent};
use crate::disk::Crash;
use crate::genesis;
use crate::host::HostFault;
use crate::intervention::{CertificateFlaw, Intervention, OperatorOrder};
use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use relupd_core::format::Format;
use relupd_core::ids::{ClusterId, NodeId, RaftId};
use relupd_core::state::node::NodeRecord;
use relupd_net::identity::PeerIdentity;
use relupd_net::transport::join::KnownPeer;
use relupd_raft::{Disk as _, Owner, Storage};
use std::collections::BTreeSet;
use std::time::Duration;

impl World {
    pub(super) fn intervene(&mut self, intervention: Intervention) {
        self.disturb(&intervention);
        let now = self.now;
        match intervention {
            Intervention::KillDaemon { host, down } => {
                self.nodes[host].kill_daemon(now);
                self.after(down, SimEvent::FaultEnds(FaultEnd::StartDaemon(host)));
            }
            Intervention::Upgrade { host, down } => {
                self.nodes[host].reads = Format::NEWEST;
                self.nodes[host].kill_daemon(now);
                self.after(down, SimEvent::FaultEnds(FaultEnd::StartDaemon(host)));
            }
            Intervention::CrashInCommit { host, after, durable, down } => {
                self.nodes[host].disk.model().crash = Some(Crash { after, durable, down });
            }
            Intervention::PowerCut { host, down } => {
                if self.nodes[host].powered {
                    self.nodes[host].power_off(now);
                    self.after(down, SimEvent::FaultEnds(FaultEnd::PowerOn(host)));
                }
            }
            Intervention::PowerCutAll { down } => {
                for (host, down) in down.into_iter().enumerate() {
                    self.intervene(Intervention::PowerCut { host, down });
                }
            }
            Intervention::KillAll { down } => {
                for (host, down) in down.into_iter().enumerate() {
                    self.intervene(Intervention::KillDaemon { host, down });
                }
            }
            Intervention::UnauthorizedPeer { host, poses_as, flaw } => {
                self.contact_as_unauthorized_peer(host, poses_as, flaw)
            }
            Intervention::Destroy { host } => self.destroy(host),
            Intervention::CutLink { from, to, lasts } => self.cut_links(vec![(from, to)], lasts),
            Intervention::Partition { side, lasts } => {
                let others = (0..self.nodes.len()).filter(|place| !side.contains(place));
                let links = others
                    .flat_map(|other| side.iter().flat_map(move |one| [(*one, other), (other, *one)]))
                    .collect();
                self.cut_links(links, lasts);
            }
            Intervention::SlowNetwork { host, by, lasts } => {
                self.network.slow_down(host, by);
                self.after(lasts, SimEvent::FaultEnds(FaultEnd::NormalLatency(host)));
            }
            Intervention::LossyNetwork { message_faults, lasts } => {
                self.network.message_faults = message_faults;
                self.after(lasts, SimEvent::FaultEnds(FaultEnd::ReliableNetwork));
            }
            Intervention::LoseSnapshots => self.network.lose_snapshots(self.nodes.len()),
            Intervention::FullDisk { host, lasts } => {
                self.nodes[host].disk.model().full = true;
                self.nodes[host].files.full = true;
                self.after(lasts, SimEvent::FaultEnds(FaultEnd::FreeDisk(host)));
            }
            Intervention::SlowDisk { host, fsync, lasts } => {
                self.nodes[host].disk.model().fsync = fsync;
                self.nodes[host].files.fsync = fsync;
                self.after(lasts, SimEvent::FaultEnds(FaultEnd::FastDisk(host)));
            }
            Intervention::SlowDisks { fsync, lasts } => {
                for host in 0..self.nodes.len() {
                    self.intervene(Intervention::SlowDisk { host, fsync, lasts });
                }
            }
            Intervention::SlowLedger { host, fsync, lasts } => {
                self.nodes[host].files.fsync = fsync;
                self.after(lasts, SimEvent::FaultEnds(FaultEnd::FastDisk(host)));
            }
            Intervention::AlmostFullDisk { host, lasts } => {
                self.nodes[host].files.full = true;
                self.after(lasts, SimEvent::FaultEnds(FaultEnd::FreeDisk(host)));
            }
            Intervention::Stall { host, lasts } => {
                let node = &mut self.nodes[host];
                node.busy_until = node.busy_until.max(now + lasts);
            }
            Intervention::ClockJump { host, by } => {
                self.nodes[host].change_clock(now, |clock| clock.jump(now, by))
            }
            Intervention::ClockDrift { host, ppm } => {
                self.nodes[host].change_clock(now, |clock| clock.drift(now, ppm))
            }
            Intervention::WallClock { host, wrong_by_ms } => self.nodes[host].clock.set_wall(wrong_by_ms),
            Intervention::HostFault { host, app, fault } => {
                self.coverage.host_fault(&fault);
                if let HostFault::DiskRefuses(_) = fault {
                    self.after(Duration::from_secs(40), SimEvent::FaultEnds(FaultEnd::WritableRoot(host)));
                }
                if let HostFault::CannotBoot = fault {
                    self.after(Duration::from_secs(50), SimEvent::FaultEnds(FaultEnd::CanBoot(host)));
                }
                if let Some(simulated) = self.nodes[host].apps.get_mut(&app) {
                    simulated.inject(now, fault);
                }
                self.run_node(host);
            }
            Intervention::NoFetch { host, lasts } => {
                self.nodes[host].files.cannot_fetch = true;
                self.after(lasts, SimEvent::FaultEnds(FaultEnd::CanFetch(host)));
            }
            Intervention::Together(interventions) => {
                for intervention in interventions {
                    self.intervene(intervention);
                }
            }
            Intervention::CutAllLinks { lasts } => {
                let places = 0..self.nodes.len();
                let links = places.clone().flat_map(|from| places.clone().map(move |to| (from, to)));
                self.cut_links(links.filter(|(from, to)| from != to).collect(), lasts);
            }
            Intervention::Triggered(trigger) => self.triggers.push(*trigger),
            Intervention::DamageLedger { host, app } => {
                let node = &mut self.nodes[host];
                node.kill_daemon(now);
                if let Some(byte) = node.files.ledgers.get_mut(&app).and_then(|bytes| bytes.last_mut()) {
                    *byte ^= 0x40;
                }
                self.after(Duration::from_secs(1), SimEvent::FaultEnds(FaultEnd::StartDaemon(host)));
            }
            Intervention::ChangeAddresses { hosts, down } => self.change_addresses(&hosts, down),
            Intervention::Order(order) => self.give_order(order),
        }
    }

    /// Records which hosts this may make unreachable, and until when.
    fn disturb(&mut self, intervention: &Intervention) {
        /// It takes a while before a leader stops treating a node as silent.
        const AFTERMATH: Duration = Duration::from_secs(15);
        let until = |lasts: Duration| self.now + lasts + AFTERMATH;
        match intervention {
            Intervention::KillDaemon { host, down }
            | Intervention::Upgrade { host, down }
            | Intervention::CrashInCommit { host, down, .. }
            | Intervention::PowerCut { host, down } => self.witness.disturb(*host, until(*down)),
            Intervention::Destroy { host } => self.witness.disturb(*host, Duration::MAX),
            Intervention::DamageLedger { host, .. } => {
                self.witness.disturb(*host, until(Duration::from_secs(1)))
            }
            Intervention::CutLink { lasts, .. }
            | Intervention::Partition { lasts, .. }
            | Intervention::CutAllLinks { lasts }
            | Intervention::SlowNetwork { lasts, .. }
            | Intervention::LossyNetwork { lasts, .. }
            | Intervention::FullDisk { lasts, .. }
            | Intervention::SlowDisk { lasts, .. }
            | Intervention::Stall { lasts, .. } => self.witness.disturb_all(until(*lasts)),
            Intervention::PowerCutAll { down } | Intervention::KillAll { down } => {
                // The next leader has not had contact with any node yet.
                self.witness.disturb_all(until(down.iter().copied().max().unwrap_or_default()));
            }
            Intervention::ClockJump { .. } => self.witness.disturb_all(until(Duration::ZERO)),
            Intervention::ChangeAddresses { down, .. } => self.witness.disturb_all(until(*down)),
            Intervention::LoseSnapshots
            | Intervention::ClockDrift { .. }
            | Intervention::WallClock { .. }
            | Intervention::HostFault { .. }
            | Intervention::SlowLedger { .. }
            | Intervention::AlmostFullDisk { .. }
            | Intervention::NoFetch { .. }
            | Intervention::UnauthorizedPeer { .. }
            | Intervention::Triggered(_)
            | Intervention::Together(_)
            | Intervention::SlowDisks { .. }
            | Intervention::Order(_) => {}
        }
    }

    /// Permanently destroys the host, if the remaining ones still have a majority.
    fn destroy(&mut self, host: usize) {
        let dead = self.nodes.iter().filter(|node| node.dead).count();
        if dead > 0 || self.shape.voters < 5 || !self.can_spare(host, &self.operators.leaving) {
            return;
        }
        let now = self.now;
        self.nodes[host].power_off(now);
        self.nodes[host].dead = true;
    }

    /// Whether the voters still have a majority without this host and the `leaving` ones. Lost, drained and removed
    /// nodes do not count. No cluster survives the loss of its majority.
    pub(super) fn can_spare(&self, host: usize, leaving: &BTreeSet<usize>) -> bool {
        let state = self.newest_state();
        let remains = |raft: &RaftId| {
            self.place_of(*raft)
                .filter(|place| *place != host && !leaving.contains(place) && !self.nodes[*place].dead)
                .and_then(|place| state.nodes.get(&self.nodes[place].id))
                .is_some_and(|node| node.is_present() && node.drain.is_none())
        };
        let statuses = self.nodes.iter().filter_map(|node| Some(node.daemon.as_ref()?.status()));
        statuses.max_by_key(|status| status.applied).is_none_or(|status| {
            [&status.membership.voters, &status.membership.outgoing].into_iter().all(|voters| {
                voters.is_empty() || 2 * voters.iter().filter(|id| remains(id)).count() > voters.len()
            })
        })
    }

    fn cut_links(&mut self, links: Vec<(usize, usize)>, lasts: Duration) {
        for (from, to) in &links {
            self.network.cut(*from, *to);
        }
        self.after(lasts, SimEvent::FaultEnds(FaultEnd::RestoreLinks { links }));
    }

    pub(super) fn end_fault(&mut self, end: FaultEnd) {
        let now = self.now;
        match end {
            FaultEnd::StartDaemon(host) => self.start_daemon(host),
            FaultEnd::PowerOn(host) => {
                self.nodes[host].power_on(now);
                self.start_daemon(host);
            }
            FaultEnd::RestoreLinks { links } => {
                for (from, to) in links {
                    self.network.restore(from, to);
                }
            }
            FaultEnd::ReliableNetwork => self.network.message_faults = Default::default(),
            FaultEnd::NormalLatency(host) => self.network.speed_up(host),
            FaultEnd::FreeDisk(host) => {
                self.nodes[host].disk.model().full = false;
                self.nodes[host].files.full = false;
            }
            FaultEnd::FastDisk(host) => {
                self.nodes[host].disk.model().fsync = Duration::from_micros(400);
                self.nodes[host].files.fsync = Duration::ZERO;
            }
            FaultEnd::CanFetch(host) => self.nodes[host].files.cannot_fetch = false,
            FaultEnd::WritableRoot(host) => self.undo_host_fault(host, &HostFault::DiskRecovers),
            FaultEnd::CanBoot(host) => self.undo_host_fault(host, &HostFault::CanBoot),
            FaultEnd::AllFaults => self.end_all_faults(),
        }
    }

    /// `fault` is the one that undoes another.
    fn undo_host_fault(&mut self, host: usize, fault: &HostFault) {
        let now = self.now;
        self.coverage.host_fault(fault);
        for app in self.nodes[host].apps.values_mut() {
            app.inject(now, fault.clone());
        }
        self.run_node(host);
    }

    /// Ends all faults. From now on everything has to settle.
    fn end_all_faults(&mut self) {
        self.faults_ended = true;
        self.triggers.clear();
        self.network.end_faults();
        for host in 0..self.nodes.len() {
            self.end_fault(FaultEnd::FreeDisk(host));
            self.end_fault(FaultEnd::FastDisk(host));
            self.end_fault(FaultEnd::WritableRoot(host));
            self.end_fault(FaultEnd::CanBoot(host));
            self.end_fault(FaultEnd::CanFetch(host));
            self.nodes[host].disk.model().crash = None;
            if !self.nodes[host].powered {
                self.after(Duration::from_secs(5), SimEvent::FaultEnds(FaultEnd::PowerOn(host)));
            } else if self.nodes[host].daemon.is_none() {
                self.after(Duration::from_secs(2), SimEvent::FaultEnds(FaultEnd::StartDaemon(host)));
            }
        }
    }

    /// A host was admitted. Its daemon starts with an empty state file, and the leader sends the rest.
    pub(super) fn joined(&mut self, place: usize, raft: RaftId) {
        let known = self.nodes[place].raft.is_some();
        self.admitted(place, raft);
        if known {
            return;
        }
        let peer = |node: &NodeRecord| KnownPeer { node: node.id, raft: node.raft_id, address: node.address };
        self.nodes[place].peers = self.newest_state().present_nodes().map(peer).collect();
        let (disk, id) = (self.nodes[place].disk.clone(), self.nodes[place].id);
        let owner = Owner { cluster: self.settings.cluster, node: id, raft };
        if disk.load().is_ok_and(|content| content.is_none())
            && let Err(error) = Storage::join_on(Box::new(disk), owner)
        {
            self.trace.log(self.now, place, || format!("cannot join: {error}"));
            self.nodes[place].raft = None;
            return;
        }
        self.start_daemon(place);
    }
}

impl World {
    /// Call this after new entries were applied: it starts the interventions whose moment has come.
    pub(super) fn run_triggers(&mut self) {
        if self.triggers.is_empty() {
            return;
        }
        let (state, hosts) = (self.newest_state(), self.nodes.len());
        for trigger in std::mem::take(&mut self.triggers) {
            match trigger.due_intervention(&state, hosts) {
                Some(intervention) => {
                    self.after(trigger.after, SimEvent::Intervention(Box::new(intervention)))
                }
                None => self.triggers.push(trigger),
            }
        }
    }
}

/// How often nodes announce their address.
const HINT_INTERVAL: Duration = Duration::from_secs(1);

impl World {
    /// Restarts the daemons at new addresses. Messages to the old ones are lost until other nodes learn the new ones:
    /// from a message sent by the moved node, from its hints while it has no leader, or from the state. The daemon does
    /// the same in `search.rs`.
    fn change_addresses(&mut self, hosts: &[usize], down: Duration) {
        let now = self.now;
        for &host in hosts {
            let node = &mut self.nodes[host];
            node.address = genesis::next_address(node.address);
            node.kill_daemon(now);
            self.after(down, SimEvent::FaultEnds(FaultEnd::StartDaemon(host)));
        }
        if !self.has_address_changes {
            self.has_address_changes = true;
            self.after(HINT_INTERVAL, SimEvent::AddressHints);
        }
    }

    /// A node without a leader announces its address to every reachable node. A node with a leader records it in the
    /// cluster state.
    pub(super) fn exchange_addresses(&mut self) {
        for place in 0..self.nodes.len() {
            let node = &self.nodes[place];
            let (id, address) = (node.id, node.address);
            let Some(daemon) = &node.daemon else { continue };
            if daemon.status().leader.is_some() {
                let state = self.newest_state();
                if state.present(id).is_ok_and(|record| record.address != address) {
                    self.order_once(OperatorOrder::Describe { host: place });
                }
                continue;
            }
            for other in (0..self.nodes.len()).filter(|other| *other != place) {
                if self.network.reaches(place, other)
                    && let Some(daemon) = &mut self.nodes[other].daemon
                {
                    daemon.learn_address(id, address);
                }
            }
        }
        self.after(HINT_INTERVAL, SimEvent::AddressHints);
    }
}

impl World {
    /// The peer requests this host's vote, in a term higher than all others, and then a leadership transfer.
    fn contact_as_unauthorized_peer(&mut self, host: usize, poses_as: usize, flaw: CertificateFlaw) {
        let PeerIdentity::Node { cluster, node, serial } = self.nodes[poses_as].identity else { return };
        let (Some(to), Some(from)) = (self.nodes[host].raft, self.nodes[poses_as].raft) else { return };
        let peer = match flaw {
            CertificateFlaw::OtherCluster => {
                PeerIdentity::Node { cluster: ClusterId::from_parts(7, 7), node, serial }
            }
            CertificateFlaw::NeverAdmitted => {
                PeerIdentity::Node { cluster, node: NodeId::from_parts(7, 7), serial }
            }
        };
        let mut message = Box::<Message>::default();
        message.set_msg_type(MessageType::MsgRequestVote);
        (message.to, message.from, message.term) = (to.0, from.0, 1_000_000);
        (message.index, message.log_term) = (1_000_000, 1_000_000);
        let heard = self.receive(host, &peer, genesis::address(poses_as), message);
        // A leadership transfer request, as encoded by `relupd_raft::request`.
        let request = Bytes::from(vec![4 << 3, u8::try_from(from.0).unwrap_or_default()]);
        let answered = self.answer_request(host, &peer, request).is_some();
        if heard || answered {
            self.run_node(host);
        }
    }
}
