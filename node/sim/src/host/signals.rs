//! What the collector in a simulated VM counts. Every release has one common crash, and some have one of their own.

use super::app::SimulatedApp;
use super::surroundings::Surroundings;
use relupd_core::gates::{Cause, Crashes, Rates, Sample, Signature};
use relupd_core::ids::ReleaseVersion;
use std::time::Duration;

/// Enough for the gates to tell within one bake.
const OWN_CRASHES_PER_SECOND: u64 = 8;

impl SimulatedApp {
    pub fn surround(&mut self, now: Duration, surroundings: Surroundings) {
        self.advance_to(now);
        let mut state = self.state.borrow_mut();
        state.has_had_foreign_crashes |= surroundings.crashes_of.is_some();
        state.surroundings = surroundings;
    }

    pub fn surroundings(&self) -> Surroundings {
        self.state.borrow().surroundings.clone()
    }

    /// What happened since the last sample, or since the running code was loaded.
    pub fn sample(&mut self, now: Duration) -> Result<Sample, &'static str> {
        self.advance_to(now);
        let mut state = self.state.borrow_mut();
        let vm = state.linked_vm().ok_or("no VM is connected")?;
        let (span, version) = (now.saturating_sub(vm.since.max(vm.sampled_at)), vm.code.clone());
        let own = version.filter(|version| state.catalog.on(state.setup.host, version).crashes);
        let own = own.or_else(|| state.surroundings.crashes_of.clone());
        // Crashes and requests happen at every full second.
        let count = now.as_secs() - now.saturating_sub(span).as_secs();
        let crashes = |(kind, per_second): (&str, u64)| Crashes {
            signature: Signature::new(kind, Cause::Code, Vec::new()),
            count: count * per_second,
            client: None,
            long_lived: 0,
        };
        let kinds =
            own.as_ref().map(|own| (own.as_str(), OWN_CRASHES_PER_SECOND)).into_iter().chain([("common", 1)]);
        let signatures = kinds.filter(|_| count > 0).map(crashes).collect();
        if let Some(vm) = state.vm_mut() {
            vm.sampled_at = now;
        }
        let rates = Rates { span, requests: 20 * count, started: 20 * count, ..Rates::default() };
        Ok(Sample { rates, signatures, sees_requests: true, ..Sample::default() })
    }

    /// Whether this release has a crash of its own here, or may have been blamed for another node's. Only for the promises.
    pub fn has_own_crash(&self, version: &ReleaseVersion) -> bool {
        let state = self.state.borrow();
        state.catalog.on(state.setup.host, version).crashes || state.has_had_foreign_crashes
    }
}
