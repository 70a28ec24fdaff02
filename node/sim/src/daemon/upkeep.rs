//! A daemon's routine work, like `relupd::daemon::upkeep` and `relupd::notify`. The decisions are the daemon's own. Keys,
//! certificates and sealed values are placeholders.

use super::calls::Caller;
use super::context::Context;
use super::output::CallId;
use crate::machine::SimMember;
use jiff::Timestamp;
use relupd_core::format::Format;
use relupd_core::ids::{CommandId, NodeId, RaftId};
use relupd_core::notify::alerts::{self, HostReport};
use relupd_core::notify::debounce::Debounce;
use relupd_core::notify::schedule::{self, Due};
use relupd_core::site::{RecentResponses, SiteSurvey, Tally};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::cluster::AppCredentials;
use relupd_core::state::authority::duties::Duty;
use relupd_core::state::authority::rotation::{
    KeyCommand, NewAppAuthority, NewAuthority, NextMove, RotationStep,
};
use relupd_core::state::command::Command;
use relupd_core::state::node::Certificate;
use relupd_core::state::secret::SealedFor;
use relupd_core::state::webhook::Delivery;
use relupd_raft::MemberStatus;
use relupd_sys::clock::Monotonic;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time passes and voters change while the state stays the same.
const INTERVAL: Duration = Duration::from_secs(10);

/// Stands in for gossip: a node that the leader has not heard from for this long is lost.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// Has one proposal in flight at a time.
pub(super) struct UpkeepLoop {
    is_enabled: bool,
    /// The newest format that this daemon reads.
    reads: Format,
    call: Option<CallId>,
    /// The last command that had been applied when nothing was to do, and when to look again in any case.
    idle: Option<(Option<CommandId>, Monotonic)>,
    alerts: Debounce,
}

impl UpkeepLoop {
    pub(super) fn new(is_enabled: bool, reads: Format) -> Self {
        Self { is_enabled, reads, call: None, idle: None, alerts: Debounce::default() }
    }

    pub(super) fn is_due(&self, member: &SimMember, now: Monotonic) -> bool {
        let state = member.state();
        let is_idle = state.webhooks.is_empty()
            && self.idle.is_some_and(|(last, until)| now < until && last == state.last_command());
        self.is_enabled && self.call.is_none() && !is_idle
    }

    pub(super) fn step(&mut self, state: &ClusterState, context: &mut Context<'_>) {
        let (me, now, status) = (context.me, context.wall(), context.member.status());
        let leader = status.leader.and_then(|raft| state.node_of(raft));
        let voters = &status.membership.voters;
        let for_others = || {
            let duty = state.duties(me, leader, voters, now).next()?;
            Some(state.fenced(carry_out(&duty, state, me, leader, voters, now)?))
        };
        if let Some(raise) = state.automatic_raise() {
            self.call = Some(context.propose_as(Caller::Upkeep, Actor::Local { node: me, uid: 0 }, raise));
        } else if let Some(command) =
            self.description(state, me).or_else(|| own_need(state, me, &status)).or_else(for_others)
        {
            self.call = Some(context.propose(Caller::Upkeep, command));
        } else if leader == Some(me)
            && state.is_live()
            && !state.webhooks.is_empty()
            && let Some(command) = self.notify(state, &status, context)
        {
            self.call = Some(context.propose_as(Caller::Upkeep, Actor::Reconciler(me), command));
        }
        self.idle = self.call.is_none().then(|| (state.last_command(), context.now + INTERVAL));
    }

    /// Reports a newer format to a cluster that waits for it. In a live cluster, the schedule decides when that happens.
    fn description(&self, state: &ClusterState, node: NodeId) -> Option<Command> {
        let record =
            state.present(node).ok().filter(|record| !state.is_live() && record.reads != self.reads)?;
        let (labels, daemon_version) = (record.labels.clone(), record.daemon_version.clone());
        Some(Command::DescribeNode {
            node,
            address: record.address,
            labels,
            daemon_version,
            reads: self.reads,
        })
    }

    pub(super) fn answered(&mut self, id: CallId) {
        self.call.take_if(|call| *call == id);
    }

    fn notify(
        &mut self,
        state: &ClusterState,
        status: &MemberStatus,
        context: &mut Context<'_>,
    ) -> Option<Command> {
        let now = context.wall();
        let silence = relupd::cluster::silence(status, context.me, state, context.now);
        let reachable = silence.into_iter().filter(|(_, silent_for)| *silent_for < LOST_AFTER);
        let reachable = reachable.map(|(node, _)| (node, HostReport::default())).collect();
        if let Some(command) = self.alerts.next(state, &alerts::current(state, &reachable, now), now) {
            return Some(command);
        }
        if let Some(command) = judge_sites(state, context) {
            return Some(command);
        }
        state.webhooks.iter().find_map(|(name, webhook)| {
            let delivery = match (schedule::due(webhook, now), webhook.message.map(|message| message.through))
            {
                (Due::NewMessage, _) => Delivery::Begun,
                (Due::Attempt, Some(through)) if context.random.chance(700) => Delivery::Accepted { through },
                (Due::Attempt, Some(through)) => {
                    let failure = schedule::failure(webhook.failure.as_ref(), "503".to_owned(), None, now);
                    Delivery::Failed { through, failure }
                }
                (Due::Nothing | Due::Attempt, _) => return None,
            };
            Some(Command::ReportDelivery { name: name.clone(), delivery })
        })
    }
}

