//! Which command a rollout belongs to. That decides how it treats failing and unreachable nodes, unless the spec does.

use super::purpose::Purpose;
use super::{Because, Plan, PlanStep};
use crate::checks::CheckId;
use crate::driver::Check;
use crate::format::FactOrText;
use crate::state::app::App;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutKind {
    /// `plan` with `rollout start`, or `app adopt`.
    Planned,
    Deploy,
    Restart,
    /// A restart of a single node.
    RestartOne,
    Rollback,
    CatchUp,
}

impl RolloutKind {
    #[must_use]
    pub fn of(purpose: &Purpose, brings_spec: bool, steps: &[PlanStep]) -> Self {
        let restarts = steps.first().is_some_and(|step| step.because == FactOrText::Fact(Because::Ordered));
        match purpose {
            Purpose::Rollback => Self::Rollback,
            Purpose::CatchUp => Self::CatchUp,
            Purpose::Roll if brings_spec => Self::Deploy,
            Purpose::Roll if restarts && steps.len() == 1 => Self::RestartOne,
            Purpose::Roll if restarts => Self::Restart,
            Purpose::Roll => Self::Planned,
        }
    }

    /// Whether operators use it to recover an unhealthy app, so that `already_unhealthy` never applies.
    #[must_use]
    pub const fn is_remedy(self) -> bool {
        matches!(self, Self::Rollback | Self::RestartOne)
    }

    /// Turns a failed package check into a warning in a rollback or a restart. They start what has run on the host before,
    /// whereas the spec may list a package for a later release.
    #[must_use]
    pub fn relax(self, check: Check) -> Check {
        let ran_before = matches!(self, Self::Rollback | Self::Restart | Self::RestartOne);
        if ran_before && check.name.id == Some(CheckId::Packages) {
            Check { result: check.result.into_warning(), ..check }
        } else {
            check
        }
    }

    /// Whether this rollout upgrades the app's failing nodes first. An app that an operator has stopped is down, but not
    /// failing.
    #[must_use]
    pub fn puts_failing_first(self, app: &App) -> bool {
        let is_open = self != Self::Planned && app.spec.upgrade.chosen_for_unhealthy().is_none();
        app.running && (self.is_remedy() || is_open)
    }
}

impl Plan {
    #[must_use]
    pub fn kind(&self) -> RolloutKind {
        RolloutKind::of(&self.purpose, self.proposal.is_some(), &self.steps)
    }
}
