//! Judges a site by the responses that its visitors get. Each host counts them, and the leader adds them up.

mod history;
mod responses;
mod survey;

pub use history::{HostHistory, KEPT_MINUTES, Minute, PERIOD, ProcessUsage, RecentResponses};
pub use responses::{Responses, Tally};
pub use survey::SiteSurvey;
