//! Applies to each node of a [`ClusteredApp`] what the other nodes do to it.

use super::World;
use super::clustered_app::{ClusteredApp, Harm};
use super::event::SimEvent;
use crate::genesis::{self, VERSIONS};
use crate::host::{HostFault, Surroundings};
use relupd_core::ids::{AppName, ReleaseVersion};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);

impl World {
    /// Applies what each node does to the others. That ends together with the faults, so that everything can settle.
    pub(super) fn spread_harm(&mut self) {
        let mut apps = std::mem::take(&mut self.clustered_apps);
        for app in &mut apps {
            let running =
                Vec::from_iter((0..self.nodes.len()).map(|place| self.version_on(place, &app.name)));
            for place in 0..self.nodes.len() {
                self.surround(app, place, &running);
            }
        }
        self.clustered_apps = apps;
        self.after(INTERVAL, SimEvent::Clusters);
    }

    /// The index in `VERSIONS` of the code that the host runs.
    fn version_on(&self, place: usize, app: &AppName) -> Option<usize> {
        let truth = self.nodes[place].apps.get(app).filter(|_| !self.nodes[place].dead)?.truth();
        let runs: &ReleaseVersion = truth.runs()?;
        VERSIONS.iter().position(|version| *version == runs.as_str())
    }

    fn surround(&mut self, app: &mut ClusteredApp, place: usize, running: &[Option<usize>]) {
        let own = running[place].filter(|_| !self.faults_ended);
        let cause_of = |harm| own.and_then(|own| app.cause_of(harm, own, running));
        let has_quorum = running.iter().flatten().count() > self.shape.hosts / 2;
        let lacks_quorum = app.needs_quorum && !has_quorum && !self.faults_ended;
        let mut surroundings = Surroundings {
            crashes_of: cause_of(Harm::Crashes).map(|version| genesis::version(VERSIONS[version])),
            is_unhealthy: lacks_quorum || cause_of(Harm::FailsChecks).is_some(),
            warm_up: app.warm_up,
            ..Surroundings::default()
        };
        for (other, node) in self.nodes.iter().enumerate().filter(|(other, _)| *other != place) {
            let Some(agent) = node.daemon.as_ref().and_then(|daemon| daemon.agent(&app.name)) else {
                continue;
            };
            let (baseline, known_kinds) = agent.baseline();
            surroundings.baselines.extend(baseline.map(|baseline| (format!("n{other}"), baseline)));
            surroundings.known_kinds.extend(known_kinds.iter().cloned());
        }
        let ends_vm = cause_of(Harm::EndsVms).is_some() && app.random.chance(150);
        let Some(host) = self.nodes[place].apps.get_mut(&app.name) else { return };
        host.surround(self.now, surroundings);
        if ends_vm {
            host.inject(self.now, HostFault::VmKilled);
        }
        self.schedule_wake(place);
    }
}
