//! Decides what the proxy does with an app's requests on one host.
//!
//! The route follows from what runs now, not from the steps that led there. So it is correct again after any crash, as
//! soon as it is decided once more.

use crate::clock::Monotonic;
use crate::driver::Liveness;
use crate::failover::Failover;
use crate::health::{Health, Verdict};
use crate::ids::{BootNonce, NodeId};
use crate::instance::{Contact, InstanceState};
use crate::slots::Slot;
use crate::spec::{AppSpec, Listening, MAX_HOLD};
use crate::state::app::App;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

/// A hold ends this long after the daemon last renewed it. Requests then go to the serving slot, so that a dead daemon
/// cannot keep them from a running app.
pub const HOLD_LEASE: Duration = Duration::from_secs(15);

/// The longest hold for a load at a safe point. It is also the lease of such a hold.
pub const HOLD_FOR_LOAD: Duration = Duration::from_secs(2);

/// How long requests are held for one start: enough to drain and stop an instance, and to find out whether the next one
/// is healthy.
#[must_use]
pub fn hold_limit(spec: &AppSpec) -> Duration {
    let verdict = spec.health.interval.saturating_mul(spec.health.unhealthy_after);
    let parts = [spec.upgrade.hold_drain(), spec.stop_grace, spec.health.start_grace, verdict];
    parts.into_iter().fold(Duration::ZERO, Duration::saturating_add).min(MAX_HOLD)
}

/// The instance that relupd starts may fail, so its hold must also outlast the rollback.
#[must_use]
pub fn with_rollback(hold_limit: Duration) -> Duration {
    hold_limit.saturating_mul(2).min(MAX_HOLD)
}

/// An instance that starts during a database outage never passes its checks, but serves more pages than none does. With
/// failover, healthy peers come first anyway. A new release must always prove itself.
#[must_use]
pub fn admits_unhealthy(app: &App, node: NodeId, has_healthy_peer: bool) -> bool {
    let is_proven =
        app.instances.get(&node).is_some_and(|own| own.settled.is_some() && !own.may_be_on_trial());
    is_proven && (app.spec.has_failover() || !has_healthy_peer)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub action: Action,
    /// The serving slot.
    pub slot: Slot,
    /// Where the instance in that slot listens.
    pub address: SocketAddr,
    /// Whether a load balancer should send requests to this host.
    pub is_ready: bool,
    /// Applies only with `proxy.failover`. A suitable peer then comes before `action`.
    pub failover: Failover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Forward,
    Hold,
    /// Holds all requests except HTTP/2 uploads. A held upload blocks its connection, and with it any earlier request
    /// that the instance is still waiting for.
    HoldExceptUploads,
    /// Responds with the 503 page.
    Refuse,
}

/// An app's instances on one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instances {
    pub serving: Slot,
    /// The VMs in slots a and b.
    pub vms: [Liveness; 2],
    /// With the VM in the serving slot.
    pub contact: Contact,
    pub stopping: Option<Stopping>,
    /// Whether the serving instance is finishing its requests, to load new code between them.
    pub is_loading: bool,
    /// Whether the app was last started without the proxy, or was removed. It may need the proxy's ports.
    pub is_direct: bool,
}

/// An instance that relupd is draining or stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stopping {
    pub slot: Slot,
    pub takes_uploads: bool,
}

pub struct Facts<'a> {
    pub instances: &'a Instances,
    /// The health of the instance in the current slot.
    pub health: &'a Health,
    /// The ports of the settings that this health is checked with.
    pub listening: &'a Listening,
    /// Whether the app should run on this host.
    pub should_run: bool,
    /// Whether an instance that has never been healthy may get requests; see [`admits_unhealthy`].
    pub admits_unhealthy: bool,
    pub limit: Duration,
    pub now: Monotonic,
}

/// What earlier decisions found. Only the admitted instances are kept when the daemon restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    /// By slot. An instance that becomes unhealthy later stays admitted, because there may be no better one.
    admitted: [Option<Admitted>; 2],
    /// Earlier health checks say nothing about an instance that was asked to stop.
    #[serde(skip)]
    stopped_at: Monotonic,
    #[serde(skip)]
    gap: Option<Gap>,
    /// A VM that failed its checks before it could be admitted. A rollback that keeps it starts the checks over.
    #[serde(skip)]
    rejected: Option<BootNonce>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Admitted {
    boot: BootNonce,
    address: SocketAddr,
    /// Its last verdict. A new daemon or a new spec starts the health checks over, which heals nothing.
    #[serde(default)]
    is_failing: bool,
}

