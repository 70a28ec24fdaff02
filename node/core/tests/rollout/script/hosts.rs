//! The hosts of a scenario: what they boot and run, and how their agents answer orders.

use crate::world::{World, app, node, version};
use relupd_core::driver::{
    Check, CheckResult, Condition, Method, Observation, Revision, RollbackStrategy, Running,
};
use relupd_core::format::FactOrText;
use relupd_core::ids::{BootNonce, ReleaseVersion, SettingsId};
use relupd_core::samples::told;
use relupd_core::state::app::{App, Assignment, Order};
use relupd_core::state::command::{Command, OrphanOutcome, Report};
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::{Cause, Failure, Phase, Stage, Step, TriedStrategy, Turn};
use relupd_core::storage::HostData;
use std::collections::BTreeMap;

pub struct Host {
    pub permanent: Option<Revision>,
    pub running: Option<Revision>,
    pub healthy: Option<bool>,
    pub reachable: bool,
    /// The app is unhealthy while it runs this version.
    pub sick_on: Option<ReleaseVersion>,
    /// The same, but only in a VM that has started since the script began.
    pub warms_up_on: Option<ReleaseVersion>,
    /// The app is down instead of running this version.
    down_on: Option<ReleaseVersion>,
    /// Reactions to orders, by the order's verb. Other orders are simply obeyed.
    pub faults: BTreeMap<String, Fault>,
    /// The settings that its VM was started with. A hot upgrade keeps them.
    started_with: SettingsId,
    /// The variables of all settings that it has received.
    environments: BTreeMap<SettingsId, BTreeMap<String, String>>,
    /// It rolled back automatically while it was unreachable.
    orphaned: bool,
    boot: u32,
    /// The VM boot that was verified; any other boot fails the trial.
    verified_boot: Option<u32>,
}

pub enum Fault {
    Fails(String),
    /// It never answers.
    Hangs,
    /// It reports that it cannot fetch the release.
    CannotFetch,
}

impl Host {
    pub fn on(revision: Option<Revision>) -> Self {
        Self {
            started_with: revision.as_ref().map_or(SettingsId::UNNUMBERED, |revision| revision.settings),
            permanent: revision.clone(),
            running: revision,
            healthy: Some(true),
            reachable: true,
            sick_on: None,
            warms_up_on: None,
            down_on: None,
            faults: BTreeMap::new(),
            environments: BTreeMap::new(),
            orphaned: false,
            boot: 1,
            verified_boot: None,
        }
    }

    pub fn cannot_run(&mut self, version: ReleaseVersion) {
        self.down_on = Some(version);
        self.boot();
    }

    pub fn reboots(&mut self) {
        self.running = self.permanent.clone();
        self.boot += 1;
        self.boot();
    }

    pub fn rolls_back_as_orphan(&mut self) {
        self.running = self.permanent.clone();
        self.orphaned = true;
        self.boot();
    }

    /// A new VM starts with the settings of the running revision.
    fn boot(&mut self) {
        self.running.take_if(|running| self.down_on.as_ref() == Some(&running.version));
        self.started_with =
            self.running.as_ref().map_or(SettingsId::UNNUMBERED, |revision| revision.settings);
    }

    fn receive_settings(&mut self, app: &App) {
        let environments = app.settings.iter().map(|(id, spec)| (*id, spec.environment.clone()));
        self.environments.extend(environments);
    }

    /// What runs, and with which variables: those of the VM, whatever the cluster believes.
    pub fn runs(&self) -> String {
        let Some(running) = &self.running else { return "nothing".to_owned() };
        let variables = self.environments.get(&self.started_with).into_iter().flatten();
        let variables: Vec<String> = variables.map(|(name, value)| format!("{name}={value}")).collect();
        let known = if variables.is_empty() { "no variables".to_owned() } else { variables.join(", ") };
        format!("{} with {known}", running.version)
    }

    fn nonce(&self) -> BootNonce {
        BootNonce(format!("life {}", self.boot))
    }

    pub fn observation(&self) -> Observation {
        let running = match &self.running {
            Some(version) => Running::Up { version: version.clone(), boot_nonce: self.nonce() },
            None => Running::Down,
        };
        let condition = match (&self.running, &self.permanent) {
            (None, None) => Condition::Absent,
            (None, Some(_)) => Condition::Stopped,
            (running, permanent) if running == permanent => Condition::Clean,
            (Some(_), _) => Condition::Trial,
        };
        Observation { permanent: self.permanent.clone(), running, condition, old_instance: None }
    }

