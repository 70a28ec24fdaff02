//! Half an hour in the life of a site with `init`'s spec, in which instances hang, crash and lose their database. Each
//! seed plays this after its rollouts. It runs the real routes, replacements and state machine, but no raft: a host that
//! reaches a majority shares one state with it.

mod host;
mod restarts;
mod routing;

use crate::coverage::Coverage;
use crate::promises::Violation;
use crate::random::Random;
use host::{Illness, SiteHost};
use jiff::Timestamp;
use relupd_core::driver::{Condition, Observation, Running};
use relupd_core::ids::{AppName, CommandId, NodeId};
use relupd_core::instance::InstanceState;
use relupd_core::replacement::{Replacement, ReplacementFacts};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::Instance;
use relupd_core::state::command::{Command, Entry};
use relupd_core::{samples, spec};
use relupd_sys::clock::Monotonic;
use restarts::RestartWitness;
use routing::RoutedHost;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const SECONDS: u64 = 1800;

const SPEC: &str = r#"name = "shop"
health = { interval = "2s", unhealthy_after = 2, restart_after = "60s", restart_stuck = true, check = [{ tcp = "127.0.0.1:4000" }] }
proxy.failover = true"#;

struct SimulatedSite<'c> {
    app: AppName,
    state: ClusterState,
    hosts: Vec<SiteHost>,
    on_trial: BTreeSet<NodeId>,
    has_database: bool,
    now: Monotonic,
    random: Random,
    witness: RestartWitness,
    coverage: &'c mut Coverage,
}

pub fn play(seed: u64, coverage: &mut Coverage) -> Result<(), Violation> {
    let mut site = SimulatedSite::new(Random::new(seed, "outages"), coverage);
    let faults_per_mille = site.random.between(3, 30);
    for second in 1..=SECONDS {
        site.now = Monotonic::from_start(Duration::from_secs(second));
        if site.random.chance(faults_per_mille) {
            site.inject();
        }
        for index in 0..site.hosts.len() {
            site.check_health(index)?;
        }
        for index in 0..site.hosts.len() {
            site.replace(index)?;
        }
        site.route()?;
    }
    Ok(())
}

impl<'c> SimulatedSite<'c> {
    fn new(random: Random, coverage: &'c mut Coverage) -> Self {
        let spec = spec::parse(SPEC).expect("a valid spec");
        let mut site = Self {
            app: spec.name.clone(),
            state: samples::genesis(),
            hosts: Vec::new(),
            on_trial: BTreeSet::new(),
            has_database: true,
            now: Monotonic::default(),
            random,
            witness: RestartWitness::default(),
            coverage,
        };
        site.apply(Command::RegisterRelease { release: samples::pushed("1.0.0", &[]), replaces: false });
        site.apply(Command::ApplyApp { spec: spec.clone() });
        for number in 1..=site.random.between(1, 4) {
            let node = samples::node(number);
            if number > 1 {
                site.apply(Command::IssueToken { token: samples::token(number) });
                site.apply(Command::AdmitNode {
                    token: samples::token(number).id,
                    node: samples::admission(number),
                });
            }
            site.apply(Command::SetProxyAuthority { node, certificate: Vec::new() });
            site.instance(node).settled = Some(samples::revision("1.0.0"));
            site.hosts.push(SiteHost::new(node, &spec.health));
        }
        site
    }

    fn wall(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH + self.now.since(Monotonic::default())
    }

    fn apply(&mut self, command: Command) {
        self.coverage.reach(&command);
        let id = CommandId::from_parts(1, self.random.next_u64().into());
        let entry = Entry { id, actor: Actor::Operator("admin".to_owned()), at: self.wall(), command };
        self.state.apply(&entry).expect("the command is valid");
    }

    fn instance(&mut self, node: NodeId) -> &mut Instance {
        let instance = self.state.apps.get_mut(&self.app).and_then(|app| app.instances.get_mut(&node));
        Arc::make_mut(instance.expect("every node has the app"))
    }

    /// A lasting fault is more likely to end than to begin, so that instances are often healthy.
    fn inject(&mut self) {
        let index = usize::try_from(self.random.below(self.hosts.len() as u64)).unwrap_or_default();
        let begins = self.random.chance(400);
        let host = &mut self.hosts[index];
        match self.random.below(13) {
            0 => host.end_vm(self.now),
            1 => host.illness = Some(Illness::Hung { since: self.now }),
            2 => host.illness = Some(Illness::FailsChecks),
            3 => host.is_broken = begins,
            4 => host.is_cut_off = begins,
            5 => host.is_drained = begins,
            6 => host.restart_daemon(&self.state.apps[&self.app].spec.health),
            7 => self.set_trial(index, begins),
            8 => self.hosts.iter_mut().skip(1).for_each(|host| host.illness = Some(Illness::FailsChecks)),
            9 => host.illness = Some(Illness::Busy),
            10 => self.hosts.iter_mut().for_each(|host| host.illness = Some(Illness::Stuck)),
            _ => self.has_database = !begins,
        }
    }

