//! Decides which holders outlive a hot upgrade.

use super::inputs::Inputs;
use crate::holders::{Candidate, Place};
use relupd_release::function::source_name;
use relupd_release::verdict::{Accepted, Holders, RestartCause, StartupSubject};
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct KeptState {
    pub(super) holders: Holders,
    /// One cause for each holder that is neither converted nor accepted.
    pub(super) causes: Vec<RestartCause>,
    /// The modules that feed those of them which the VM cannot look for, as the source names them.
    pub(super) feeding_unknown_places: BTreeSet<String>,
}

/// Finds the holders that outlive the upgrade. `None` if the relup lists no candidates, or the VM has not looked for them.
pub(super) fn find(inputs: Inputs<'_>) -> Option<KeptState> {
    let Inputs { changes, vm, accepted, .. } = inputs;
    if inputs.is_inspected && vm.holders.is_none() {
        return None;
    }
    let remounts = changes.remounts(accepted);
    let mut state = KeptState::default();
    for candidate in changes.holders.as_ref()? {
        let count = count_in_vm(inputs, &candidate.place);
        if !outlives_the_upgrade(candidate, count, &remounts) {
            continue;
        }
        let holder = candidate.describe(count);
        // The VM cannot tell whether such a holder belongs to a child in `restart_children`, so the plan names it.
        let has_restarted_writer =
            matches!(candidate.place, Place::Other(_)) && vm.restarted.contains(&candidate.module);
        if is_converted(inputs, candidate) {
            add_once(&mut state.holders.converted, source_name(&candidate.module));
        } else if has_restarted_writer || changes.is_accepted(candidate, accepted) {
            add_once(&mut state.holders.accepted, &holder);
        } else {
            add_once(&mut state.holders.kept, &holder);
            if matches!(candidate.place, Place::Other(_)) {
                state.feeding_unknown_places.insert(source_name(&candidate.module).to_owned());
            }
            state.causes.push(RestartCause::Stateful {
                holder,
                module: candidate.module.clone(),
                is_process: matches!(candidate.place, Place::Server(_) | Place::Running(_)),
                is_work: matches!(candidate.place, Place::Running(_)) && candidate.loops.is_empty(),
                path: candidate.path.clone(),
            });
        }
    }
    Some(state)
}

impl KeptState {
    /// The spec's `safe_modules`, with those added that accept the holders which the VM cannot look for. It is empty if there
    /// are no such holders.
    pub(super) fn accepting_modules(&self, accepted: &Accepted) -> BTreeSet<String> {
        if self.feeding_unknown_places.is_empty() {
            return BTreeSet::new();
        }
        &accepted.safe_modules | &self.feeding_unknown_places
    }
}

/// How many holders the VM has in this place. `None` if no VM was asked.
fn count_in_vm(Inputs { vm, .. }: Inputs<'_>, place: &Place) -> Option<u64> {
    let found = vm.holders.as_ref()?;
    let count = match place {
        Place::Server(module) => vm.processes.get(module),
        _ => found.iter().find(|(existing, _)| existing == place).map(|(_, count)| count),
    };
    Some(count.copied().unwrap_or(0))
}

fn outlives_the_upgrade(candidate: &Candidate, count: Option<u64>, remounts: &BTreeSet<String>) -> bool {
    match &candidate.place {
        Place::Other(_) => true,
        Place::Connections(module) if remounts.contains(module) => false,
        // Without a VM to ask, only a loop is assumed to be running. Otherwise every function of a request would count.
        Place::Running(_) if count.is_none() => !candidate.loops.is_empty(),
        _ => count != Some(0),
    }
}

fn is_converted(inputs: Inputs<'_>, candidate: &Candidate) -> bool {
    matches!(&candidate.place, Place::Server(module) | Place::Running(module) if inputs.changes.conversions.contains(module))
}

/// The start-up work that leads to changed code, and was still waiting when the record of the boot ended.
pub(super) fn missed_by_late_startup_work(inputs: Inputs<'_>) -> Vec<RestartCause> {
    let Inputs { changes, vm, accepted, .. } = inputs;
    let Some(record) = &vm.boot else { return Vec::new() };
    let mut causes = Vec::new();
    for candidate in changes.holders.iter().flatten() {
        let module = &candidate.module;
        let was_waiting = !candidate.finite.is_empty() && record.waiting.contains(module);
        if !was_waiting
            || changes.is_accepted(candidate, accepted)
            || is_converted(inputs, candidate)
            || vm.restarted.contains(module)
        {
            continue;
        }
        let changed = candidate.path.first().map_or("code", String::as_str);
        causes.push(RestartCause::Startup {
            change: format!(
                "{changed} changed, and {} may have called it while it started",
                source_name(module)
            ),
            module: module.clone(),
            changed: module.clone(),
            is_restartable: true,
            path: candidate.path.iter().rev().cloned().collect(),
            subject: StartupSubject::Code,
        });
    }
    causes
}

fn add_once(all: &mut Vec<String>, holder: &str) {
    if !all.iter().any(|one| one == holder) {
        all.push(holder.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use crate::holders::{Candidate, Place};
    use crate::{Changes, Inspection, verdict_on};
    use relupd_release::verdict::Accepted;

    fn verdict(has_candidates: bool, tables: Option<&[&str]>, refuses_state: bool) -> String {
        let table = |name: &str| Place::Table(name.to_owned());
        let candidate = Candidate::new(table("prices"), "shop_cache", vec!["shop_tax:rate/0".to_owned()]);
        let holders = if has_candidates { Some(vec![candidate]) } else { None };
        let changes = Changes { holders, ..Changes::default() };
        let seen = Inspection {
            holders: tables.map(|names| names.iter().map(|name| (table(name), 1)).collect()),
            opaque: [("shop_http".to_owned(), 1)].into(),
            ..Inspection::default()
        };
        verdict_on(&changes, Some(&seen), &Accepted { refuses_state, ..Accepted::default() }).to_string()
    }

    #[test]
    fn only_a_holder_that_exists_keeps_state() {
        assert_eq!(verdict(true, Some(&[]), true), "hot: 0 modules");
        assert_eq!(
            verdict(true, Some(&["prices"]), false),
            "hot: 0 modules; keeps state: ETS table prices; not inspected: 1 process in shop_http"
        );
        assert_eq!(
            verdict(true, Some(&["prices"]), true),
            "restart: ETS table prices may keep what the old code made (shop_tax:rate/0); a deploy with --hot would keep that state"
        );
    }

    #[test]
    fn an_older_relup_or_vm_gets_no_promise() {
        for has_candidates in [false, true] {
            assert!(verdict(has_candidates, None, false).contains("not inspected: the holders"));
            assert!(verdict(has_candidates, None, true).starts_with("restart: "));
        }
    }
}
