//! Draws the circumstances of planned rollouts: a changed spec, a verdict that changes, an unhealthy
//! or dead host, and a freeze. Each needs a plan and a fault at the right moment, which random faults rarely produce.

use super::entry::{ScheduleEntry, draw_host, seconds};
use crate::chores::Chore;
use crate::deploys::{Deploy, SpecEdit};
use crate::genesis::{self, Shape, VERSIONS};
use crate::host::{HostFault, VALUES};
use crate::intervention::{Intervention, OperatorOrder, RolloutMoment, Trigger};
use crate::random::Random;
use relupd_core::ids::AppName;
use relupd_core::rollout::plan::Goal;
use relupd_core::spec::{GateAction, MethodPolicy};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// One of the schedule's rollouts, and the entries that it adds.
struct Planned<'a> {
    at: Duration,
    app: AppName,
    goal: Goal,
    start_after: Duration,
    shape: &'a Shape,
    random: &'a mut Random,
    added: &'a mut Vec<ScheduleEntry>,
}

pub(super) fn vary_rollouts(
    seed: u64,
    shape: &Shape,
    faults_end_at: Duration,
    entries: &mut Vec<ScheduleEntry>,
) {
    let (mut random, mut added) = (Random::new(seed, "deploys"), Vec::new());
    for entry in entries.iter_mut() {
        if let Intervention::Order(OperatorOrder::Roll { app, goal, start_after }) =
            entry.intervention.clone()
        {
            let (random, added) = (&mut random, &mut added);
            *entry = Planned { at: entry.at, app, goal, start_after, shape, random, added }.vary();
            // The run may end once all faults have, so no plan is made later.
            entry.at = entry.at.min(faults_end_at);
        }
    }
    entries.extend(added.into_iter().filter(|entry| entry.at < faults_end_at));
}

impl Planned<'_> {
    /// Returns the entry that replaces the original one.
    fn vary(mut self) -> ScheduleEntry {
        let deploy = match self.random.below(100) {
            0..=19 => Some(self.changed_spec()),
            20..=44 => self.changed_verdict(),
            45..=57 => Some(self.unhealthy_host()),
            58..=71 => Some(self.dead_host()),
            _ => None,
        };
        if self.random.chance(150) {
            self.freeze();
        }
        let Self { at, app, goal, start_after, .. } = self;
        let order = match deploy.filter(|_| matches!(goal, Goal::Version(_))) {
            Some(deploy) => OperatorOrder::Deploy { app, goal, start_after, deploy },
            None => OperatorOrder::Roll { app, goal, start_after },
        };
        ScheduleEntry { at, intervention: Intervention::Order(order) }
    }

    fn changed_spec(&mut self) -> Deploy {
        let edit = match self.random.below(9) {
            0 | 1 => SpecEdit::Variable(self.random.below(VALUES)),
            2 => SpecEdit::CrashGate(GateAction::Warn),
            3 => SpecEdit::CrashGate(GateAction::Ignore),
            4 | 5 => SpecEdit::LongerRevertDeadline,
            _ => SpecEdit::Site {
                domain: self.random.below(2),
                allow: self.random.chance(600).then(|| self.random.below(2)),
            },
        };
        if self.random.chance(150) {
            // Another operator applies a spec while the plan waits.
            self.start_after = 5 * SECOND;
            let value = self.random.below(VALUES);
            self.order(self.at + 2 * SECOND, OperatorOrder::Configure { app: self.app.clone(), value });
        }
        let method = self.random.chance(200).then_some(MethodPolicy::Restart);
        Deploy { edit: Some(edit), method, is_declined: self.random.chance(150) }
    }

    /// The plan has a derived relup, but a VM cannot take it when it prepares, or just before the load.
    fn changed_verdict(&mut self) -> Option<Deploy> {
        let Goal::Version(version) = &self.goal else { return None };
        let index = VERSIONS.iter().position(|text| genesis::version(text) == *version)?;
        let attach = OperatorOrder::Chore { app: self.app.clone(), chore: Chore::AttachRelup(index) };
        self.order(self.at - SECOND, attach);
        let fault = self.host_fault(HostFault::NeedsRestart);
        let moment = if self.random.chance(300) { RolloutMoment::Preparing } else { RolloutMoment::Assigned };
        self.add(self.at, on(moment, fault));
        Some(match self.random.chance(500) {
            true => Deploy { method: Some(MethodPolicy::Hot), ..Deploy::default() },
            false => Deploy { edit: Some(SpecEdit::Method(MethodPolicy::Auto)), ..Deploy::default() },
        })
    }

    /// A restart cures the app, and a hot upgrade does not.
    fn unhealthy_host(&mut self) -> Deploy {
        let fault = self.host_fault(HostFault::Unhealthy);
        self.add(self.at, fault);
        // Three rounds of health checks take up to 15 s.
        self.at += 16 * SECOND;
        self.with_refusals()
    }

    /// The host dies before the plan is made, or while the nodes prepare.
    fn dead_host(&mut self) -> Deploy {
        let (host, down) = (draw_host(self.random, self.shape), seconds(self.random, 25, 70));
        let cut = Intervention::PowerCut { host, down };
        match self.random.chance(300) {
            true => self.add(self.at - 2 * SECOND, cut),
            false => self.add(self.at, on(RolloutMoment::Preparing, cut)),
        }
        self.with_refusals()
    }

    fn with_refusals(&mut self) -> Deploy {
        let edit = match self.random.below(10) {
            0 => None,
            1 | 2 => Some(SpecEdit::Refusals { are_explicit: true }),
            _ => Some(SpecEdit::Refusals { are_explicit: false }),
        };
        Deploy { edit, ..Deploy::default() }
    }

    /// The freeze begins before the rollout or during it.
    fn freeze(&mut self) {
        let (app, goal) = (self.app.clone(), self.goal.clone());
        let roll = |goal| OperatorOrder::Roll { app: app.clone(), goal, start_after: Duration::ZERO };
        let freeze = |on| OperatorOrder::Freeze { app: app.clone(), on };
        if self.random.chance(450) {
            let end = self.at + seconds(self.random, 3, 10);
            self.order(self.at - SECOND, freeze(true));
            if self.random.chance(300) {
                self.order(
                    self.at + 2 * SECOND,
                    OperatorOrder::Chore { app: app.clone(), chore: Chore::Override },
                );
            }
            self.order(end, freeze(false));
            self.order(end + SECOND, roll(goal));
        } else {
            // By then most rollouts have ended, and the nodes that they skipped catch up.
            let end = self.at + seconds(self.random, 60, 100);
            self.order(self.at + 2 * SECOND, freeze(true));
            self.order(end - 2 * SECOND, roll(Goal::PREVIOUS));
            self.order(end, freeze(false));
        }
    }

    fn host_fault(&mut self, fault: HostFault) -> Intervention {
        Intervention::HostFault { host: draw_host(self.random, self.shape), app: self.app.clone(), fault }
    }

    fn order(&mut self, at: Duration, order: OperatorOrder) {
        self.add(at, Intervention::Order(order));
    }

    fn add(&mut self, at: Duration, intervention: Intervention) {
        self.added.push(ScheduleEntry { at, intervention });
    }
}

fn on(moment: RolloutMoment, intervention: Intervention) -> Intervention {
    Intervention::Triggered(Box::new(Trigger { moment, after: Duration::ZERO, intervention }))
}
