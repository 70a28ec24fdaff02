//! An app's route in the host's proxy, and the part of the daemon that decides it with the real `Router`. Both run on
//! true time, like the driver's steps.

use super::operation::OperationId;
use relupd_core::health::Health;
use relupd_core::route::{Action, Facts, HOLD_LEASE, Instances, Router, Stopping, with_rollback};
use relupd_core::slots::Slot;
use relupd_core::spec::Listening;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the daemon decides the route during a hold. Each decision renews the lease.
pub const HOLD_RENEWAL: Duration = Duration::from_secs(1);

/// What the daemon knows from the cluster's state and its health checks.
#[derive(Debug)]
pub struct RouteInputs {
    pub health: Health,
    pub listening: Listening,
    pub should_run: bool,
    pub limit: Duration,
    pub may_overlap: bool,
}

/// Only the promises and the coverage see these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyEvent {
    /// relupd asks a VM to stop. `is_routed`: the route names its slot.
    Stop { action: Action, is_routed: bool },
    /// The daemon forwards to a VM.
    Forward { has_been_healthy: bool },
    /// The daemon renews or ends a hold.
    Held { lasted: Duration, limit: Duration, then: Action },
    /// The daemon dies during a hold, which continues for `lease`.
    Abandoned { lease: Duration },
    /// The other slot becomes the current one, so the app may have two VMs.
    Overlap { is_allowed: bool },
    /// The boot route applies.
    Reboot,
}

#[derive(Debug, Default)]
pub(super) struct AppProxy {
    /// The proxy's route, which outlives the daemon. `None` if the app is not behind the proxy.
    route: Option<(Action, Slot)>,
    /// The end of the lease, if the route is a hold.
    lease: Duration,
    /// What the proxy does with slot a after a reboot.
    after_boot: Option<Action>,
    router: Router,
    /// `None` while no daemon decides the route.
    pub inputs: Option<RouteInputs>,
    /// A canceled operation may last a moment into the next one, so each has its own entry.
    pub stopping: BTreeMap<OperationId, Stopping>,
    hold: Option<Hold>,
    pub events: Vec<ProxyEvent>,
}

/// A hold that this daemon began.
#[derive(Clone, Copy, Debug)]
struct Hold {
    since: Duration,
    renewed: Duration,
    limit: Duration,
}

impl AppProxy {
    /// What happens to a request now. A hold whose lease has expired forwards it.
    pub(super) fn route_at(&self, now: Duration) -> Option<(Action, Slot)> {
        let (action, slot) = self.route?;
        Some((if is_hold(action) && now >= self.lease { Action::Forward } else { action }, slot))
    }

    pub(super) fn next_due(&self) -> Option<Duration> {
        self.hold.map(|hold| hold.renewed + HOLD_RENEWAL)
    }

    /// `has_been_healthy` is the truth about the VM in the serving slot, or `None` if the daemon cannot know it.
    pub(super) fn decide(&mut self, instances: &Instances, has_been_healthy: Option<bool>, now: Duration) {
        let Some(inputs) = &self.inputs else { return };
        let (health, listening, should_run, limit) =
            (&inputs.health, &inputs.listening, inputs.should_run, inputs.limit);
        let facts = Facts {
            instances,
            health,
            listening,
            should_run,
            admits_unhealthy: false,
            limit,
            now: Monotonic::from_start(now),
        };
        let route = self.router.route(&facts);
        let (action, before) = (route.action, self.route.replace((route.action, route.slot)));
        self.lease = now + HOLD_LEASE;
        self.after_boot = Some(if should_run { Action::Forward } else { Action::Refuse });

        if let Some(Hold { since, limit, .. }) = self.hold {
            self.events.push(ProxyEvent::Held { lasted: now - since, limit, then: action });
        }
        let since = self.hold.map_or(now, |hold| hold.since);
        self.hold = is_hold(action).then_some(Hold { since, renewed: now, limit: with_rollback(limit) });
        if let (Action::Forward, Some(has_been_healthy)) = (action, has_been_healthy)
            && (before != self.route || !has_been_healthy)
        {
            self.events.push(ProxyEvent::Forward { has_been_healthy });
        }
    }

    pub(super) fn note_stop(&mut self, slot: Slot, now: Duration) {
        if let Some((action, routed)) = self.route_at(now) {
            self.events.push(ProxyEvent::Stop { action, is_routed: routed == slot });
        }
    }

    pub(super) fn note_overlap(&mut self) {
        if let Some(inputs) = &self.inputs {
            self.events.push(ProxyEvent::Overlap { is_allowed: inputs.may_overlap });
        }
    }

    /// The next daemon reads what this one stored in the run directory.
    pub(super) fn daemon_died(&mut self, now: Duration) {
        if self.inputs.take().is_some() {
            let stored = serde_json::to_vec(&self.router).expect("it contains only strings");
            self.router = serde_json::from_slice(&stored).expect("it was just written");
        }
        if self.hold.take().is_some() {
            self.events.push(ProxyEvent::Abandoned { lease: self.lease.saturating_sub(now) });
        }
    }

    /// Only the boot route is on disk.
    pub(super) fn power_lost(&mut self) {
        let after_boot = self.after_boot;
        self.remove();
        (self.route, self.after_boot) = (after_boot.map(|action| (action, Slot::A)), after_boot);
        self.events.extend(after_boot.map(|_| ProxyEvent::Reboot));
    }

    pub(super) fn remove(&mut self) {
        *self = Self { events: std::mem::take(&mut self.events), ..Self::default() };
    }
}

const fn is_hold(action: Action) -> bool {
    matches!(action, Action::Hold | Action::HoldExceptUploads)
}
