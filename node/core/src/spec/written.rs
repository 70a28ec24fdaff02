//! Tells what a spec's file sets from what relupd has chosen, so that relupd can choose again and never prints its
//! choices as the user's.

use super::app::{AppSpec, HealthPolicy};
use super::derived::{Derived, DerivedKey};
use super::distribution::DistributionMode;
use super::gates::{GateAction, Gates, Signal};
use super::parse::{SpecErrors, parse};
use super::upgrade::{ExplicitRefusals, UpgradePolicy};
use relupd_release::saved;

/// Parses a spec, and records which keys its file leaves out.
pub fn read(text: &str) -> Result<AppSpec, SpecErrors> {
    let mut spec = parse(text)?;
    // `parse` has accepted it.
    let file = toml::Value::Table(saved::unix_lines(text.to_owned()).parse().unwrap_or_default());
    let keys = DerivedKey::ALL.into_iter().filter(|key| !key.is_set_in(&file)).collect();
    spec.upgrade.explicit = ExplicitRefusals::in_text(text);
    spec.derived = Some(Box::new(Derived { keys, ..Derived::default() }));
    Ok(spec)
}

impl AppSpec {
    /// Whether the spec leaves this key to relupd.
    #[must_use]
    pub fn derives(&self, key: DerivedKey) -> bool {
        self.derived.as_ref().is_some_and(|derived| derived.keys.contains(&key))
    }

    /// Whether enough evidence ends the bake of a hot upgrade. Prometheus and the growth of memory need time instead.
    #[must_use]
    pub fn bake_may_end_early(&self) -> bool {
        let needs_time = |gates: &Gates| {
            gates.action(Signal::Memory) == GateAction::Fail
                || gates.prometheus.iter().any(|check| check.action != GateAction::Ignore)
        };
        self.derives(DerivedKey::Bake)
            && self.derives(DerivedKey::CanaryBake)
            && !self.upgrade.gates.as_deref().is_some_and(needs_time)
    }

    /// Whether the spec's file is known to set this key, even if that is to turn something off.
    #[must_use]
    pub fn sets(&self, key: DerivedKey) -> bool {
        self.derived.as_ref().is_some_and(|derived| !derived.is_partial && !derived.keys.contains(&key))
    }

    #[must_use]
    pub fn derives_variable(&self, name: &str) -> bool {
        self.derived.as_ref().is_some_and(|derived| derived.variables.contains(name))
    }

    #[must_use]
    pub fn has_library(&self, name: &str) -> bool {
        self.derived.as_ref().is_some_and(|derived| derived.libraries.contains(name))
    }

    /// Whether relupd has chosen the same values for both specs, for releases with the same libraries. Secrets are left
    /// out, because the cluster adds them to a spec when it stores it.
    #[must_use]
    pub fn derives_like(&self, other: &Self) -> bool {
        let essence = |spec: &Self| {
            let mut spec = spec.clone();
            spec.pass_secrets([]);
            (spec.as_explicit(), spec.derived.map(|derived| derived.libraries))
        };
        essence(self) == essence(other)
    }

    /// The spec without the values that relupd has chosen, as [`read`] returns it.
    #[must_use]
    pub fn as_written(&self) -> Self {
        let mut spec = self.clone();
        let Some(derived) = &self.derived else { return spec };
        spec.environment.retain(|name, _| !derived.variables.contains(name));
        derived.keys.iter().for_each(|key| spec.unset(*key));
        let (keys, is_partial) = (derived.keys.clone(), derived.is_partial);
        spec.derived = Some(Box::new(Derived { keys, is_partial, ..Derived::default() }));
        spec
    }

    /// The same values, as if the spec's file had set them all.
    #[must_use]
    pub fn as_explicit(&self) -> Self {
        Self { derived: None, ..self.clone() }
    }

    /// Gives the key the value that `parse` gives it if it is missing.
    fn unset(&mut self, key: DerivedKey) {
        match key {
            DerivedKey::Keep => self.keep = None,
            DerivedKey::Distribution => self.distribution.mode = DistributionMode::Release,
            DerivedKey::Failover => self.proxy.iter_mut().for_each(|proxy| proxy.failover = false),
            DerivedKey::HealthCheck => self.health.checks.clear(),
            DerivedKey::Interval => self.health.interval = HealthPolicy::UNSET_INTERVAL,
            DerivedKey::UnhealthyAfter => self.health.unhealthy_after = HealthPolicy::UNSET_UNHEALTHY_AFTER,
            DerivedKey::RestartAfter => self.restart_after = None,
            DerivedKey::RestartStuck => self.restart_stuck = false,
            DerivedKey::MinHealthy => self.min_healthy = None,
            DerivedKey::CanaryBake => self.upgrade.canary_bake = None,
            DerivedKey::Bake => self.upgrade.bake = UpgradePolicy::UNSET_BAKE,
            DerivedKey::Stateful => self.upgrade.hot.stateful = None,
            DerivedKey::Peers => {
                self.upgrade.gates.iter_mut().for_each(|gates| gates.peers = None);
                self.upgrade.gates.take_if(|gates| **gates == Gates::default());
            }
        }
    }
}
