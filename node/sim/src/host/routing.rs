//! Brings an app's route in line with the instances that run, like `Traffic::follow` and the daemon's `keep_route`.

use super::app::SimulatedApp;
use super::proxy::{ProxyEvent, RouteInputs};
use super::state::{HostState, ProcessState};
use relupd_core::driver::Liveness;
use relupd_core::route::Instances;
use relupd_core::slots::{Slot, Slots};
use std::time::Duration;

impl SimulatedApp {
    /// The app's health or the cluster's state has changed. Call this only for an app behind the proxy.
    pub fn route_by(&mut self, now: Duration, inputs: RouteInputs) {
        self.advance_to(now);
        let mut state = self.state.borrow_mut();
        state.proxy.inputs = Some(inputs);
        state.follow();
    }

    /// The app is no longer placed on this host.
    pub fn remove_route(&mut self) {
        self.state.borrow_mut().proxy.remove();
    }

    /// Events since the last call.
    pub fn take_proxy_events(&mut self) -> Vec<ProxyEvent> {
        std::mem::take(&mut self.state.borrow_mut().proxy.events)
    }
}

impl HostState {
    /// Does nothing without a daemon, or if the app is not behind the proxy.
    pub(super) fn follow(&mut self) {
        if self.proxy.inputs.is_none() {
            return;
        }
        let current = self.slots.current;
        let serving = Slots { current, old_instance: self.old_instance() }.serving();
        let vms = Slot::BOTH.map(|slot| match &self.other {
            _ if slot == current => self.link.known.clone(),
            ProcessState::Up(vm) => Liveness::Up { boot_nonce: vm.nonce.clone() },
            ProcessState::None | ProcessState::Booting(_) => Liveness::Down,
        });
        let process = if serving == current { &self.process } else { &self.other };
        // A VM may have been replaced while the daemon had no link to it.
        let has_been_healthy = (*serving.of(&vms) != Liveness::Unknown)
            .then_some(matches!(process, ProcessState::Up(vm) if vm.has_passed));
        let stopping = self.proxy.stopping.values().next_back().copied();
        let instances = Instances {
            serving,
            vms,
            contact: relupd_core::instance::Contact::Normal,
            stopping,
            is_loading: false,
            is_direct: false,
        };
        self.proxy.decide(&instances, has_been_healthy, self.now);
    }
}