    /// The host's next answer to its order, and the effect on the host.
    fn answer(&mut self, assignment: &Assignment, step: &Step, ended: bool) -> Option<Report> {
        let (from, to) = (assignment.from.as_ref().map(RevisionId::revision), &assignment.to.revision());
        let trial_lost = self.verified_boot.is_some_and(|boot| boot != self.boot);
        let fault = self.faults.get(assignment.order.verb());
        if matches!(fault, Some(Fault::Hangs)) {
            return None;
        }
        let failed = match fault {
            Some(Fault::Fails(reason)) => Some(reason.clone()),
            Some(Fault::Hangs | Fault::CannotFetch) | None => None,
        };
        match (assignment.order, step) {
            (Order::Prepare, Step::Preparing { cannot_fetch, .. })
                if matches!(fault, Some(Fault::CannotFetch)) =>
            {
                let reason = "no node that can be reached has it".to_owned();
                cannot_fetch.is_none().then_some(Report::CannotFetch { reason })
            }
            (Order::Prepare, Step::Preparing { cannot_fetch: Some(_), .. }) => Some(Report::Fetched),
            (Order::Prepare, Step::Preparing { .. }) => Some(match failed {
                None if self.running.is_none() && assignment.method == Method::Hot => {
                    Report::Prepared { method: Method::Restart, checks: vec![] }
                }
                None => Report::Prepared { method: assignment.method, checks: vec![] },
                Some(reason) => {
                    let result =
                        CheckResult::Failed { reason, remedy: "put it right, then plan again".to_owned() };
                    Report::PrepareFailed { checks: vec![Check { name: "placed".into(), result }] }
                }
            }),
            _ if ended && !matches!(assignment.order, Order::Commit | Order::Revert) => None,
            (Order::Upgrade | Order::Drain, Step::Failed { .. }) => None,
            (Order::Upgrade | Order::Drain, _) if trial_lost => {
                let boot = BootNonce(format!("life {}", self.verified_boot.unwrap_or_default()));
                let ended = Cause::VmEnded { boot, next: Some(self.nonce()), rebooted: true };
                Some(Report::Failed { failure: Failure::VmDied { detail: FactOrText::Fact(ended) } })
            }
            (Order::Upgrade, Step::Upgrading { stage: Stage::Assigned, .. }) => {
                Some(Report::Stage { stage: Stage::Installing })
            }
            (Order::Upgrade, Step::Upgrading { stage: Stage::Installing, .. }) => {
                self.install(to, assignment.method);
                self.verified_boot = Some(self.boot);
                Some(Report::Stage { stage: Stage::Baking })
            }
            (Order::Upgrade, Step::Upgrading { stage: Stage::Baking, .. }) => Some(match failed {
                None => Report::Healthy { boot_nonce: self.nonce() },
                Some(reason) => health(reason),
            }),
            (Order::Drain, Step::Draining { .. }) => Some(match failed {
                None => Report::ReadyToCommit { boot_nonce: self.nonce() },
                Some(reason) => Report::Failed { failure: Failure::Commit { reason: told(&reason) } },
            }),
            (Order::Commit, Step::Committing { turn, .. }) => {
                if self.running.as_ref() != Some(to) {
                    return self.in_turn(*turn, |host| {
                        host.install(to, Method::Restart);
                        None
                    });
                }
                if let Some(reason) = failed {
                    return Some(health(reason));
                }
                self.permanent = Some(to.clone());
                Some(Report::Committed)
            }
            (Order::Commit, Step::Committed) => failed.map(health),
            (Order::Revert, Step::Reverting { turn, .. }) => {
                if self.running == from && self.permanent == from {
                    return Some(Report::Reverted { by: None, tried: vec![] });
                }
                let strategy = match (&from, assignment.method) {
                    (None, _) => RollbackStrategy::Unplace,
                    (Some(_), Method::Hot) if self.running.as_ref() == Some(to) => {
                        RollbackStrategy::RelupDown
                    }
                    (Some(_), _) => RollbackStrategy::Restart,
                };
                self.in_turn(*turn, |host| {
                    if let Some(reason) = failed {
                        return Some(Report::RevertFailed {
                            tried: vec![TriedStrategy { strategy, reason }],
                        });
                    }
                    (host.running, host.permanent) = (from.clone(), from);
                    if strategy != RollbackStrategy::RelupDown {
                        host.boot();
                    }
                    Some(Report::Reverted { by: Some(strategy), tried: vec![] })
                })
            }
            _ => None,
        }
    }

