//! What a node does in a rollout after each event, from which clients draw a timeline.

use relupd_core::format::FactOrText;
use relupd_core::state::app::Order;
use relupd_core::state::event::{Answer, Event, EventDetail};
use relupd_core::state::rollout::Stage;
use relupd_core::state::rollout::task::TaskEnd;
use relupd_proto::api::v1::Activity;

pub(super) const fn of(event: &Event) -> Activity {
    let FactOrText::Fact(what) = &event.what else { return Activity::Unspecified };
    match what {
        EventDetail::Ordered { order: Order::Prepare } => Activity::Prepare,
        EventDetail::Ordered { order: Order::Upgrade } => Activity::Install,
        EventDetail::Ordered { order: Order::Drain | Order::Commit } => Activity::Commit,
        EventDetail::Ordered { order: Order::Revert } => Activity::Rollback,
        EventDetail::TaskOrdered { .. } => Activity::Task,
        EventDetail::TaskEnded { end: TaskEnd::Done, .. } => Activity::Wait,
        EventDetail::TaskEnded { .. } => Activity::Failed,
        EventDetail::LeftOut { .. } => Activity::Done,
        EventDetail::Answered { answer } => match answer {
            Answer::Stage { stage: Stage::Baking } => Activity::Bake,
            Answer::Stage { .. } => Activity::Install,
            Answer::Prepared { .. } | Answer::Healthy | Answer::ReadyToCommit => Activity::Wait,
            Answer::PrepareFailed | Answer::Failed { .. } | Answer::RevertFailed => Activity::Failed,
            Answer::Committed | Answer::Reverted { .. } => Activity::Done,
            Answer::CannotFetch { .. } | Answer::Fetched | Answer::AskedTurn => Activity::Unspecified,
        },
        _ => Activity::Unspecified,
    }
}
