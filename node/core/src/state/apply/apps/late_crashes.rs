//! Records the new crashes that nodes report after a deploy.

use crate::ids::{AppName, NodeId, RolloutId};
use crate::state::app::App;
use crate::state::app::late_crash::{CrashReport, RepeatedCrash};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::event::EventDetail;
use crate::state::migrate::rules::Change;
use crate::state::rollout::Rollout;
use crate::state::rollout::kind::RolloutKind;
use crate::state::{ClusterState, Outcome};
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;

/// Bounds the state, and the notifications that one release causes.
const MAX_PER_RELEASE: usize = 5;

const SHOWN_FOR: SignedDuration = SignedDuration::from_hours(24);

/// Background jobs may notice an outage before the first visitor does.
const ONSET_TOLERANCE: SignedDuration = SignedDuration::from_secs(30);

impl ClusterState {
    /// Whether this node's report would be recorded. Nodes propose no others.
    #[must_use]
    pub fn lacks_late_crash(&self, node: NodeId, app: &AppName, crash: &RepeatedCrash) -> bool {
        let is_news = |app: &App| {
            app.current.as_ref().is_some_and(|current| current.version == crash.version)
                && app.current_crashes().count() < MAX_PER_RELEASE
                && app.current_crashes().all(|known| known.crash.signature != crash.signature)
        };
        self.format.has(Change::LateCrashes)
            && self.present(node).is_ok()
            && self.apps.get(app).is_some_and(is_news)
    }

    pub(in crate::state) fn report_late_crash(
        &mut self,
        context: Context<'_>,
        node: NodeId,
        name: &AppName,
        crash: &RepeatedCrash,
    ) -> Outcome {
        let mut crash = RepeatedCrash::new(crash.version.clone(), &crash.signature, crash.count)
            .with_first_run_of(crash.first_run_of.as_deref());
        crash.since = self.rollout_since_deploy(name).filter(|_| crash.first_run_of.is_none());
        if self.lacks_late_crash(node, name, &crash)
            && let Some(app) = self.apps.get_mut(name)
        {
            app.forget_late_crashes();
            app.late_crashes.push(CrashReport {
                crash: crash.clone(),
                node,
                at: context.at,
                in_outage: false,
            });
            app.mark_crashes_in_outage();
            let current = app.current.clone();
            let commit = current.and_then(|current| self.commit_of(&current).cloned()).map(Box::new);
            let about = About { app: Some(name), node: Some(node), rollout: None };
            self.add_event(context, about, EventDetail::LateCrash { crash, commit });
        }
        DONE
    }

    /// The app's last rollout that brought other code or settings, unless that was the deploy of its current revision.
    fn rollout_since_deploy(&self, name: &AppName) -> Option<RolloutId> {
        let is_candidate = |rollout: &&Arc<Rollout>| {
            let keeps_code = matches!(
                rollout.plan.kind(),
                RolloutKind::CatchUp | RolloutKind::Restart | RolloutKind::RestartOne
            );
            rollout.plan.app == *name && rollout.has_begun() && !keeps_code
        };
        let last = self.rollouts.values().rfind(is_candidate)?;
        let brings_revision = matches!(last.plan.kind(), RolloutKind::Deploy | RolloutKind::Planned);
        let is_committed = self.apps.get(name)?.current.as_ref() == Some(&last.plan.to);
        (last.watches_peers && !(brings_revision && is_committed)).then_some(last.id)
    }
}

impl App {
    /// The crashes of the committed release that were reported within the last day.
    pub fn recent_crashes(&self, now: Timestamp) -> impl Iterator<Item = &CrashReport> {
        self.current_crashes().filter(move |report| now.duration_since(report.at) < SHOWN_FOR)
    }

    /// The crashes of the committed release that were reported around the start of a failure, or later.
    pub(crate) fn crashes_since(&self, onset: Timestamp) -> impl Iterator<Item = &CrashReport> {
        self.current_crashes().filter(move |report| onset.duration_since(report.at) <= ONSET_TOLERANCE)
    }

    fn current_crashes(&self) -> impl Iterator<Item = &CrashReport> {
        let current = self.current.as_ref().map(|current| &current.version);
        self.late_crashes.iter().filter(move |report| Some(&report.crash.version) == current)
    }

    /// A crash is often reported before the failure that it belongs to has lasted long enough to be recorded.
    pub(in crate::state) fn mark_crashes_in_outage(&mut self) {
        let Some(failure) = self.site_failure.as_ref().filter(|failure| failure.is_external()) else {
            return;
        };
        for report in &mut self.late_crashes {
            report.in_outage |= failure.since.duration_since(report.at) <= ONSET_TOLERANCE;
        }
    }

    /// Drops the crashes of other releases than the committed one.
    pub(in crate::state) fn forget_late_crashes(&mut self) {
        self.late_crashes = self.current_crashes().cloned().collect();
    }
}
