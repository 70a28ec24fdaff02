//! Chooses how a node gets to another revision: hot, by overlap, with a hold, or by a plain restart.
//!
//! Plans, rollouts, rollbacks and repairs each describe what they know as a [`Situation`], and call [`choose`]. What
//! they do not know yet counts as favorable, so a later stage can only fall back.

use crate::driver::{Check, CheckResult, Method, RollbackStrategy};
use crate::ids::SettingsId;
use crate::spec::{AppSpec, MethodPolicy};
use crate::state::app::App;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Situation {
    pub vm: Vm,
    pub policy: MethodPolicy,
    /// Nothing rules out loading the change into the running VM.
    pub can_be_hot: bool,
    pub second_instance: SecondInstance,
    pub is_behind_proxy: bool,
}

/// What the node runs now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vm {
    NotInstalled,
    /// It responds, whether or not it is healthy.
    Usable,
    /// It is down, hung, crashing repeatedly, or was not started by relupd.
    Unusable,
}

/// Whether the next instance can start alongside the running one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecondInstance {
    /// The spec does not ask for it, or the settings do not allow it.
    NotAllowed,
    /// A check has found a risk, such as a data file that both would write.
    Unsafe,
    Allowed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    First,
    Hot,
    Overlap,
    /// A restart during which the proxy holds requests.
    Hold,
    Restart,
    /// The spec requires a hot upgrade, which is not possible.
    Refuse,
}

#[must_use]
pub fn choose(situation: &Situation) -> Choice {
    let Situation { vm, policy, can_be_hot, second_instance, is_behind_proxy } = *situation;
    if vm == Vm::NotInstalled {
        return Choice::First;
    }
    match policy {
        // The node tries to start a VM that is down, because it has no other way.
        MethodPolicy::Hot if can_be_hot => return Choice::Hot,
        MethodPolicy::Hot => return Choice::Refuse,
        MethodPolicy::Auto if can_be_hot && vm == Vm::Usable => return Choice::Hot,
        MethodPolicy::Auto | MethodPolicy::Restart => {}
    }
    let may_overlap = match second_instance {
        SecondInstance::NotAllowed => false,
        // A hold loses no request. Without the proxy a restart would, so the check itself refuses or warns.
        SecondInstance::Unsafe => !is_behind_proxy,
        SecondInstance::Allowed => true,
    };
    if may_overlap && vm == Vm::Usable {
        Choice::Overlap
    } else if is_behind_proxy {
        Choice::Hold
    } else {
        Choice::Restart
    }
}

impl Choice {
    /// The state stores a hold as a restart, and a refusal as the method that was required.
    #[must_use]
    pub const fn method(self) -> Method {
        match self {
            Self::First => Method::First,
            Self::Hot | Self::Refuse => Method::Hot,
            Self::Overlap => Method::Overlap,
            Self::Hold | Self::Restart => Method::Restart,
        }
    }

    /// The ways back, least disruptive first.
    #[must_use]
    pub fn rollback_strategies(self) -> Vec<RollbackStrategy> {
        match self {
            Self::First => vec![RollbackStrategy::Unplace],
            Self::Hot => vec![RollbackStrategy::RelupDown, RollbackStrategy::Restart],
            Self::Overlap => vec![RollbackStrategy::Overlap, RollbackStrategy::Restart],
            Self::Hold | Self::Restart | Self::Refuse => vec![RollbackStrategy::Restart],
        }
    }
}

impl Situation {
    /// A restart of a VM with the settings `from`, into `next`.
    #[must_use]
    pub fn of_restart(app: &App, from: Option<SettingsId>, next: &AppSpec) -> Self {
        let may_overlap = app.spec.upgrade.overlap.is_some()
            && app.against_any_overlap().is_none()
            && from.is_some_and(|from| app.against_overlap(from, next).is_none());
        Self {
            vm: if from.is_some() { Vm::Usable } else { Vm::NotInstalled },
            policy: MethodPolicy::Restart,
            can_be_hot: false,
            second_instance: if may_overlap { SecondInstance::Allowed } else { SecondInstance::NotAllowed },
            is_behind_proxy: next.is_behind_proxy(),
        }
    }

    /// A step for which a plan has chosen `planned`. `policy` is the rollout's, which a flag may have set.
    #[must_use]
    pub fn of_step(
        app: &App,
        policy: MethodPolicy,
        planned: Method,
        from: Option<SettingsId>,
        to: SettingsId,
    ) -> Self {
        let restart = Self::of_restart(app, from, &app.spec_with(to));
        match planned {
            Method::Hot if policy == MethodPolicy::Hot => Self { policy, can_be_hot: true, ..restart },
            Method::Hot => Self { policy: MethodPolicy::Auto, can_be_hot: true, ..restart },
            other => Self::of_rollback(other, restart.is_behind_proxy),
        }
    }

