//! Collects the reasons for a restart. An upgrade without one is hot.

use super::evidence::Remaining;
use super::inputs::Inputs;
use super::inspection::Inspection;
use super::{conflicts, kept_state, missed_startup, summary};
use crate::relup::Changes;
use relupd_release::verdict::{Accepted, Reason, RestartCause, UpgradeVerdict};
use std::collections::BTreeSet;

/// The verdict on these changes. `vm` is `None` if no VM was inspected.
#[must_use]
pub fn verdict_on(changes: &Changes, vm: Option<&Inspection>, accepted: &Accepted) -> UpgradeVerdict {
    let Some(vm) = vm else {
        return decide(Inputs { changes, vm: &Inspection::default(), is_inspected: false, accepted });
    };
    let judge = |Remaining { changes, vm, checks, .. }: &Remaining| UpgradeVerdict {
        checks: checks.clone(),
        ..decide(Inputs { changes, vm, is_inspected: true, accepted })
    };
    let remaining = Remaining::after_boot(changes, vm, accepted);
    let verdict = judge(&remaining);
    // A verdict that relies on the flags can still turn into a restart, so they are only used to avoid one, or to spare a job.
    let is_enough = verdict.is_hot() && vm.jobs.is_empty();
    let Some(remaining) = remaining.with_flags().filter(|_| !is_enough) else { return verdict };
    let mut verdict = judge(&remaining);
    if changes.is_unused(&remaining.unrun) {
        verdict.summary.push("no changed function has run".to_owned());
    }
    verdict.needs_safe_point = changes.work_before_load(accepted, &remaining.unrun).is_some();
    UpgradeVerdict { unrun: remaining.unrun, ..verdict }
}

fn decide(inputs: Inputs<'_>) -> UpgradeVerdict {
    let Inputs { changes, accepted, .. } = inputs;
    let only_rebuilt =
        changes.loads.iter().filter(|load| load.is_rebuilt).map(|load| load.module.clone()).collect();
    let state = kept_state::find(inputs);

    let mut reasons = conflicts_with(inputs, &only_rebuilt);
    if reasons.is_empty() {
        reasons = to_reasons(kept_state::missed_by_late_startup_work(inputs));
    }
    // `--hot` overrides these, so they are given only if nothing else rules a hot upgrade out.
    if reasons.is_empty() && accepted.refuses_state && !changes.is_shipped {
        reasons = to_reasons(
            state.as_ref().map_or(vec![RestartCause::UnknownHolders], |state| state.causes.clone()),
        );
    }

    for reason in &mut reasons {
        if let RestartCause::Startup { module, is_restartable: names_child, .. }
        | RestartCause::Stateful { module, is_process: names_child, .. } = &mut reason.cause
        {
            *names_child &= inputs.has_child(module);
        }
    }
    let accepting_modules = state.as_ref().map(|state| state.accepting_modules(accepted)).unwrap_or_default();
    let holders = state.map(|state| state.holders);
    let unknown_children = summary::unknown_children(inputs);
    // What could not be searched does not matter if nothing can keep anything.
    let is_stateless = inputs.is_inspected && holders.as_ref().is_some_and(|holders| holders.kept.is_empty());
    UpgradeVerdict {
        reasons: distinct(reasons),
        holders,
        warnings: distinct(changes.warnings.clone()),
        is_shipped: changes.is_shipped,
        needs_safe_point: changes.work(accepted).is_some(),
        summary: summary::of_hot_upgrade(inputs),
        not_inspected: if is_stateless { unknown_children.clone() } else { summary::not_inspected(inputs) },
        unknown_children,
        accepting_modules,
        kept: only_rebuilt,
        unrun: BTreeSet::new(),
        checks: BTreeSet::new(),
    }
}

/// The verdict on a VM that cannot be inspected because of `cause`.
#[must_use]
pub fn verdict_without_vm(changes: &Changes, cause: RestartCause, accepted: &Accepted) -> UpgradeVerdict {
    let mut verdict = verdict_on(changes, None, accepted);
    verdict.reasons.retain(|reason| changes.restart.contains(reason));
    verdict.reasons.insert(0, cause.into());
    verdict
}

/// The reasons that no `--hot` overrides, the most specific first.
fn conflicts_with(inputs: Inputs<'_>, only_rebuilt: &BTreeSet<String>) -> Vec<Reason> {
    let Inputs { changes, accepted, .. } = inputs;
    let is_accepted = |reason: &Reason| reason.module.as_ref().is_some_and(|module| accepted.is_safe(module));
    let mut reasons = Vec::from_iter(changes.restart.iter().filter(|reason| !is_accepted(reason)).cloned());
    reasons.extend(to_reasons(conflicts::declared_shapes(inputs)));
    reasons.extend(to_reasons(missed_startup::find(inputs)));
    reasons.extend(to_reasons(conflicts::outdated_values(inputs)));
    reasons.extend(to_reasons(conflicts::unconvertible_processes(inputs)));
    reasons.extend(to_reasons(conflicts::code_in_use(inputs, only_rebuilt)));
    reasons
}

fn to_reasons(causes: Vec<RestartCause>) -> Vec<Reason> {
    causes.into_iter().map(Reason::from).collect()
}

/// A user should not read the same sentence twice.
fn distinct(mut reasons: Vec<Reason>) -> Vec<Reason> {
    let mut listed = BTreeSet::new();
    reasons.retain(|reason| listed.insert(reason.description.clone()));
    reasons
}
