//! Decides which changes to start-up work a VM has missed, from the calls and from the record of its boot.

use crate::relup::changes::Changes;
use crate::rules::startup::boot::{BootChange, Starters};
use crate::rules::startup::change::StartupChange;
use crate::verdict::inspection::Inspection;
use relupd_release::verdict::Accepted;
use relupd_release::verdict::{RestartCause, StartupSubject};

/// Everything that a verdict is based on.
pub(crate) struct VerdictInputs<'j> {
    pub(crate) changes: &'j Changes,
    /// Empty if no VM was inspected.
    pub(crate) seen: &'j Inspection,
    pub(crate) is_inspected: bool,
    pub(crate) accepted: &'j Accepted,
}

impl VerdictInputs<'_> {
    /// What the calls show, and what only the record of the boot does.
    pub(crate) fn missed_at_start(&self) -> Vec<RestartCause> {
        let missed = self.changes.startup.iter().filter_map(|change| Some((change, self.missed(change)?)));
        let (changes, mut causes): (Vec<_>, Vec<_>) = missed.unzip();
        let found = self.seen.boot.iter().flat_map(|record| &record.found);
        let unexplained = found.filter(|index| !changes.iter().any(|change| change.evidence.contains(index)));
        causes.extend(unexplained.filter_map(|index| self.recorded(*index)));
        if let Some(record) = &self.seen.boot {
            let is_kept =
                |module: &&String| !self.accepted.covers(module) && !self.seen.restarted.contains(*module);
            let unfinished = record.unfinished.iter().filter(is_kept).cloned().collect();
            let open = self.changes.boot.iter().filter(|change| !self.is_made_up_for(change));
            causes.extend(open.filter_map(|change| change.after_the_record(&unfinished)));
        }
        causes
    }

    /// The cause for a fact that the record has found to be true.
    fn recorded(&self, index: usize) -> Option<RestartCause> {
        let change = self.changes.boot.get(index).filter(|change| !self.is_made_up_for(change))?;
        let Some(libraries) = self.seen.boot.as_ref()?.listed_by.get(&index) else {
            return Some(change.to_cause());
        };
        let library = libraries.iter().find(|library| !self.accepted.covers(library))?;
        Some(change.listed_by(library))
    }

    fn missed(&self, change: &StartupChange) -> Option<RestartCause> {
        let is_running = self.seen.processes.contains_key(&change.module);
        let is_idle = self.seen.idle_children.contains(&change.module);
        let is_restarted = change.is_restartable && self.seen.restarted.contains(&change.module);
        let has_run = (is_running || (change.runs_at_boot && !is_restarted)) && !self.is_cleared(change);
        let files = Vec::from_iter(change.evidence.iter().map(|index| self.changes.boot.get(*index)?.path()));
        let is_accepted = self.accepted.covers(&change.module)
            || self.accepted.covers(&change.cause)
            || (!files.is_empty()
                && files.iter().all(|path| path.is_some_and(|path| self.accepted.covers_file(path))));
        // `restart_children` cannot help if the process has exited, or if the VM attributes it to another module.
        let is_restartable = change.is_restartable && (is_running || is_idle || !self.is_inspected);
        // An idle child may have been started after the boot, but any function that finds `priv` is a suspect for a file.
        let may_have_run = is_idle && (change.subject != StartupSubject::File || !self.is_cleared(change));
        ((has_run || may_have_run || !self.is_inspected) && !is_accepted)
            .then(|| StartupChange { is_restartable, ..change.clone() }.to_cause())
    }

    /// Whether the record covers every start of the module, and shows that none has reached the change.
    fn is_cleared(&self, change: &StartupChange) -> bool {
        self.seen.boot.as_ref().is_some_and(|record| {
            record.is_complete
                && !change.evidence.is_empty()
                && change.evidence.is_disjoint(&record.found)
                && change.through.is_disjoint(&record.unfinished)
                && !record.started_later.contains(&change.module)
        })
    }

    /// Whether the spec accepts a change that the boot has run into, or the upgrade starts again whatever ran it.
    fn is_made_up_for(&self, change: &BootChange) -> bool {
        let Starters { processes, converted, others } = &change.starters;
        let is_renewed =
            |module: &String| self.accepted.covers(module) || self.seen.restarted.contains(module);
        let remains =
            |module: &String| self.seen.processes.contains_key(module) && !self.accepted.covers(module);
        let is_explained = !others.is_empty()
            || processes.iter().any(is_renewed)
            || converted.iter().any(|module| {
                self.seen.processes.contains_key(module) || self.changes.remounts.contains(module)
            });
        change.modules.iter().any(|module| self.accepted.covers(module))
            || change.path().is_some_and(|path| self.accepted.covers_file(path))
            || (is_explained
                && others.iter().all(|module| self.accepted.covers(module))
                && !processes.iter().any(remains))
    }
}
