//! Feeds the daemon's own [`Monitor`] with the samples of a simulated VM. Only a node of a clustered app asks its
//! peers. The others are judged by their own past.

use crate::daemon::context::Context;
use crate::host::SimulatedApp;
use crate::promises::GateEvidence;
use jiff::Timestamp;
use relupd_core::clock::Monotonic;
use relupd_core::gates::{Activity, Judgement, Monitor};
use relupd_core::ids::AppName;
use std::sync::Arc;
use std::time::Duration;

/// The daemon samples more often, which would only slow the simulation down.
const SAMPLE_EVERY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Gates {
    pub(super) monitor: Monitor,
    pub(super) evidence: GateEvidence,
    pub(super) judgement: Option<Arc<Judgement>>,
    /// The time of the next sample, during a rollout.
    pub(super) due: Option<Monotonic>,
}

impl Gates {
    pub(super) fn switch(&mut self, next: Activity, app: &AppName, context: &mut Context<'_>) {
        if *self.monitor.activity() == next {
            return;
        }
        if self.monitor.samples_before(&next) {
            self.sample(app, context);
        }
        self.due =
            matches!(next, Activity::Trial(_) | Activity::Exposed(..)).then(|| context.now + SAMPLE_EVERY);
        self.evidence.switch(&next);
        self.monitor.switch(next, context.now);
    }

    /// Returns whether there is a new judgement.
    pub(super) fn step(&mut self, app: &AppName, context: &mut Context<'_>) -> bool {
        let now = context.now;
        if self.due.is_none_or(|due| now < due) {
            return false;
        }
        self.due = Some(now + SAMPLE_EVERY);
        self.sample(app, context);
        let surroundings = context.app(app).map(SimulatedApp::surroundings).unwrap_or_default();
        self.evidence.hear(&surroundings.known_kinds);
        self.monitor.hear(surroundings.baselines, now);
        let Some(judgement) = self.monitor.judge(now) else { return false };
        self.judgement = Some(Arc::new(judgement));
        true
    }

    fn sample(&mut self, app: &AppName, context: &mut Context<'_>) {
        if let Some(sample) = context.apps.get_mut(app).map(|app| app.sample(context.at)) {
            if let Ok(sample) = &sample {
                self.evidence.add(sample);
            }
            self.monitor.record(sample.as_ref().map_err(|reason| *reason), Timestamp::UNIX_EPOCH);
        }
    }
}
