//! Chooses the values that a spec leaves out. They depend on the spec and on its release, so each deploy chooses them
//! anew. Those that depend on the app's data can change at any time: see [`crate::state::app::data`].

mod distribution;
mod release;
mod variables;

pub use distribution::{BIND_VARIABLE, RunningDistribution};
pub use release::ReleaseTraits;
pub use variables::SIGNING_KEY;

use super::app::{AppSpec, HealthCheck, Probe};
use super::derived::{Derived, DerivedKey};
use super::gates::GateAction;
use super::keys::value_of;
use super::upgrade::Stateful;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const KEEP: u32 = 5;
const INTERVAL: Duration = Duration::from_secs(2);
const UNHEALTHY_AFTER: u32 = 2;
const RESTART_AFTER: Duration = Duration::from_secs(60);
const CANARY_BAKE: Duration = Duration::from_secs(30);
/// Enough for the two rounds of checks that make a node healthy. Every node is watched until the last one is done.
const BAKE: Duration = Duration::from_secs(5);

/// A home page may take longer than a route that was made for health checks.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl AppSpec {
    /// The spec with a value for each key that it leaves to relupd. `running` is `None` for a new app.
    #[must_use]
    pub fn with_defaults(&self, release: &ReleaseTraits, running: Option<&RunningDistribution>) -> Self {
        let mut spec = self.as_written();
        let Some(derived) = &mut spec.derived else { return spec };
        derived.libraries.clone_from(&release.libraries);
        spec.set_policy_defaults();
        spec.set_distribution(release, running);
        spec.add_web_variables();
        spec
    }

    /// Starts to derive the keys for which a spec of format 15 shows that it does not set them, and that restart no
    /// healthy app. The others wait for the next deploy.
    pub(crate) fn begin_deriving(&mut self, libraries: BTreeSet<String>) {
        let unset =
            [DerivedKey::Stateful, DerivedKey::Peers, DerivedKey::RestartAfter, DerivedKey::MinHealthy];
        let keys = unset.into_iter().filter(|key| value_of(self, key.name()).is_none()).collect();
        self.derived = Some(Box::new(Derived { keys, libraries, is_partial: true, ..Derived::default() }));
        self.set_policy_defaults();
    }

    /// The keys and variables that this spec needs format 16 for, because they would be missing or less safe without
    /// it. For an app that has the `applied` spec, those are only the ones that it would lose.
    #[must_use]
    pub fn defaults_relied_on(&self, applied: Option<&Self>) -> Vec<String> {
        let Some(derived) = &self.derived else { return Vec::new() };
        let written = self.as_written();
        let differs =
            |spec: &Self, key: DerivedKey| value_of(spec, key.name()) != value_of(&written, key.name());
        let relies_on = |key: &&DerivedKey| {
            // Format 15 cannot tell whether the app needs a quorum.
            let has_default =
                differs(self, **key) || (**key == DerivedKey::MinHealthy && self.quorum_library().is_some());
            has_default && applied.map_or(!key.is_timing(), |applied| differs(applied, **key))
        };
        let keys = derived.keys.iter().filter(relies_on).map(|key| key.name().to_owned());
        let is_needed = |name: &&String| match applied {
            _ if *name == variables::PORT => {
                self.listen.as_ref().is_some_and(|listen| listen.ports[0] != listen.ports[1])
            }
            Some(applied) => applied.environment.contains_key(*name),
            None => *name != BIND_VARIABLE,
        };
        keys.chain(derived.variables.iter().filter(is_needed).map(|name| format!("environment.{name}")))
            .collect()
    }

    /// The library in the release that replicates with Raft, if any.
    #[must_use]
    pub fn quorum_library(&self) -> Option<&'static str> {
        ["khepri", "ra"].into_iter().find(|name| self.has_library(name))
    }

    fn set_policy_defaults(&mut self) {
        if self.derives(DerivedKey::Keep) {
            self.keep = Some(KEEP);
        }
        self.set_health_defaults();
        // Only a canary with a long bake makes a short one safe for the other nodes.
        if self.derives(DerivedKey::Bake) && self.upgrade.canary > 0 {
            self.upgrade.bake = BAKE;
            self.upgrade.canary_bake.get_or_insert(CANARY_BAKE);
        }
        // Elsewhere a restart drops connections and state, so neither value is safe.
        if self.derives(DerivedKey::Stateful) && self.listen.is_some() {
            self.upgrade.hot.stateful = Some(Stateful::Restart);
        }
        if self.derives(DerivedKey::Peers) {
            self.upgrade.gates.get_or_insert_default().peers = Some(GateAction::Fail);
        }
        if self.derives(DerivedKey::Failover) {
            self.proxy.iter_mut().for_each(|proxy| proxy.failover = true);
        }
    }

    fn set_health_defaults(&mut self) {
        // Whoever sets the interval has chosen it for the three rounds that it takes otherwise.
        if self.derives(DerivedKey::Interval) {
            self.health.interval = INTERVAL;
            if self.derives(DerivedKey::UnhealthyAfter) {
                self.health.unhealthy_after = UNHEALTHY_AFTER;
            }
        }
        if self.derives(DerivedKey::RestartAfter) {
            let noticed_after = self.health.interval.saturating_mul(self.health.unhealthy_after);
            self.restart_after = Some(RESTART_AFTER.max(noticed_after));
        }
        if self.derives(DerivedKey::RestartStuck) {
            self.restart_stuck = self.restart_after.is_some();
        }
        if self.derives(DerivedKey::HealthCheck) && self.is_behind_proxy() {
            let url = "http://127.0.0.1:{{app.port}}/".to_owned();
            let probe = Probe::Http { url, status: Probe::BELOW_500, body: None, headers: BTreeMap::new() };
            self.health.checks =
                vec![HealthCheck { name: "default".to_owned(), timeout: CHECK_TIMEOUT, probe }];
        }
    }
}

#[cfg(test)]
mod tests;
