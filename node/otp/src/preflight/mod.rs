//! All preflight checks of an Erlang release. `checker.rs` runs them, and the other files hold one group each.
//! The checks for all drivers are in [`relupd_host::driver::checks`].

pub(crate) mod checker;
pub mod data;
mod dry_run;
pub(crate) mod evaluation;
mod exposure;
pub(crate) mod files;
pub(crate) mod host;
pub mod hot;
mod listen;
pub(crate) mod overlap;
pub mod own_port;
pub mod proxy;
mod skipped_call;
pub(crate) mod start;
mod state;
pub(crate) mod tls;

use relupd_core::spec::ResolvedSpec;
use relupd_host::driver::backend::PlannedTransition;

const WHAT: &str = "preflight";

#[derive(Clone, Copy, Debug)]
pub(crate) enum CheckedFor<'a> {
    /// A rollout is preparing this node.
    Rollout,
    /// A plan is being created, so the checks must not change anything.
    Plan(&'a PlannedTransition),
}

impl<'a> CheckedFor<'a> {
    /// The spec that a plan brings. The driver is opened with it only when the rollout starts.
    fn spec(self) -> Option<&'a ResolvedSpec> {
        self.plan()?.spec.as_deref()
    }

    const fn plan(self) -> Option<&'a PlannedTransition> {
        match self {
            Self::Rollout => None,
            Self::Plan(planned) => Some(planned),
        }
    }
}