    fn set_trial(&mut self, index: usize, is_on_trial: bool) {
        let node = self.hosts[index].node;
        self.on_trial.retain(|other| *other != node);
        self.on_trial.extend(is_on_trial.then_some(node));
        let trial = Observation {
            permanent: None,
            running: Running::Down,
            condition: Condition::Trial,
            old_instance: None,
        };
        self.instance(node).observed = is_on_trial.then_some(trial);
    }

    fn has_quorum(&self, index: usize) -> bool {
        self.hosts.iter().filter(|other| self.hosts[index].reaches(other)).count() > self.hosts.len() / 2
    }

    fn check_health(&mut self, index: usize) -> Result<(), Violation> {
        self.hosts[index].advance(self.now, self.has_database);
        let node = self.hosts[index].node;
        if self.has_quorum(index) {
            let healthy = self.hosts[index].monitor.health().flag();
            self.instance(node).healthy = healthy;
            if healthy == Some(true) {
                self.state.apps.values_mut().for_each(|app| app.stuck_replacement = None);
            }
        }
        let problem = self.witness.observe(&self.hosts[index], self.on_trial.contains(&node), self.now);
        self.judge("S18", index, problem)
    }

    fn healthy_peers(&self, host: &SiteHost) -> BTreeSet<NodeId> {
        let peers = self.hosts.iter().filter(|peer| peer.node != host.node && host.reaches(peer));
        peers.filter(|peer| peer.state(self.now) == InstanceState::Healthy).map(|peer| peer.node).collect()
    }

    /// Acts like the daemon's `InstanceReplacer`.
    fn replace(&mut self, index: usize) -> Result<(), Violation> {
        let now = self.now;
        let host = &self.hosts[index];
        let facts = ReplacementFacts {
            app: &self.state.apps[&self.app],
            node: host.node,
            state: host.state(now),
            healthy_peers: &self.healthy_peers(host),
            is_unanswered: host.monitor.health().is_unanswered,
            workload: Some(host.workload),
            is_stuck: host.illness == Some(Illness::Stuck),
            now,
        };
        let node = host.node;
        let app = self.app.clone();
        let decision = self.hosts[index].replacer.decide(&facts);
        let is_replaced = match decision {
            Replacement::Hung => true,
            Replacement::Unhealthy => self.is_granted(index, Command::ClaimReplacement { node, app }),
            Replacement::Stuck => self.is_granted(index, Command::ClaimStuckReplacement { node, app }),
            Replacement::NotDue | Replacement::GiveUp => false,
        };
        if !is_replaced {
            return Ok(());
        }
        self.hosts[index].replacer.count_attempt();
        self.hosts[index].is_stopping = true;
        let problem = self.witness.replaced(&self.hosts[index], decision == Replacement::Stuck, now);
        self.judge("S18", index, problem)
    }

    fn is_granted(&mut self, index: usize, claim: Command) -> bool {
        if !self.has_quorum(index) {
            return false;
        }
        let now = self.wall();
        self.apply(claim);
        self.instance(self.hosts[index].node).replaced_at == Some(now)
    }

    fn route(&mut self) -> Result<(), Violation> {
        let app = &self.state.apps[&self.app];
        let mut routes = Vec::new();
        for index in 0..self.hosts.len() {
            let has_healthy_peer = !self.healthy_peers(&self.hosts[index]).is_empty();
            routes.push(self.hosts[index].route(app, has_healthy_peer, self.now));
        }
        let routed = Vec::from_iter(self.hosts.iter().zip(routes).map(|(host, route)| RoutedHost {
            host,
            route,
            state: host.state(self.now),
            is_on_trial: self.on_trial.contains(&host.node),
        }));
        routed
            .iter()
            .enumerate()
            .try_for_each(|(index, entry)| self.judge("S17", index, routing::check(entry, &routed)))
    }

    fn judge(&self, promise: &'static str, index: usize, problem: Option<&str>) -> Result<(), Violation> {
        let Some(problem) = problem else { return Ok(()) };
        let states = Vec::from_iter(self.hosts.iter().map(|host| host.state(self.now).name())).join(", ");
        let at = self.now.since(Monotonic::default());
        Err(Violation {
            promise,
            detail: format!(
                "after {at:?} of outages, on host {}: {problem} (instances: {states})",
                index + 1
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_keeps_its_promises_through_outages() {
        for seed in 0..200 {
            play(seed, &mut Coverage::default()).unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}"));
        }
    }
}
