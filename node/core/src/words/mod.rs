//! Human-readable text for the values in the state, the log and the decisions. It is safe to reword. The
//! caller provides the node names.

mod alert;
mod controls;
mod derived;
mod event;
mod failure;
mod finding;
mod incident;
mod late_crash;
pub(crate) mod names;
mod observed;
mod peers;
mod rejection;
mod rollout;
mod safe_point;
mod schedule;
mod site;
mod stale_state;

pub use controls::{is_display_control, without_colours};
pub use derived::{AWAITING_RAISE, DerivedValue, WITHOUT_DATA, derived_changes, derived_values, task_mode};
pub use event::{commit, event, rotation_step, task_end};
pub use failure::{actor, failure, old_instance, seen, torn};
pub use finding::{crash_site, finding};
pub use late_crash::late_crash_note;
pub use observed::{exercise, observed};
pub use peers::{Advice, RESTORE_INSTANCES, advice, harm, shortfall};
pub use rejection::rejection;
pub use rollout::{
    because, halt_reason, left_out, refusal, refusal_remedy, unresolved, unresolved_remedy, waiting,
};
pub use safe_point::safe_point;
pub use schedule::{run_failure, schedule_obstacle, schedule_trouble};
pub use site::{LOST_CONNECTION, site_failure};
pub use stale_state::stale_state;

use crate::ids::NodeId;
use crate::state::ClusterState;
pub use incident::{failing, still_failing};
pub use names::{Ids, Names, whole_seconds};
use std::fmt::{self, Display};

impl Names for ClusterState {
    fn of(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.name.clone())
    }
}

/// Implements `Display` with a function from this module, using node ids instead of names.
macro_rules! displayed_with_ids {
    ($($type:ty => $words:path),* $(,)?) => {
        $(impl Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", $words(self, &Ids))
            }
        })*
    };
}
displayed_with_ids! {
    crate::state::rejection::Rejection => rejection,
    crate::state::rollout::HaltReason => halt_reason,
    crate::rollout::Waiting => waiting,
}