    fn in_turn(&mut self, turn: Turn, act: impl FnOnce(&mut Self) -> Option<Report>) -> Option<Report> {
        match turn {
            Turn::NotAsked => Some(Report::AskTurn),
            Turn::Asked => None,
            Turn::Given => act(self),
        }
    }

    fn install(&mut self, version: &Revision, method: Method) {
        self.running = Some(version.clone());
        if method != Method::Hot {
            self.boot += 1;
            self.boot();
        }
    }
}

fn health(reason: String) -> Report {
    Report::Failed { failure: Failure::Health { check: "http".to_owned(), reason } }
}

/// One answer and one observation of every reachable host. False if there was nothing to report.
pub fn answer_all(world: &mut World, hosts: &mut BTreeMap<u64, Host>) -> bool {
    let mut moved = false;
    for (number, host) in hosts.iter_mut().filter(|(_, host)| host.reachable) {
        host.receive_settings(&world.state.apps[&app()]);
        moved |= answer(world, *number, host);
    }
    for (number, host) in hosts.iter().filter(|(_, host)| host.reachable) {
        moved |= observe(world, *number, host) | report_data(world, *number, host);
    }
    moved
}

fn answer(world: &mut World, number: u64, host: &mut Host) -> bool {
    let node = node(number);
    let Some(instance) = world.state.apps[&app()].instances.get(&node) else { return false };
    let Some(assignment) = instance.assignment.clone() else {
        host.verified_boot = None;
        return false;
    };
    let rollout = &world.state.rollouts[&assignment.rollout];
    let decided = matches!(rollout.phase, Phase::Committing { decided: true });
    let ended = rollout.phase.is_terminal();
    let step = rollout.nodes[&node].step.clone();
    if assignment.order == Order::Prepare {
        host.verified_boot = None;
    }
    if std::mem::take(&mut host.orphaned) && !decided && !ended {
        let outcome = OrphanOutcome::Back { version: host.permanent.clone() };
        let report = Command::ReportOrphan { node, app: app(), rollout: assignment.rollout, outcome };
        world.apply(report).unwrap();
        return true;
    }
    let before = (host.running.clone(), host.permanent.clone());
    let report = host.answer(&assignment, &step, ended);
    let moved = before != (host.running.clone(), host.permanent.clone());
    let Some(report) = report else { return moved };
    let generation = assignment.generation;
    world.apply(Command::Report { node, app: app(), generation, report }).unwrap();
    true
}

/// Reports what the host runs, if the cluster knows something else.
fn observe(world: &mut World, number: u64, host: &Host) -> bool {
    let node = node(number);
    let Some(instance) = world.state.apps[&app()].instances.get(&node) else { return false };
    let healthy = match &host.running {
        Some(running) if host.sick_on.as_ref() == Some(&running.version) => Some(false),
        Some(running) if host.warms_up_on.as_ref() == Some(&running.version) && host.boot > 1 => None,
        Some(_) => host.healthy,
        None => None,
    };
    let seen = host.observation();
    if instance.observed.as_ref() == Some(&seen) && instance.healthy == healthy {
        return false;
    }
    world
        .apply(Command::Observe {
            node,
            app: app(),
            observation: seen,
            healthy,
            noted: None,
            differs: [].into(),
        })
        .unwrap();
    true
}

/// The app keeps no data, but further hosts wait until the cluster knows that.
fn report_data(world: &mut World, number: u64, host: &Host) -> bool {
    let (node, record) = (node(number), &world.state.apps[&app()]);
    let Some(instance) = record.instances.get(&node) else { return false };
    let is_due = instance.data.as_ref().is_none_or(|data| data.is_outdated);
    if record.spec.derived.is_none() || host.running.is_none() || !is_due {
        return false;
    }
    world.apply(Command::ReportData { node, app: app(), data: HostData::default() }).unwrap();
    true
}

pub fn parse(text: &str) -> Option<ReleaseVersion> {
    (text != "nothing").then(|| version(text))
}