/// A time in which the app should run, but no instance may get requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Gap {
    since: Monotonic,
    is_restart: bool,
}

impl Router {
    pub fn route(&mut self, facts: &Facts<'_>) -> Route {
        let (Facts { instances, health, now, .. }, slot) = (facts, facts.instances.serving);
        self.admit(facts);
        let stopping = instances.stopping.filter(|stopping| stopping.slot == slot);
        if let Some(admitted) = &mut self.admitted[slot as usize] {
            self.gap = None;
            let state = InstanceState::of(slot.of(&instances.vms), instances.contact, health);
            admitted.is_failing |= state.is_failing();
            let failover = if !facts.should_run {
                Failover::ABSENT
            } else if admitted.is_failing {
                Failover::of_failing(state)
            } else {
                Failover::HEALTHY
            };
            let is_ready = failover == Failover::HEALTHY;
            let serving =
                Route { action: Action::Forward, slot, address: admitted.address, is_ready, failover };
            if instances.is_loading {
                return Route { action: Action::Hold, failover: Failover::RESTARTING, ..serving };
            }
            return serving;
        }
        let address = facts.listening.of_slot(slot);
        let refused =
            Route { action: Action::Refuse, slot, address, is_ready: false, failover: Failover::ABSENT };
        if !facts.should_run {
            self.gap = None;
            return refused;
        }
        let gap = self.gap.get_or_insert(Gap { since: *now, is_restart: stopping.is_some() });
        let limit = if gap.is_restart { with_rollback(facts.limit) } else { facts.limit };
        if now.since(gap.since) >= limit {
            return refused;
        }
        let action = match stopping {
            Some(Stopping { takes_uploads: true, .. }) => Action::HoldExceptUploads,
            Some(_) | None => Action::Hold,
        };
        let failover = if gap.is_restart { Failover::RESTARTING } else { Failover::ABSENT };
        // A balancer with no other host would fail the requests that a restart only delays.
        Route { action, is_ready: gap.is_restart, failover, ..refused }
    }

    /// Whether the instance that last got the requests may still be running.
    #[must_use]
    pub fn may_be_serving(&self, instances: &Instances) -> bool {
        instances.serving.of(&self.admitted).as_ref().is_some_and(|admitted| {
            match instances.serving.of(&instances.vms) {
                Liveness::Unknown => true,
                Liveness::Up { boot_nonce } => *boot_nonce == admitted.boot,
                Liveness::Down => false,
            }
        })
    }

    /// Whether the VM in the serving slot failed its checks before it could be admitted.
    #[must_use]
    pub fn has_rejected(&self, instances: &Instances) -> bool {
        match instances.serving.of(&instances.vms) {
            Liveness::Up { boot_nonce } => self.rejected.as_ref() == Some(boot_nonce),
            Liveness::Unknown | Liveness::Down => false,
        }
    }

