//! Decides which holders outlive a hot upgrade.

use crate::beam::source_name;
use crate::holders::Candidate;
use crate::verdict::inspection::Place;
use crate::verdict::missed_startup::VerdictInputs;
use relupd_release::verdict::Holders;
use relupd_release::verdict::{RestartCause, StartupSubject};
use std::collections::BTreeSet;

impl VerdictInputs<'_> {
    /// The holders, and a cause for each that is kept. `None` if the relup does not list its candidates, or
    /// the VM is too old to look for them.
    pub(crate) fn holders(&self) -> Option<(Holders, Vec<RestartCause>)> {
        if self.is_inspected && self.seen.holders.is_none() {
            return None;
        }
        let remounts = self.changes.remounts(self.accepted);
        let mut holders = Holders::default();
        let mut causes = Vec::new();
        for candidate in self.changes.holders.as_ref()? {
            let number = self.seen.holders.as_ref().map(|found| match &candidate.place {
                Place::Server(name) => self.seen.processes.get(name).copied().unwrap_or_default(),
                place => found.iter().find(|(one, _)| one == place).map_or(0, |(_, number)| *number),
            });
            if !self.remains(candidate, number, &remounts) {
                continue;
            }
            let holder = candidate.describe(number);
            if self.is_converted(candidate) {
                add_once(&mut holders.converted, source_name(&candidate.module));
            } else if self.changes.accepts(candidate, self.accepted) || self.has_restarted_writer(candidate) {
                add_once(&mut holders.accepted, &holder);
            } else {
                add_once(&mut holders.kept, &holder);
                causes.push(RestartCause::Stateful {
                    holder,
                    module: candidate.module.clone(),
                    is_process: matches!(candidate.place, Place::Server(_) | Place::Running(_)),
                    path: candidate.path.clone(),
                });
            }
        }
        Some((holders, causes))
    }

    fn remains(&self, candidate: &Candidate, number: Option<u64>, remounts: &BTreeSet<String>) -> bool {
        match &candidate.place {
            Place::Other(_) => true,
            Place::Connections(module) if remounts.contains(module) => false,
            // Without a VM, every function of a request would count. Only the loops do.
            Place::Running(_) if !self.is_inspected => !candidate.loops.is_empty(),
            _ => number != Some(0),
        }
    }

    fn is_converted(&self, candidate: &Candidate) -> bool {
        matches!(&candidate.place, Place::Server(name) | Place::Running(name) if self.changes.conversions.contains(name))
    }

    /// The VM cannot tell whether such a holder belongs to a child in `restart_children`, so the plan names it.
    fn has_restarted_writer(&self, candidate: &Candidate) -> bool {
        matches!(candidate.place, Place::Other(_)) && self.seen.restarted.contains(&candidate.module)
    }

    /// The start-up work that was still waiting when the record of the boot ended, and that leads to changed code.
    pub(crate) fn missed_after_the_record(&self) -> impl Iterator<Item = RestartCause> {
        let was_waiting = |candidate: &&Candidate| {
            !candidate.finite.is_empty()
                && self.seen.boot.as_ref().is_some_and(|record| record.waiting.contains(&candidate.module))
        };
        let candidates = self.changes.holders.iter().flatten().filter(was_waiting);
        let is_missed = |candidate: &&Candidate| {
            !self.changes.accepts(candidate, self.accepted)
                && !self.is_converted(candidate)
                && !self.seen.restarted.contains(&candidate.module)
        };
        candidates.filter(is_missed).map(|candidate| RestartCause::Startup {
            change: format!(
                "{} changed, and {} may have called it while it started",
                candidate.path.first().map_or("code", String::as_str),
                source_name(&candidate.module)
            ),
            module: candidate.module.clone(),
            changed: candidate.module.clone(),
            is_restartable: true,
            path: candidate.path.iter().rev().cloned().collect(),
            subject: StartupSubject::Code,
        })
    }
}

fn add_once(all: &mut Vec<String>, holder: &str) {
    if !all.iter().any(|one| one == holder) {
        all.push(holder.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use crate::{Candidate, Changes, Inspection, Place, verdict_on};
    use relupd_release::verdict::Accepted;

    fn verdict(has_candidates: bool, tables: Option<&[&str]>, refuses_state: bool) -> String {
        let table = |name: &str| Place::Table(name.to_owned());
        let candidate = Candidate::new(table("prices"), "shop_cache", vec!["shop_tax:rate/0".to_owned()]);
        let changes = Changes { holders: has_candidates.then(|| vec![candidate]), ..Changes::default() };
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
