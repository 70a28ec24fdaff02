//! Whether an app stays up without one of its hosts. Daemons and relupctl share this check.

use crate::api::v1::{App, Health, Instance, Method, Plan, PlanStep, RunState, Service};

/// Why an app goes down with a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Downtime {
    OnlyHost,
    /// Its only instance moves to another host, and visitors get errors meanwhile.
    Moves,
    /// No other host serves it. One that only forwards has nowhere left to forward to.
    NoOtherHealthyHost,
    /// Fewer instances would stay healthy than `health.min_healthy` requires.
    BelowMinimum {
        left: usize,
        required: usize,
    },
}

impl Downtime {
    /// What a drain or a reboot of the host does to the app, as the end of a sentence.
    #[must_use]
    pub fn harm(self, app: &str) -> String {
        match self {
            Self::OnlyHost => format!("would take {app} down until the host is back: it has no other host"),
            Self::Moves => format!("would take {app} down until another host has started it"),
            Self::NoOtherHealthyHost => {
                format!("would take {app} down: no other host has a healthy instance that visitors can reach")
            }
            Self::BelowMinimum { left, required } => format!(
                "would leave {app} with {left} of the {required} healthy instances that `min_healthy` requires"
            ),
        }
    }
}

impl Plan {
    /// The nodes with the last healthy instances, unless one of them is known to keep serving during the rollout.
    #[must_use]
    pub fn stopped_last_healthy(&self) -> &[String] {
        let goes_down = |step: &PlanStep| {
            step.hold_limit.is_none() && (step.method() == Method::Restart || step.method_unknown)
        };
        let is_lost =
            |node: &String| self.steps.iter().any(|step| step.node_name == *node && goes_down(step));
        if self.last_healthy.iter().all(is_lost) { &self.last_healthy } else { &[] }
    }
}

impl Instance {
    /// Whether it is known to run, and to pass its health checks.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        !self.drained && self.run_state() == RunState::Up && self.health() == Health::Healthy
    }

    /// Whether its host serves the app itself.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.service() == Service::Serves
    }

    /// Returns whether it may be serving. An unhealthy or unreachable instance may still respond to some requests.
    #[must_use]
    pub fn may_be_serving(&self) -> bool {
        let is_installed = !self.settled.is_empty() || !self.running.is_empty();
        is_installed && !self.drained && self.run_state() != RunState::Down
    }
}

impl App {
    #[must_use]
    pub const fn should_run(&self) -> bool {
        self.running && !self.being_removed
    }

    /// Whether a stop would end an instance that may be serving.
    #[must_use]
    pub fn may_be_serving(&self) -> bool {
        self.should_run() && self.instances.iter().any(Instance::may_be_serving)
    }

    /// Returns why the app goes down with this host. `None` if another keeps it up, or if this one is not serving it anyway.
    #[must_use]
    pub fn downtime_without(&self, node_id: &str) -> Option<Downtime> {
        let own = self.instances.iter().find(|instance| instance.node_id == node_id)?;
        if !self.should_run() || !own.may_be_serving() {
            return None;
        }
        let others = || self.instances.iter().filter(|other| other.node_id != node_id);
        // `min_healthy` is about the app's own quorum, which needs no proxy.
        let left = others().filter(|other| other.is_healthy()).count();
        let required = self.min_healthy as usize;
        if own.is_healthy() && left < required {
            return Some(Downtime::BelowMinimum { left, required });
        }
        // `instances = 1` allows a gap, so a move counts as downtime only for a site.
        if self.instances.len() == 1 && !self.spare_nodes.is_empty() {
            return own.proxied.then_some(Downtime::Moves);
        }
        if self.instances.len() == 1 {
            return Some(Downtime::OnlyHost);
        }
        (!others().any(Instance::serves)).then_some(Downtime::NoOtherHealthyHost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_healthy_instance_stops_unless_it_is_known_to_keep_serving() {
        for (method, method_unknown, is_held, stops) in [
            (Method::Restart, false, false, true),
            (Method::Hot, true, false, true),
            (Method::Hot, false, false, false),
            (Method::Overlap, false, false, false),
            (Method::Restart, false, true, false),
        ] {
            let step = PlanStep {
                node_name: "n1".to_owned(),
                method: method.into(),
                method_unknown,
                hold_limit: is_held.then(Default::default),
                ..PlanStep::default()
            };
            let plan = Plan { steps: vec![step], last_healthy: vec!["n1".to_owned()], ..Plan::default() };
            assert_eq!(!plan.stopped_last_healthy().is_empty(), stops, "{method:?}");
        }
    }

    #[test]
    fn only_a_host_that_is_known_to_be_healthy_keeps_an_app_up() {
        let healthy = (RunState::Up, Health::Healthy);
        let unhealthy = (RunState::Up, Health::Failed);
        let booting = (RunState::Up, Health::Unknown);
        let unreachable = (RunState::Unknown, Health::Unknown);
        let down = (RunState::Down, Health::Failed);
        for (states, expected) in [
            (vec![healthy], Some(Downtime::OnlyHost)),
            (vec![healthy, down, healthy], None),
            (vec![healthy, unhealthy, booting, unreachable, down], Some(Downtime::NoOtherHealthyHost)),
            (vec![unhealthy, unhealthy], Some(Downtime::NoOtherHealthyHost)),
            (vec![down, down], None),
        ] {
            let instances = states.iter().enumerate().map(|(index, &(run_state, health))| Instance {
                node_id: index.to_string(),
                settled: "1.0.0".to_owned(),
                run_state: run_state.into(),
                health: health.into(),
                service: if health == Health::Healthy { Service::Serves } else { Service::NotServing }.into(),
                ..Instance::default()
            });
            let app = App { running: true, instances: instances.collect(), ..App::default() };
            assert_eq!(app.downtime_without("0"), expected, "{states:?}");
            assert_eq!(App { running: false, ..app }.downtime_without("0"), None);
        }
    }

    #[test]
    fn a_healthy_instance_that_visitors_cannot_reach_keeps_no_app_up() {
        for (other, expected) in [
            (Service::Serves, None),
            (Service::ProxyDown, Some(Downtime::NoOtherHealthyHost)),
            (Service::Forwards, Some(Downtime::NoOtherHealthyHost)),
        ] {
            let instances = [("0", Service::Serves), ("1", other)].map(|(id, service)| Instance {
                node_id: id.to_owned(),
                settled: "1.0.0".to_owned(),
                run_state: RunState::Up.into(),
                health: Health::Healthy.into(),
                service: service.into(),
                ..Instance::default()
            });
            let app = App { running: true, instances: instances.into(), ..App::default() };
            assert_eq!(app.downtime_without("0"), expected, "{other:?}");
        }
    }

    #[test]
    fn min_healthy_protects_only_a_healthy_instance() {
        let instances = [Health::Healthy, Health::Healthy, Health::Failed].into_iter().zip(0..);
        let instances = instances.map(|(health, index): (Health, u8)| Instance {
            node_id: index.to_string(),
            settled: "1.0.0".to_owned(),
            run_state: RunState::Up.into(),
            health: health.into(),
            service: if health == Health::Healthy { Service::Serves } else { Service::NotServing }.into(),
            ..Instance::default()
        });
        let app = App { running: true, min_healthy: 2, instances: instances.collect(), ..App::default() };
        assert_eq!(app.downtime_without("0"), Some(Downtime::BelowMinimum { left: 1, required: 2 }));
        assert_eq!(app.downtime_without("2"), None);
    }
}
