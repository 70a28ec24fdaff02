//! Sets aside the suspicions that a VM can disprove, with the record of its boot and the flags of its functions.

use super::inspection::{BootRecord, Inspection};
use crate::holders::{Candidate, Cause, Place};
use crate::relup::Changes;
use crate::rules::shapes::Shape;
use crate::rules::startup::{BootChange, BootFact, Users};
use relupd_release::function::FunctionId;
use relupd_release::verdict::{Accepted, Call, StartupSubject};
use std::collections::BTreeSet;

/// The changes and the findings that still matter.
#[derive(Clone)]
pub(super) struct Remaining {
    pub(super) changes: Changes,
    pub(super) vm: Inspection,
    /// The functions that must still not have run when the code loads.
    pub(super) unrun: BTreeSet<FunctionId>,
    /// The calls that the load has to repeat.
    pub(super) checks: BTreeSet<Call>,
}

impl Remaining {
    /// Uses only the record of the boot, which cannot change before the load.
    pub(super) fn after_boot(changes: &Changes, vm: &Inspection, accepted: &Accepted) -> Self {
        let mut remaining = Self {
            changes: changes.clone(),
            vm: vm.clone(),
            unrun: BTreeSet::new(),
            checks: BTreeSet::new(),
        };
        let Some(record) = vm.boot.as_ref().filter(|record| record.is_complete) else { return remaining };
        let facts = changes.boot_facts();
        let ran = BTreeSet::from_iter(record.found.iter().filter_map(|index| match facts.get(*index)? {
            BootFact::Ran(function) => Some(function),
            _ => None,
        }));
        let is_ignored = |Users { keeping, ignoring, calls }: &&Users| {
            // Without a process, the old check may have failed.
            let has_passed =
                |user: &FunctionId| !user.is("init", 1) || vm.processes.contains_key(&user.module);
            let ignoring = Vec::from_iter(ignoring.iter().filter(|user| ran.contains(user)));
            !ignoring.is_empty()
                && (calls.is_empty() || vm.repeats_checks)
                && ignoring.into_iter().all(has_passed)
                && !keeping.iter().any(|user| ran.contains(user) || record.unfinished.contains(&user.module))
        };
        if let Some(BootRecord { found, .. }) = &mut remaining.vm.boot {
            for index in &record.found {
                let Some(change) = changes.boot.get(*index) else { continue };
                let is_accepted = change.modules.iter().any(|module| accepted.covers(module));
                if let Some(users) = change.users.as_ref().filter(is_ignored) {
                    found.remove(index);
                    remaining.checks.extend(users.calls.iter().filter(|_| !is_accepted).cloned());
                }
            }
        }
        if has_no_start_read_a_file(changes, record) {
            remaining.rule_out(Cause::FileAtStart);
        }
        remaining
    }

    /// Also uses the flags. `None` if they settle nothing.
    pub(super) fn with_flags(&self) -> Option<Self> {
        let mut remaining = self.clone();
        if self.changes.is_unused(&self.vm.unrun) {
            remaining.rule_out_changed_code();
            remaining.unrun.extend(self.changes.witnesses.iter().flat_map(|one| one.functions.clone()));
        }
        let has_written_nothing = |candidate: &mut Candidate| {
            candidate.writers.as_ref().is_some_and(|writers| writers.is_subset(&self.vm.unrun))
        };
        if let Some(candidates) = &mut remaining.changes.holders {
            let empty = candidates.extract_if(.., has_written_nothing);
            remaining.unrun.extend(empty.flat_map(|candidate| candidate.writers).flatten());
        }
        (!remaining.unrun.is_empty()).then_some(remaining)
    }

    /// Leaves what is about files, reflection and funs, and the values that the VM was seen to hold.
    fn rule_out_changed_code(&mut self) {
        self.vm.jobs.retain(|_, runs_changed_module| *runs_changed_module);
        self.rule_out(Cause::Code);
        let changes = &mut self.changes;
        changes.startup.retain(|change| change.subject == StartupSubject::File || change.lacks_downgrade);
        changes.boot.iter_mut().for_each(|change| change.dynamic_callers.clear());
        if !changes.has_new_assets && changes.boot.iter().all(|change| change.path().is_none()) {
            let shapes = Vec::from_iter(changes.all_shapes().map(|change| &change.shape));
            self.vm.shapes.retain(|held| !matches!(shapes.get(held.shape), Some(Shape::Stored { .. })));
        }
    }

    fn rule_out(&mut self, cause: Cause) {
        if let Some(candidates) = &mut self.changes.holders {
            candidates
                .retain_mut(|candidate| !candidate.causes.remove(&cause) || !candidate.causes.is_empty());
        }
    }
}

/// Whether the record covers every start of the servers that may have read a changed file, and shows no such read.
fn has_no_start_read_a_file(changes: &Changes, record: &BootRecord) -> bool {
    let is_read = |index: &usize| changes.boot.get(*index).and_then(BootChange::path).is_some();
    let is_unrecorded = |candidate: &Candidate| {
        matches!(&candidate.place, Place::Server(module)
            if record.started_later.contains(module) || record.unfinished.contains(module))
    };
    let mut candidates =
        changes.holders.iter().flatten().filter(|one| one.causes.contains(&Cause::FileAtStart));
    !record.found.iter().any(is_read) && !candidates.any(is_unrecorded)
}