    /// Undoing an upgrade by this method. A rollback is never refused, and tries no method that was not checked.
    #[must_use]
    pub fn of_rollback(upgraded_by: Method, is_behind_proxy: bool) -> Self {
        let has_overlapped = upgraded_by == Method::Overlap;
        Self {
            vm: if upgraded_by == Method::First { Vm::NotInstalled } else { Vm::Usable },
            policy: MethodPolicy::Auto,
            can_be_hot: upgraded_by == Method::Hot,
            second_instance: if has_overlapped {
                SecondInstance::Allowed
            } else {
                SecondInstance::NotAllowed
            },
            is_behind_proxy,
        }
    }

    #[must_use]
    pub fn with_usable_vm(mut self, is_usable: bool) -> Self {
        if !is_usable && self.vm == Vm::Usable {
            self.vm = Vm::Unusable;
        }
        self
    }

    #[must_use]
    pub fn with_checks(mut self, checks: &[Check]) -> Self {
        if checks.iter().any(|check| matches!(check.result, CheckResult::NotHot { .. })) {
            self.can_be_hot = false;
        }
        if self.second_instance == SecondInstance::Allowed
            && checks.iter().any(|check| overlap_risk(check).is_some())
        {
            self.second_instance = SecondInstance::Unsafe;
        }
        self
    }

    /// Whether the checks of an overlap count: the node either overlaps, or holds requests because of them.
    #[must_use]
    pub fn depends_on_overlap_checks(&self) -> bool {
        self.second_instance != SecondInstance::NotAllowed
            && choose(&Self { second_instance: SecondInstance::Allowed, ..*self }) == Choice::Overlap
    }
}

/// What this check has against a second instance. A warning counts too, even if the spec has relaxed the check.
#[must_use]
pub fn overlap_risk(check: &Check) -> Option<&str> {
    match &check.result {
        CheckResult::Warning { reason } | CheckResult::Failed { reason, .. }
            if check.name.is_about_overlap() =>
        {
            Some(reason)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use MethodPolicy::{Auto, Hot, Restart};
    use SecondInstance::{Allowed, NotAllowed, Unsafe};
    use Vm::{NotInstalled, Unusable, Usable};

    #[test]
    fn each_situation_has_one_method() {
        // The columns are the VM, the policy, whether the change can be hot, the second instance, and the choices
        // with and without the proxy.
        let table = [
            (NotInstalled, Hot, false, Allowed, Choice::First, Choice::First),
            (Usable, Auto, true, Allowed, Choice::Hot, Choice::Hot),
            (Usable, Auto, true, Unsafe, Choice::Hot, Choice::Hot),
            (Usable, Auto, false, Allowed, Choice::Overlap, Choice::Overlap),
            (Usable, Auto, false, Unsafe, Choice::Hold, Choice::Overlap),
            (Usable, Auto, false, NotAllowed, Choice::Hold, Choice::Restart),
            (Usable, Restart, true, Allowed, Choice::Overlap, Choice::Overlap),
            (Usable, Restart, true, NotAllowed, Choice::Hold, Choice::Restart),
            (Usable, Hot, true, Allowed, Choice::Hot, Choice::Hot),
            (Usable, Hot, false, Allowed, Choice::Refuse, Choice::Refuse),
            (Unusable, Auto, true, Allowed, Choice::Hold, Choice::Restart),
            (Unusable, Auto, false, Unsafe, Choice::Hold, Choice::Restart),
            (Unusable, Restart, false, Allowed, Choice::Hold, Choice::Restart),
            (Unusable, Hot, false, Allowed, Choice::Refuse, Choice::Refuse),
        ];
        for (vm, policy, can_be_hot, second_instance, with_proxy, without_proxy) in table {
            for (is_behind_proxy, expected) in [(true, with_proxy), (false, without_proxy)] {
                let situation = Situation { vm, policy, can_be_hot, second_instance, is_behind_proxy };
                assert_eq!(choose(&situation), expected, "{situation:?}");
            }
        }
    }

    #[test]
    fn a_rollback_goes_back_the_way_it_came_if_the_vm_is_usable() {
        for (upgraded_by, is_usable, first) in [
            (Method::First, false, RollbackStrategy::Unplace),
            (Method::Hot, true, RollbackStrategy::RelupDown),
            (Method::Hot, false, RollbackStrategy::Restart),
            (Method::Overlap, true, RollbackStrategy::Overlap),
            (Method::Overlap, false, RollbackStrategy::Restart),
            (Method::Restart, true, RollbackStrategy::Restart),
        ] {
            let situation = Situation::of_rollback(upgraded_by, true).with_usable_vm(is_usable);
            assert_eq!(choose(&situation).rollback_strategies()[0], first, "{situation:?}");
        }
    }
}
