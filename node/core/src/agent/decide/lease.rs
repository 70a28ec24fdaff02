//! Adapts the actions of a host to the lease of an app with `instances = 1`.

use super::input::{Input, wait};
use crate::agent::action::{Action, Attempt, WaitingFor};
use crate::state::command::Report;

/// Delays what the launcher would refuse, and does not blame a release for a VM that its guard has stopped.
pub(super) fn restrain(input: &Input<'_>, action: Action) -> Action {
    match action {
        Action::Effect(effect) if input.lacks_lease && effect.may_start() => wait(WaitingFor::Lease),
        Action::Attempt(Attempt::Report { generation, report: Report::Failed { failure } })
            if input.memory.has_lacked_lease =>
        {
            let failure = failure.caused_by_host(
                "the instance was stopped because its host could not renew the lease".to_owned(),
            );
            Attempt::Report { generation, report: Report::Failed { failure } }.into()
        }
        action => action,
    }
}
