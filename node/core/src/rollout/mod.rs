//! Decides the next step of a rollout and explains what it is waiting for. Has no side effects: time, contact and
//! health are arguments, and decisions take effect only once they are proposed and applied.

pub mod arrange;
pub(crate) mod assessment;
mod back;
mod failing;
mod forward;
pub mod gap;
mod peers;
pub mod plan;
mod prepare;
mod quorum;
pub mod reconciler;
mod recovery;
mod relups;
pub mod secrets;
mod spread;
pub(crate) mod stale_state;
mod tasks;
mod unreachable;

use crate::state::rollout::Phase;
pub use assessment::{Assessment, UNREACHABLE_AFTER, View, Waiting};

pub fn step(view: &View<'_>) -> Assessment {
    match &view.rollout.phase {
        Phase::Preparing => prepare::step(view),
        Phase::Rolling => forward::roll(view),
        Phase::Committing { decided: false } => forward::drain(view),
        Phase::Committing { decided: true } => forward::commit(view),
        Phase::Halted { reason } => back::after_halt(view, reason),
        Phase::Reverting { .. } => back::revert(view),
        Phase::NeedsOperator { .. } => back::late_reverts(view),
        Phase::Completed | Phase::Refused { .. } | Phase::Reverted { .. } | Phase::Held { .. } => {
            Assessment::default()
        }
    }
}
