//! Records when a site starts to fail, and when it has recovered.

use crate::ids::AppName;
use crate::state::app::site::SiteFailure;
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::{ClusterState, Outcome};
use std::sync::Arc;

impl ClusterState {
    /// A repeated command changes nothing, as a new leader may send one.
    pub(in crate::state) fn set_site_failure(
        &mut self,
        context: Context<'_>,
        name: &AppName,
        failure: Option<&SiteFailure>,
    ) -> Outcome {
        let Some(app) = self.apps.get_mut(name) else { return DONE };
        let event = match (&app.site_failure, failure) {
            (None, Some(failure)) => EventDetail::SiteFailing(Box::new(failure.clone())),
            (Some(failure), None) => EventDetail::SiteRecovered { failing_since: failure.since },
            (None, None) | (Some(_), Some(_)) => return DONE,
        };
        app.site_failure = failure.cloned().map(Arc::new);
        app.mark_crashes_in_outage();
        self.add_event(context, About::app(name), event);
        DONE
    }
}