    fn admit(&mut self, Facts { instances, health, listening, admits_unhealthy, now, .. }: &Facts<'_>) {
        for slot in Slot::BOTH {
            let admitted = &mut self.admitted[slot as usize];
            match slot.of(&instances.vms) {
                _ if instances.stopping.is_some_and(|stopping| stopping.slot == slot) => {
                    *admitted = None;
                    self.stopped_at = *now;
                    self.rejected = None;
                }
                // The VM reconnects to a restarted daemon within a second, and keeps serving meanwhile.
                Liveness::Unknown => {}
                Liveness::Down => *admitted = None,
                Liveness::Up { boot_nonce } if health.proves(boot_nonce, self.stopped_at).is_some() => {
                    *admitted = Some(Admitted {
                        boot: boot_nonce.clone(),
                        address: listening.of_slot(slot),
                        is_failing: false,
                    });
                }
                Liveness::Up { boot_nonce }
                    if admitted.as_ref().is_some_and(|known| known.boot == *boot_nonce) => {}
                Liveness::Up { boot_nonce } => {
                    if matches!(health.of(boot_nonce, self.stopped_at), Verdict::Unhealthy { .. }) {
                        self.rejected = Some(boot_nonce.clone());
                    }
                    let last_resort = self.rejected.take_if(|boot| *admits_unhealthy && boot == boot_nonce);
                    *admitted = last_resort.map(|boot| Admitted {
                        boot,
                        address: listening.of_slot(slot),
                        is_failing: true,
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::Tier;
    use crate::spec::ListenBy;

    const LIMIT: u64 = 60;

    struct Host {
        router: Router,
        instances: Instances,
        health: Health,
        should_run: bool,
        admits_unhealthy: bool,
        failover: Failover,
        seconds: u64,
    }

    impl Host {
        /// The instance "old" serves in slot a.
        fn serving() -> Self {
            let vms = [Liveness::Down, Liveness::Down];
            let instances = Instances {
                serving: Slot::A,
                vms,
                contact: Contact::Normal,
                stopping: None,
                is_loading: false,
                is_direct: false,
            };
            let (router, health) = (Router::default(), Health::UNKNOWN);
            let mut host = Self {
                router,
                instances,
                health,
                should_run: true,
                admits_unhealthy: false,
                failover: Failover::default(),
                seconds: 0,
            };
            host.boot(Slot::A, "old");
            host.pass_checks();
            assert_eq!(host.route(), (Action::Forward, 4001, true));
            host
        }

        fn now(&self) -> Monotonic {
            Monotonic::from_start(Duration::from_secs(self.seconds))
        }

        fn boot(&mut self, slot: Slot, name: &str) {
            let boot_nonce = BootNonce(name.to_owned());
            self.health = Health { boot_nonce: Some(boot_nonce.clone()), ..Health::UNKNOWN };
            self.instances.vms[slot as usize] = Liveness::Up { boot_nonce };
        }

        fn pass_checks(&mut self) {
            (self.health.judged_at, self.health.verdict) =
                (self.now(), Verdict::Healthy { since: self.now() });
        }

        fn begin_stop(&mut self, slot: Slot) {
            self.instances.stopping = Some(Stopping { slot, takes_uploads: false });
        }

        fn exit(&mut self, slot: Slot) {
            (self.instances.stopping, self.instances.vms[slot as usize]) = (None, Liveness::Down);
        }

        /// The route one second later.
        fn route(&mut self) -> (Action, u16, bool) {
            self.seconds += 1;
            let address = "127.0.0.1:4001".parse().unwrap();
            let listening = &Listening { address, by: ListenBy::Proxy, ports: [4001, 4002], of_b: [].into() };
            let (instances, health, should_run, now) =
                (&self.instances, &self.health, self.should_run, self.now());
            let limit = Duration::from_secs(LIMIT);
            let route = self.router.route(&Facts {
                instances,
                health,
                listening,
                should_run,
                admits_unhealthy: self.admits_unhealthy,
                limit,
                now,
            });
            self.failover = route.failover;
            (route.action, route.address.port(), route.is_ready)
        }
    }

    #[test]
    fn an_instance_serves_again_after_a_load_without_a_new_health_check() {
        let mut host = Host::serving();
        host.health = Health::UNKNOWN;
        host.instances.is_loading = true;
        assert_eq!(host.route(), (Action::Hold, 4001, true));
        assert_eq!(host.failover.forwards_to, Some(Tier::Healthy));
        host.instances.is_loading = false;
        assert_eq!(host.route(), (Action::Forward, 4001, true));
    }

    #[test]
    fn a_restart_holds_requests_until_the_new_instance_is_healthy() {
        let mut host = Host::serving();
        host.begin_stop(Slot::A);
        assert_eq!(host.route(), (Action::Hold, 4001, true));
        host.exit(Slot::A);
        assert_eq!(host.route(), (Action::Hold, 4001, true));
        host.boot(Slot::A, "new");
        assert_eq!(host.route(), (Action::Hold, 4001, true));
        host.pass_checks();
        assert_eq!(host.route(), (Action::Forward, 4001, true));
    }

    #[test]
    fn an_overlap_and_its_rollback_hold_nothing() {
        let mut host = Host::serving();
        host.boot(Slot::B, "new");
        host.pass_checks();
        assert_eq!(host.route(), (Action::Forward, 4001, true));
        host.instances.serving = Slot::B;
        assert_eq!(host.route(), (Action::Forward, 4002, true));
        (host.instances.serving, host.health) = (Slot::A, Health::UNKNOWN);
        host.begin_stop(Slot::B);
        assert_eq!(host.route(), (Action::Forward, 4001, true));
    }

    #[test]
    fn a_hold_outlasts_a_failed_start_and_its_rollback_but_no_more() {
        let mut host = Host::serving();
        for next in ["new", "old again"] {
            host.begin_stop(Slot::A);
            assert_eq!(host.route().0, Action::Hold);
            host.exit(Slot::A);
            host.boot(Slot::A, next);
            for _ in 1..LIMIT {
                assert_eq!(host.route().0, Action::Hold);
            }
        }
        assert_eq!(host.route().0, Action::Refuse);
    }

    #[test]
    fn a_crash_loop_does_not_extend_the_hold() {
        let mut host = Host::serving();
        host.exit(Slot::A);
        for attempt in 0..LIMIT {
            assert_eq!(host.route(), (Action::Hold, 4001, false));
            host.boot(Slot::A, &attempt.to_string());
        }
        assert_eq!(host.route(), (Action::Refuse, 4001, false));
        host.pass_checks();
        assert_eq!(host.route(), (Action::Forward, 4001, true));
    }

    #[test]
    fn a_restarted_daemon_does_not_interrupt_a_serving_instance() {
        let mut host = Host::serving();
        host.router = serde_json::from_str(&serde_json::to_string(&host.router).unwrap()).unwrap();
        (host.instances.vms, host.health) = ([Liveness::Unknown, Liveness::Unknown], Health::UNKNOWN);
        assert_eq!(host.route().0, Action::Forward);
        host.boot(Slot::A, "old");
        assert_eq!(host.route().0, Action::Forward);
        assert!(host.router.may_be_serving(&host.instances));
        host.boot(Slot::A, "started by systemd");
        assert!(!host.router.may_be_serving(&host.instances));
        assert_eq!(host.route().0, Action::Hold);
    }

    #[test]
    fn an_instance_that_survives_its_stop_must_pass_its_checks_again() {
        let mut host = Host::serving();
        host.begin_stop(Slot::A);
        host.route();
        host.instances.stopping = None;
        assert_eq!(host.route().0, Action::Hold);
        host.pass_checks();
        assert_eq!(host.route().0, Action::Forward);
    }

    #[test]
    fn an_instance_that_starts_during_an_outage_serves_as_a_last_resort() {
        let mut host = Host::serving();
        host.boot(Slot::A, "new");
        host.health.verdict = Verdict::Unhealthy { check: "http".to_owned(), reason: "500".to_owned() };
        assert_eq!(host.route(), (Action::Hold, 4001, false));
        host.admits_unhealthy = true;
        assert_eq!(host.route(), (Action::Forward, 4001, false));

        host.health.verdict = Verdict::Unknown;
        assert_eq!(host.route(), (Action::Forward, 4001, false));
        assert_eq!(host.failover, Failover { offers: Some(Tier::Running), forwards_to: Some(Tier::Healthy) });
        host.pass_checks();
        assert_eq!(host.route(), (Action::Forward, 4001, true));
    }

    #[test]
    fn an_instance_that_a_rollback_keeps_does_not_wait_for_a_second_verdict() {
        let mut host = Host::serving();
        host.boot(Slot::A, "new");
        host.health.verdict = Verdict::Unhealthy { check: "http".to_owned(), reason: "500".to_owned() };
        assert_eq!(host.route().0, Action::Hold);
        host.health.verdict = Verdict::Unknown;
        host.admits_unhealthy = true;
        assert_eq!(host.route().0, Action::Forward);
        host.boot(Slot::A, "next");
        assert_eq!(host.route().0, Action::Hold);
    }

    #[test]
    fn a_drained_or_unhealthy_host_serves_but_is_not_ready() {
        let mut host = Host::serving();
        host.health.verdict = Verdict::Unhealthy { check: "http".to_owned(), reason: "500".to_owned() };
        assert_eq!(host.route(), (Action::Forward, 4001, false));
        host.pass_checks();
        host.should_run = false;
        assert_eq!(host.route(), (Action::Forward, 4001, false));
        host.begin_stop(Slot::A);
        assert_eq!(host.route(), (Action::Refuse, 4001, false));
    }
}
