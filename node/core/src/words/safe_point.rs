//! Tells the operator beforehand what a load at a safe point may cost.

use crate::method::{Choice, Situation, choose};
use crate::route::HOLD_FOR_LOAD;
use crate::spec::AppSpec;

#[must_use]
pub fn safe_point(spec: &AppSpec, situation: Situation) -> String {
    let fallback = match choose(&Situation { can_be_hot: false, ..situation }) {
        Choice::Refuse => "the rollout fails without loading the code",
        Choice::Hold => "the app restarts with requests held, and loses its state",
        Choice::Overlap => "a new instance takes over, and the app loses its state",
        Choice::Restart | Choice::First | Choice::Hot => {
            "the app restarts, which drops its requests and its state"
        }
    };
    format!(
        "new requests may wait up to {HOLD_FOR_LOAD:?} for open ones to finish; if a job stays in the changed code for {:?}, \
         {fallback}",
        spec.upgrade.safe_point_patience()
    )
}
