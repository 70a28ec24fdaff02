//! One host of a site: the truth about its VM, and the daemon's real health checks, router and replacer.

use crate::host::HealthMonitor;
use relupd_core::driver::Liveness;
use relupd_core::health::CheckFailure;
use relupd_core::ids::{BootNonce, NodeId};
use relupd_core::instance::{Contact, InstanceState};
use relupd_core::replacement::{Replacer, Workload};
use relupd_core::route::{Facts, Instances, Route, Router, Stopping, admits_unhealthy, hold_limit};
use relupd_core::slots::Slot;
use relupd_core::spec::{HealthPolicy, ListenBy, Listening};
use relupd_core::state::app::App;
use relupd_sys::clock::Monotonic;
use std::time::Duration;

const BOOT_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Illness {
    FailsChecks,
    /// Its checks time out, and so do its requests.
    Stuck,
    /// Its checks time out, but it serves its requests.
    Busy,
    Hung {
        since: Monotonic,
    },
}

pub(super) struct SiteHost {
    pub(super) node: NodeId,
    pub(super) liveness: Liveness,
    starts_at: Monotonic,
    /// Ends with the VM.
    pub(super) illness: Option<Illness>,
    /// Every VM fails its checks here, as if this host alone had lost its database.
    pub(super) is_broken: bool,
    pub(super) is_cut_off: bool,
    pub(super) is_drained: bool,
    pub(super) is_stopping: bool,
    pub(super) monitor: HealthMonitor,
    router: Router,
    pub(super) replacer: Replacer,
    pub(super) workload: Workload,
}

impl SiteHost {
    pub(super) fn new(node: NodeId, policy: &HealthPolicy) -> Self {
        Self {
            node,
            liveness: Liveness::Down,
            starts_at: Monotonic::default(),
            illness: None,
            is_broken: false,
            is_cut_off: false,
            is_drained: false,
            is_stopping: false,
            monitor: HealthMonitor::new(policy.clone()),
            router: Router::default(),
            replacer: Replacer::default(),
            workload: Workload::default(),
        }
    }

    pub(super) fn reaches(&self, other: &Self) -> bool {
        self.node == other.node || !(self.is_cut_off || other.is_cut_off)
    }

    pub(super) fn end_vm(&mut self, now: Monotonic) {
        self.liveness = Liveness::Down;
        self.starts_at = now + BOOT_TIME;
        self.illness = None;
        self.is_stopping = false;
    }

    /// The next daemon has only what this one has stored.
    pub(super) fn restart_daemon(&mut self, policy: &HealthPolicy) {
        let stored = serde_json::to_vec(&self.router).expect("it contains only strings");
        self.router = serde_json::from_slice(&stored).expect("it was just written");
        self.replacer = Replacer::new(self.replacer.attempts.clone());
        self.monitor = HealthMonitor::new(policy.clone());
    }

    /// Starts and stops the VM, and runs the health checks that are due.
    pub(super) fn advance(&mut self, now: Monotonic, has_database: bool) {
        if self.is_stopping {
            self.end_vm(now);
        }
        if self.liveness == Liveness::Down && !self.is_drained && now >= self.starts_at {
            self.liveness = Liveness::Up { boot_nonce: BootNonce(format!("{now:?}")) };
            self.illness = None;
        }
        self.is_stopping = self.is_drained && self.liveness != Liveness::Down;
        self.workload.requests += 1;
        self.workload.succeeded += u64::from(matches!(self.illness, None | Some(Illness::Busy)));
        self.monitor.liveness_changed(now, &self.liveness);
        if self.monitor.next_round().is_some_and(|due| now >= due) {
            let fails = !has_database || self.is_broken || self.illness.is_some();
            let is_unanswered = has_database
                && !self.is_broken
                && matches!(self.illness, Some(Illness::Stuck | Illness::Busy));
            let failure =
                fails.then(|| CheckFailure { check: String::new(), reason: String::new(), is_unanswered });
            self.monitor.ask(now);
            self.monitor.answered(now, Vec::from_iter(failure));
        }
    }

    pub(super) fn state(&self, now: Monotonic) -> InstanceState {
        InstanceState::of(&self.liveness, self.contact(now), self.monitor.health())
    }

    fn contact(&self, now: Monotonic) -> Contact {
        match self.illness {
            Some(Illness::Hung { since }) if self.liveness != Liveness::Down => {
                Contact::Silent(now.since(since))
            }
            Some(_) | None => Contact::Normal,
        }
    }

    pub(super) fn route(&mut self, app: &App, has_healthy_peer: bool, now: Monotonic) -> Route {
        let instances = &Instances {
            serving: Slot::A,
            vms: [self.liveness.clone(), Liveness::Down],
            contact: self.contact(now),
            stopping: self.is_stopping.then_some(Stopping { slot: Slot::A, takes_uploads: false }),
            is_loading: false,
            is_direct: false,
        };
        let address = ([127, 0, 0, 1], 4000).into();
        self.router.route(&Facts {
            instances,
            health: self.monitor.health(),
            listening: &Listening { address, by: ListenBy::Proxy, ports: [4000; 2], of_b: [].into() },
            should_run: !self.is_drained,
            admits_unhealthy: admits_unhealthy(app, self.node, has_healthy_peer),
            limit: hold_limit(&app.spec),
            now,
        })
    }
}
