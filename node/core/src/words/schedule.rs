//! Text for the runs and the troubles of schedules.

use crate::message::escaped;
use crate::state::app::schedule::{Firing, Obstacle, Trouble};
use crate::state::rollout::task::TaskEnd;
use jiff::Timestamp;

/// Describes a trouble of the app's schedule with this name.
#[must_use]
pub fn schedule_trouble(app: &str, name: &str, trouble: &Trouble) -> String {
    let what = match trouble {
        Trouble::Failed { reason } => format!("has failed: {}", escaped(reason)),
        Trouble::Lost => {
            "has lost a run: it is unknown whether that finished, and it is not repeated".to_owned()
        }
        Trouble::Overdue { due, obstacle } => {
            format!("was due at {}, but could not start: {}", time(*due), schedule_obstacle(*obstacle))
        }
        Trouble::Missed(Firing { first, due }) if first == due => {
            format!("has missed {}, and was started late", time(*due))
        }
        Trouble::Missed(Firing { first, due }) => {
            format!(
                "has missed its times from {} to {}, and was started once for all of them",
                time(*first),
                time(*due)
            )
        }
        Trouble::ClockBehind { until } => format!(
            "does not fire until after {}, because the leader's clock has shown that time already",
            time(*until)
        ),
        Trouble::UnknownZone => "cannot fire, because the leader's host lacks its time zone".to_owned(),
    };
    format!("schedule {name} of app {app} {what}")
}

#[must_use]
pub const fn schedule_obstacle(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::NoHost => "no host in service has a healthy instance with the committed revision",
        Obstacle::PreviousRun => "its previous run has not ended",
    }
}

/// Why a run did not succeed. Empty if it did.
#[must_use]
pub fn run_failure(end: &TaskEnd) -> String {
    match end {
        TaskEnd::Done => String::new(),
        TaskEnd::Failed { reason } => reason.clone(),
        TaskEnd::Unknown | TaskEnd::NodeRemoved => "it is unknown whether it finished".to_owned(),
        TaskEnd::NotBegun | TaskEnd::ToRepeat => "its schedule was removed before it started".to_owned(),
    }
}

fn time(time: Timestamp) -> String {
    time.strftime("%F %R UTC").to_string()
}