/// The visitors of a simulated site get errors for as long as one of its instances is unhealthy.
fn judge_sites(state: &ClusterState, context: &Context<'_>) -> Option<Command> {
    state.apps.values().find_map(|app| {
        let mut survey = SiteSurvey::default();
        for (node, instance) in &app.instances {
            let failed = if instance.healthy == Some(false) { 10 } else { 0 };
            let periods = vec![Tally { requests: 10, failed }; 12];
            survey.hosts.insert(*node, RecentResponses { periods, ..RecentResponses::default() });
        }
        survey.decide(state, app, context.wall())
    })
}

/// A new sealing key, a new certificate, or the confirmation of a rotation's step.
fn own_need(state: &ClusterState, node: NodeId, status: &MemberStatus) -> Option<Command> {
    let record = state.present(node).ok().filter(|_| state.is_live())?;
    let keys = |command| Some(Command::Keys(Box::new(command)));
    if status.membership.outgoing.is_empty()
        && let Some(sealed) = state.to_rekey(node, &status.membership.voters)
    {
        let sealing_key = state.authority.epoch.to_be_bytes().to_vec();
        return keys(KeyCommand::Rekey {
            node,
            sealing_key,
            replaces: state.sealed_for(node).digest(),
            sealed,
        });
    }
    let rotation = state.authority.rotation.as_ref().filter(|_| state.pending_nodes().contains(&node))?;
    if rotation.step >= RotationStep::Renewing {
        // A simulated certificate consists of the name of its CA.
        if record.renewed.as_deref() != Some(state.authority.certificate.as_bytes()) {
            return record
                .renewal
                .is_none()
                .then(|| Command::RequestCertificate { node, request: Vec::new() });
        }
        let own = state.apps.values().filter(|app| app.instances.contains_key(&node));
        if own.filter_map(|app| app.cluster.as_ref()).any(|cluster| cluster.outdated.contains(&node)) {
            return None;
        }
    }
    let (number, step) = (rotation.number, rotation.step);
    keys(KeyCommand::Confirm { node, number, step }).filter(|_| step != RotationStep::Rekeying)
}

fn carry_out(
    duty: &Duty<'_>,
    state: &ClusterState,
    me: NodeId,
    leader: Option<NodeId>,
    voters: &BTreeSet<RaftId>,
    now: Timestamp,
) -> Option<Command> {
    Some(match *duty {
        Duty::SealKey(node) => Command::SealAuthorityKey { node, sealed: Vec::new() },
        Duty::SealSecrets => {
            let (app, name, version, nodes) = state.unsealed(me, leader, voters).pop()?;
            let seal = |node| SealedFor { node, name: name.clone(), version, key: Vec::new() };
            Command::SealSecrets { app, sealed: nodes.into_iter().map(seal).collect() }
        }
        Duty::Renew(node, _) => {
            let serial = format!("{:x}{:08x}", node.raft_id.0, state.next.event);
            let der = state.authority.signer(RotationStep::Renewing).into();
            let certificate = Certificate { serial, not_after: Timestamp::MAX };
            Command::RenewCertificate { node: node.id, certificate, der }
        }
        Duty::Certify(app) => {
            let until = now + app.spec.distribution.certificate_lifetime;
            let issued = AppCredentials { certificate: Vec::new(), sealed: Vec::new(), until };
            let credentials = state.uncertified(app, now).map(|node| (node.id, issued.clone())).collect();
            let (number, authority) = (app.cluster.as_ref()?.number, b"app CA".to_vec());
            Command::Certify { app: app.name().clone(), number, authority, credentials }
        }
        Duty::Rotate(next) => Command::Keys(Box::new(rotate(state, voters, next)?)),
    })
}

fn rotate(state: &ClusterState, voters: &BTreeSet<RaftId>, next: NextMove) -> Option<KeyCommand> {
    Some(match next {
        NextMove::Introduce => {
            let certificate = format!("CA {}", state.authority.epoch);
            let apps = state.apps.iter().filter_map(|(name, app)| {
                let number = app.cluster.as_ref().filter(|cluster| !cluster.authority.is_empty())?.number;
                Some((
                    name.clone(),
                    NewAppAuthority { number, certificate: certificate.clone().into(), cookie: vec![] },
                ))
            });
            let sealed_keys = sealed_for(&state.signers(voters) - &state.authority.outdated);
            let apps = apps.collect();
            KeyCommand::Introduce(NewAuthority { certificate, sealed_keys, apps, ..NewAuthority::default() })
        }
        NextMove::Reseal(version) => {
            let found = state.all_secrets().find(|found| found.version == version)?;
            KeyCommand::Reseal {
                version,
                value: Vec::new(),
                keys: sealed_for(state.keepers(found.app, found.name, voters)),
            }
        }
        NextMove::Advance => KeyCommand::Advance,
    })
}

fn sealed_for(nodes: BTreeSet<NodeId>) -> BTreeMap<NodeId, Vec<u8>> {
    nodes.into_iter().map(|node| (node, Vec::new())).collect()
}
